package auth

import "slices"

// Carried is the serializable form of a Secret, for a take-over by another proxy process. Unlike
// the other types of this package it is not redacted when printed, so it must be written only to
// the socket that the other process reads.
type Carried struct {
	Password string        `json:"password,omitempty"`
	MD5      string        `json:"md5,omitempty"`
	Keys     []CarriedKeys `json:"keys,omitempty"`
}

// CarriedKeys is the serializable form of Keys.
type CarriedKeys struct {
	Salt       []byte `json:"salt"`
	Iterations int    `json:"iterations"`
	Client     []byte `json:"client"`
	Server     []byte `json:"server"`
}

// Carry exports the password, the MD5 hash and all SCRAM keys of s.
func (s *Secret) Carry() Carried {
	k := s.lock()
	defer k.mu.Unlock()
	c := Carried{Password: k.password, MD5: k.md5}
	for _, keys := range k.keys {
		c.Keys = append(c.Keys, CarriedKeys{Salt: keys.Salt, Iterations: keys.Iterations, Client: keys.Client, Server: keys.Server})
	}
	return c
}

// LearnCarried imports the credentials that another process exported with Carry. Credentials that s
// already has count as newer and are kept.
func (s *Secret) LearnCarried(c Carried) {
	k := s.lock()
	defer k.mu.Unlock()
	before := len(k.keys)
	for i, keys := range c.Keys {
		known := slices.ContainsFunc(k.keys, func(now Keys) bool { return now.hasParams(keys.Salt, keys.Iterations) })
		if !known && len(k.keys) < maxKeySets {
			k.keys = slices.Insert(k.keys, min(i, len(k.keys)-before), Keys{Salt: keys.Salt, Iterations: keys.Iterations, Client: keys.Client, Server: keys.Server})
		}
	}
	changed := len(k.keys) > before
	if k.password == "" && k.md5 == "" && c.Password+c.MD5 != "" {
		k.password, k.md5, changed = c.Password, c.MD5, true
	}
	if changed {
		k.version++
	}
}
