package auth

import (
	"slices"
	"sync"
)

// maxKeySets is the number of salts for which a Secret keeps keys. A lagging follower, or a server
// that is not a physical copy, may store the password with a different salt.
const maxKeySets = 8

// Secret holds the credentials with which the proxy logs in to servers as one role: a password, an
// MD5 hash and SCRAM keys. The role's sessions and pools share one Secret. It is safe for
// concurrent use.
type Secret struct {
	redacted
	state sealed[secretState]
}

type secretState struct {
	role string

	mu       sync.Mutex
	keys     []Keys // oldest first
	password string
	md5      string // the hash as a server stores it; if set, it is newer than password
	version  int    // incremented whenever a credential is added
}

// NewSecret returns an empty Secret for role.
func NewSecret(role string) *Secret { return &Secret{state: newRedacted(&secretState{role: role})} }

func (s *Secret) lock() *secretState {
	k := s.state()
	k.mu.Lock()
	return k
}

// LearnKeys adds SCRAM keys, such as those recovered from a client's proof. It drops the oldest
// keys beyond maxKeySets.
func (s *Secret) LearnKeys(keys Keys) {
	k := s.lock()
	defer k.mu.Unlock()
	k.version++
	k.keys = slices.DeleteFunc(k.keys, func(old Keys) bool { return old.hasParams(keys.Salt, keys.Iterations) })
	k.keys = append(k.keys, keys)
	if len(k.keys) > maxKeySets {
		k.keys = slices.Delete(k.keys, 0, 1)
	}
}

// LearnPassword sets a password that is configured or that a server has accepted. It replaces any
// earlier password and MD5 hash.
func (s *Secret) LearnPassword(password string) {
	k := s.lock()
	defer k.mu.Unlock()
	k.version++
	k.password, k.md5 = password, ""
}

// Learned returns a version number that increases whenever a credential is added. It is 0 for a nil
// Secret.
func (s *Secret) Learned() int {
	if s == nil {
		return 0
	}
	k := s.lock()
	defer k.mu.Unlock()
	return k.version
}

// LearnMD5 sets the hash for servers that use MD5 authentication. verifier must be "md5" and 32 hex
// digits, as a server stores it; anything else is ignored.
func (s *Secret) LearnMD5(verifier string) {
	if !isMD5(verifier) {
		return
	}
	k := s.lock()
	defer k.mu.Unlock()
	k.version++
	k.md5 = verifier
}

// Password returns the latest password, and whether there is one.
func (s *Secret) Password() (string, bool) {
	k := s.lock()
	defer k.mu.Unlock()
	return k.password, k.password != ""
}

// Known reports whether s has any credential to log in with.
func (s *Secret) Known() bool {
	k := s.lock()
	defer k.mu.Unlock()
	return k.password != "" || k.md5 != "" || len(k.keys) > 0
}

// MD5 returns the response to AuthenticationMD5Password, or ErrNoKeys if s has neither a password
// nor an MD5 hash.
func (s *Secret) MD5(salt [4]byte) (string, error) {
	k := s.lock()
	stored, password := k.md5, k.password
	k.mu.Unlock()
	if stored == "" && password == "" {
		return "", ErrNoKeys
	}
	if stored == "" {
		var err error
		if stored, err = hashMD5(password, k.role); err != nil {
			return "", err
		}
	}
	return hashMD5(stored[len("md5"):], string(salt[:]))
}

// keysFor returns the SCRAM keys for a salt and iteration count: cached ones, or else keys derived
// from the password. It returns ErrNoKeys if there is no password to derive them from.
func (s *Secret) keysFor(salt []byte, iterations int) (keys Keys, derived bool, err error) {
	k := s.lock()
	i := slices.IndexFunc(k.keys, func(keys Keys) bool { return keys.hasParams(salt, iterations) })
	if i >= 0 {
		defer k.mu.Unlock()
		return k.keys[i], false, nil
	}
	password := k.password
	k.mu.Unlock()
	if password == "" {
		return Keys{}, false, ErrNoKeys
	}
	keys, err = deriveKeys(password, salt, iterations)
	return keys, true, err
}
