package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// configuration is what sessions go by. It never changes: Configure puts another in its place, and
// each session takes that up between two of its transactions.
type configuration struct {
	Options
}

// options are those of the moment.
func (s *Server) options() *configuration { return s.present.Load() }

// Configure has other options hold: for each client from its next transaction on, for logins at
// once. Mandate, Elsewhere and Log stay what they are.
func (s *Server) Configure(o Options) {
	was := s.options()
	o.Mandate, o.Elsewhere, o.Log = was.Mandate, was.Elsewhere, was.Log
	s.auth.Configure(o.forLogin()) // first, so that no login combines a new Policy with old authentication rules
	s.present.Store(&configuration{o})
	s.stream.Enable(o.WALStream)
}

// takeUp has the session go by another configuration. What it has said itself about its reads
// still holds.
func (s *session) takeUp(o *configuration) {
	login := &s.access.login
	p := o.policyOf(login.Database, login.User)
	secret := login.Secret
	if p.ServerUser == login.User { // its password may have changed; a session never changes its role
		secret = s.srv.auth.ServerSecret(login.User, p.forLogin())
	}
	s.taken = o
	if login.TLS != o.Monitor.TLS || login.Secret != secret {
		own := *s.access
		own.login.TLS, own.login.Secret, own.groups = o.Monitor.TLS, secret, slices.Clone(own.groups)
		s.access = s.peers.accesses.share(&own)
	}
	s.readOnly = p.ReadOnly
	s.mode = p.Mode
	if s.mode != ModeSession {
		s.repin(s.pinned &^ route.PinMode) // the connection is given back behind the next statement
	}
	var set []variable.Assignment
	for _, name := range variable.Names {
		if value, ok := s.settings.Values[variable.Prefix+name]; ok {
			set = append(set, variable.Assignment{Name: name, Value: value})
		}
	}
	s.base = varied(s.srv.readsOf(o, p), s.brought, s.base)
	s.standing = varied(s.base, set, s.standing)
}

// varied returns base with what a session has set of it. If that needs a bound which base does not
// give any more, the one that was goes on.
func varied(base *placement.Policy, set []variable.Assignment, was *placement.Policy) *placement.Policy {
	p := *base
	for _, own := range set {
		p, _ = variable.With(p, *base, own.Name, own.Value) // it was checked when it was set
	}
	if p.Unbounded() {
		p.MaxAge, p.MaxBytes = was.MaxAge, was.MaxBytes
	}
	if p == *base {
		return base
	}
	return &p
}
