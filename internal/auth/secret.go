package auth

import (
	"slices"
	"sync"
)

// maxKeySets is how many salts a Secret has keys for. A follower that lags, or a
// server that is no physical copy, has a password's hash with a salt of its own.
const maxKeySets = 8

// Secret is all that a role can log in to servers with. Its sessions and pools share
// one; it is safe for concurrent use.
type Secret struct {
	redacted
	state sealed[secretState]
}

type secretState struct {
	role string

	mu       sync.Mutex
	keys     []Keys // the newest last
	password string
	md5      string // as stored; learnt after the password
	version  int    // how often something was
}

// NewSecret knows nothing yet.
func NewSecret(role string) *Secret { return &Secret{state: seal(&secretState{role: role})} }

func (s *Secret) lock() *secretState {
	k := s.state()
	k.mu.Lock()
	return k
}

// LearnKeys takes what a client's proof has told.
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

// LearnPassword takes a password that is configured, or that a server has accepted. The
// latest counts.
func (s *Secret) LearnPassword(password string) {
	k := s.lock()
	defer k.mu.Unlock()
	k.version++
	k.password, k.md5 = password, ""
}

// Learned changes with everything that is learnt. It is 0 for nil.
func (s *Secret) Learned() int {
	if s == nil {
		return 0
	}
	k := s.lock()
	defer k.mu.Unlock()
	return k.version
}

// LearnMD5 takes a hash as a server stores it, "md5" and 32 digits. It opens servers
// that ask for md5. Anything else is ignored.
func (s *Secret) LearnMD5(verifier string) {
	if !isMD5(verifier) {
		return
	}
	k := s.lock()
	defer k.mu.Unlock()
	k.version++
	k.md5 = verifier
}

// Password is the latest that was learnt.
func (s *Secret) Password() (string, bool) {
	k := s.lock()
	defer k.mu.Unlock()
	return k.password, k.password != ""
}

// Known reports whether there is anything to log in with.
func (s *Secret) Known() bool {
	k := s.lock()
	defer k.mu.Unlock()
	return k.password != "" || k.md5 != "" || len(k.keys) > 0
}

// MD5 answers AuthenticationMD5Password.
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

// keysFor gives the keys for what a server names: known ones, or derived from the password.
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
