package auth

import (
	"bytes"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
)

// maxIterations bounds what a server can make us compute: some seconds.
const maxIterations = 10_000_000

const keyLength = sha256.Size

// Keys are what a client's proof tells. They open the servers that hold the same
// verifier, until the password is set anew.
type Keys struct {
	redacted
	Salt           []byte
	Iterations     int
	Client, Server []byte
}

// deriveKeys computes the keys of a password, which takes a millisecond for 4096
// iterations.
func deriveKeys(password string, salt []byte, iterations int) (Keys, error) {
	if iterations < 1 || iterations > maxIterations {
		return Keys{}, fmt.Errorf("%d iterations for a password, of at most %d", iterations, maxIterations)
	}
	salted, err := pbkdf2.Key(sha256.New, saslprep(password), salt, iterations, sha256.Size)
	if err != nil {
		return Keys{}, err // FIPS 140 wants longer salts
	}
	return Keys{
		Salt: salt, Iterations: iterations,
		Client: hmacSHA256(salted, "Client Key"), Server: hmacSHA256(salted, "Server Key"),
	}, nil
}

// hasParams reports whether k is for what a server names.
func (k Keys) hasParams(salt []byte, iterations int) bool {
	return k.Iterations == iterations && bytes.Equal(k.Salt, salt)
}

// xorSignature is what a client answers, and what the owner of the stored key can take the
// client's key out of: they are each other's inverse.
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
