package auth

import (
	"bytes"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
)

// maxIterations bounds the SCRAM iteration count that a server can demand. It amounts to a few
// seconds of CPU time.
const maxIterations = 10_000_000

const keyLength = sha256.Size

// Keys are a role's SCRAM ClientKey and ServerKey, recovered from a client's proof or derived from
// the password. They log in to every server that stores the same verifier, until the password is
// set again.
type Keys struct {
	redacted
	Salt           []byte
	Iterations     int
	Client, Server []byte
}

// deriveKeys computes the SCRAM keys of a password. That takes about a millisecond for 4096
// iterations.
func deriveKeys(password string, salt []byte, iterations int) (Keys, error) {
	if iterations < 1 || iterations > maxIterations {
		return Keys{}, fmt.Errorf("SCRAM iteration count %d is not between 1 and %d", iterations, maxIterations)
	}
	salted, err := pbkdf2.Key(sha256.New, saslprep(password), salt, iterations, sha256.Size)
	if err != nil {
		return Keys{}, err // FIPS 140 mode rejects short salts
	}
	return Keys{
		Salt: salt, Iterations: iterations,
		Client: hmacSHA256(salted, "Client Key"), Server: hmacSHA256(salted, "Server Key"),
	}, nil
}

// hasParams reports whether k was derived with this salt and iteration count.
func (k Keys) hasParams(salt []byte, iterations int) bool {
	return k.Iterations == iterations && bytes.Equal(k.Salt, salt)
}

// xorSignature computes the SCRAM ClientSignature of the message with the given StoredKey, and
// returns its XOR with key. If key is the ClientKey, the result is the ClientProof. If key is the
// proof, the result is the ClientKey.
func xorSignature(key, stored []byte, message string) []byte {
	out := make([]byte, sha256.Size)
	subtle.XORBytes(out, key, hmacSHA256(stored, message))
	return out
}

func hmacSHA256(key []byte, message string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(message))
	return mac.Sum(nil)
}

func sha256Sum(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:]
}
