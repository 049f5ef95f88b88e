package auth

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"strconv"
	"strings"
	"sync"
)

const (
	scramPrefix = "SCRAM-SHA-256$"
	saltLength  = 16

	// defaultIterations is PostgreSQL's default for scram_iterations.
	defaultIterations = 4096
)

// Verifier is what a role's password is checked against: a SCRAM verifier or MD5 hash as in
// pg_authid.rolpassword, or the password itself. The zero value is for a role without a password,
// and rejects every password. A Verifier is safe for concurrent use.
type Verifier struct {
	redacted
	state sealed[verifierState]
}

type verifierState struct {
	method Method
	text   string // the password, or "md5" and the hash
	mock   bool

	once  sync.Once // computes scram from a plain password on first use
	scram scramVerifier
}

// scramVerifier is a parsed SCRAM verifier. It can check a client's proof, but cannot be used to
// log in.
type scramVerifier struct {
	salt                 []byte
	iterations           int
	storedKey, serverKey []byte // StoredKey and ServerKey of RFC 5802
}

// ParseVerifier parses a SCRAM verifier (SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey) or an
// MD5 hash. Any other text is a plain password. As in PostgreSQL, an empty text means no password.
func ParseVerifier(text string) (Verifier, error) {
	switch {
	case text == "":
		return Verifier{}, nil
	case strings.HasPrefix(text, scramPrefix):
		s, ok := parseSCRAMVerifier(text[len(scramPrefix):])
		if !ok {
			return Verifier{}, errors.New("invalid SCRAM secret")
		}
		return Verifier{state: newRedacted(&verifierState{method: SCRAM, scram: s})}, nil
	case isMD5(text):
		return Verifier{state: newRedacted(&verifierState{method: MD5, text: text})}, nil
	}
	return Verifier{state: newRedacted(&verifierState{method: Password, text: text})}, nil
}

func parseSCRAMVerifier(text string) (scramVerifier, bool) {
	parameters, keys, _ := strings.Cut(text, "$")
	iterations, salt, _ := strings.Cut(parameters, ":")
	client, server, _ := strings.Cut(keys, ":")

	var s scramVerifier
	var errs [4]error
	s.iterations, errs[0] = strconv.Atoi(iterations)
	s.salt, errs[1] = decodeBase64(salt)
	s.storedKey, errs[2] = decodeBase64(client)
	s.serverKey, errs[3] = decodeBase64(server)
	return s, errors.Join(errs[:]...) == nil && s.iterations > 0 &&
		len(s.salt) > 0 && len(s.storedKey) == keyLength && len(s.serverKey) == keyLength
}

// MockVerifier returns a verifier for a role that cannot log in. It behaves like a real one, always
// has the same salt for the same role, and rejects every proof. All proxies must use the same
// secret, and iterations must be the servers' scram_iterations (0 means 4096). Otherwise the
// challenges reveal which roles exist.
func MockVerifier(secret []byte, role string, iterations int) Verifier {
	if iterations <= 0 {
		iterations = defaultIterations
	}
	return Verifier{state: newRedacted(&verifierState{method: SCRAM, mock: true, scram: scramVerifier{
		salt:       hmacSHA256(secret, "salt "+role)[:saltLength],
		iterations: iterations,
		storedKey:  hmacSHA256(secret, "client "+role),
		serverKey:  hmacSHA256(secret, "server "+role),
	}})}
}

// Method returns the kind of the verifier: SCRAM, MD5, Password for a plain password, or "" for the
// zero value.
func (v Verifier) Method() Method {
	if v.state == nil {
		return ""
	}
	return v.state().method
}

// CheckPassword reports whether a cleartext password matches v. For a SCRAM verifier it derives the
// keys, which is as slow as a client's side of a SCRAM login.
func (v Verifier) CheckPassword(role, password string) bool {
	switch v.Method() {
	case SCRAM:
		keys, err := deriveKeys(password, v.state().scram.salt, v.state().scram.iterations)
		return err == nil && constantTimeEqual(keys.Server, v.state().scram.serverKey) && !v.state().mock
	case MD5:
		text, err := hashMD5(password, role)
		return err == nil && constantTimeEqual([]byte(text), []byte(v.state().text))
	case Password:
		return constantTimeEqual(sha256Sum([]byte(saslprep(password))), sha256Sum([]byte(saslprep(v.state().text))))
	}
	return false
}

// CheckMD5 reports whether response is the correct reply to AuthenticationMD5Password with salt.
func (v Verifier) CheckMD5(role, response string, salt [4]byte) bool {
	known := NewSecret(role)
	switch v.Method() {
	case MD5:
		known.LearnMD5(v.state().text)
	case Password:
		known.LearnPassword(v.state().text)
	}
	expected, err := known.MD5(salt)
	return err == nil && constantTimeEqual([]byte(response), []byte(expected))
}

// scramVerifier returns the verifier for a SCRAM exchange. If the second result is false, the
// caller must reject even a matching proof.
func (v Verifier) scramVerifier() (s scramVerifier, satisfiable bool) {
	switch v.Method() {
	case SCRAM:
		return v.state().scram, !v.state().mock
	case Password:
		v.state().once.Do(func() { v.state().scram = newSCRAMVerifier(v.state().text) })
		return v.state().scram, true
	}
	// The role has no SCRAM verifier. The salt here is random, so callers that must hide this use
	// MockVerifier.
	return MockVerifier(randomBytes(keyLength), "", 0).state().scram, false
}

// newSCRAMVerifier computes a verifier for password with a random salt, as a server would.
func newSCRAMVerifier(password string) scramVerifier {
	keys, err := deriveKeys(password, randomBytes(saltLength), defaultIterations)
	if err != nil {
		panic("auth: " + err.Error()) // cannot happen: the salt and iteration count are valid
	}
	return scramVerifier{keys.Salt, keys.Iterations, sha256Sum(keys.Client), keys.Server}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

func constantTimeEqual(a, b []byte) bool { return subtle.ConstantTimeCompare(a, b) == 1 }

// strictBase64 accepts only one encoding of each value, so an altered text cannot decode to the
// same bytes.
var strictBase64 = base64.StdEncoding.Strict()

func encodeBase64(data []byte) string { return strictBase64.EncodeToString(data) }

func decodeBase64(text string) ([]byte, error) {
	if strings.ContainsAny(text, "\r\n") { // the decoder would ignore line breaks
		return nil, base64.CorruptInputError(0)
	}
	return strictBase64.DecodeString(text)
}
