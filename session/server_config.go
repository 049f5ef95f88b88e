package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// activeConfig is what sessions go by. It never changes: Configure puts another in its place, and
// each session takes that up between two of its transactions.
type activeConfig struct {
	Options
}

// options are those of the moment.
func (s *Server) options() *activeConfig { return s.config.Load() }

// Configure has other options hold: for each client from its next transaction on, for logins at
// once. Mandate, Elsewhere and Log stay what they are.
func (s *Server) Configure(o Options) {
	old := s.options()
	o.Mandate, o.Elsewhere, o.Log = old.Mandate, old.Elsewhere, old.Log
	s.auth.Configure(o.loginConfig()) // first, so that no login combines a new Policy with old authentication rules
	s.config.Store(&activeConfig{o})
	s.stream.Enable(o.WALStream)
}

// applyConfig has the session go by another configuration. What it has said itself about its reads
// still holds.
func (s *session) applyConfig(o *activeConfig) {
	login := &s.connSpec.login
	p := o.policyFor(login.Database, login.User)
	secret := login.Secret
	if p.ServerUser == login.User { // its password may have changed; a session never changes its role
		secret = s.srv.auth.ServerSecret(login.User, p.loginPolicy())
	}
	s.config = o
	if login.TLS != o.Monitor.TLS || login.Secret != secret {
		own := *s.connSpec
		own.login.TLS, own.login.Secret, own.groups = o.Monitor.TLS, secret, slices.Clone(own.groups)
		s.connSpec = s.loopState.connSpecs.intern(&own)
	}
	s.readOnly = p.ReadOnly
	s.poolMode = p.Mode
	if s.poolMode != ModeSession {
		s.setPins(s.pins &^ route.PinMode) // the connection is given back behind the next statement
	}
	var set []variable.Assignment
	for _, name := range variable.Names {
		if value, ok := s.settings.Values[variable.Prefix+name]; ok {
			set = append(set, variable.Assignment{Name: name, Value: value})
		}
	}
	s.basePolicy = overridePolicy(s.srv.internReadPolicy(o, p), s.startupVariables, s.basePolicy)
	s.sessionPolicy = overridePolicy(s.basePolicy, set, s.sessionPolicy)
}

// overridePolicy returns base with what a session has set of it. If that needs a bound which base does not
// give any more, the one that was goes on.
func overridePolicy(base *placement.Policy, overrides []variable.Assignment, previous *placement.Policy) *placement.Policy {
	p := *base
	for _, override := range overrides {
		p, _ = variable.Apply(p, *base, override.Name, override.Value) // it was checked when it was set
	}
	if p.Unbounded() {
		p.MaxAge, p.MaxBytes = previous.MaxAge, previous.MaxBytes
	}
	if p == *base {
		return base
	}
	return &p
}
