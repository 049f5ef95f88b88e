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

	// defaultIterations is what PostgreSQL takes unless scram_iterations says else.
	defaultIterations = 4096
)

// Verifier is what a server keeps of a role's password (pg_authid.rolpassword). The
// zero value is that of a role without one: nothing satisfies it.
type Verifier struct {
	redacted
	state sealed[verifierState]
}

type verifierState struct {
	method Method
	text   string // the password, or "md5" and the hash
	mock   bool

	once  sync.Once // makes the stored keys of a password when they are asked for
	scram scramVerifier
}

// scramVerifier is a SCRAM secret, which proves a client but does not make one.
type scramVerifier struct {
	salt                 []byte
	iterations           int
	storedKey, serverKey []byte // StoredKey and ServerKey
}

// ParseVerifier reads SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey, md5 and a
// hash, or else a password as it is. An empty one is none, as in PostgreSQL.
func ParseVerifier(text string) (Verifier, error) {
	switch {
	case text == "":
		return Verifier{}, nil
	case strings.HasPrefix(text, scramPrefix):
		s, ok := parseSCRAMVerifier(text[len(scramPrefix):])
		if !ok {
			return Verifier{}, errors.New("invalid SCRAM secret")
		}
		return Verifier{state: seal(&verifierState{method: SCRAM, scram: s})}, nil
	case isMD5(text):
		return Verifier{state: seal(&verifierState{method: MD5, text: text})}, nil
	}
	return Verifier{state: seal(&verifierState{method: Password, text: text})}, nil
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

// MockVerifier is for roles that cannot log in: it asks for a proof like a real one, always
// with the same salt, and is never satisfied. All proxies must have the same secret,
// and iterations must be what the servers give to new passwords (0: 4096), or the
// answers tell which roles there are.
func MockVerifier(secret []byte, role string, iterations int) Verifier {
	if iterations <= 0 {
		iterations = defaultIterations
	}
	return Verifier{state: seal(&verifierState{method: SCRAM, mock: true, scram: scramVerifier{
		salt:       hmacSHA256(secret, "salt "+role)[:saltLength],
		iterations: iterations,
		storedKey:  hmacSHA256(secret, "client "+role),
		serverKey:  hmacSHA256(secret, "server "+role),
	}})}
}

// Method is the way to prove oneself that this verifier asks for: SCRAM, MD5, Password
// if the password itself is known, or "" for the zero value.
func (v Verifier) Method() Method {
	if v.state == nil {
		return ""
	}
	return v.state().method
}

// CheckPassword checks a password that came in clear. With a SCRAM secret it takes
// as long as a login by SCRAM takes the client.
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

// CheckMD5 checks the answer to AuthenticationMD5Password.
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

// scramVerifier is what SCRAM checks against, and whether a right proof satisfies it.
func (v Verifier) scramVerifier() (s scramVerifier, satisfiable bool) {
	switch v.Method() {
	case SCRAM:
		return v.state().scram, !v.state().mock
	case Password:
		v.state().once.Do(func() { v.state().scram = newSCRAMVerifier(v.state().text) })
		return v.state().scram, true
	}
	// A role without a SCRAM secret. Callers that hide that use MockVerifier.
	return MockVerifier(randomBytes(keyLength), "", 0).state().scram, false
}

// newSCRAMVerifier makes the secret that a server would keep of the password.
func newSCRAMVerifier(password string) scramVerifier {
	keys, err := deriveKeys(password, randomBytes(saltLength), defaultIterations)
	if err != nil {
		panic("auth: " + err.Error()) // salt and iterations are our own
	}
	return scramVerifier{keys.Salt, keys.Iterations, sha256Sum(keys.Client), keys.Server}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

func constantTimeEqual(a, b []byte) bool { return subtle.ConstantTimeCompare(a, b) == 1 }

// strictBase64 has one text for each value, so no other text passes for it.
var strictBase64 = base64.StdEncoding.Strict()

func encodeBase64(data []byte) string { return strictBase64.EncodeToString(data) }

func decodeBase64(text string) ([]byte, error) {
	if strings.ContainsAny(text, "\r\n") { // the decoder would skip them
		return nil, base64.CorruptInputError(0)
	}
	return strictBase64.DecodeString(text)
}
