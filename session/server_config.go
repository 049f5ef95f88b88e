package session

import (
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/route"
)

// activeConfig is an immutable snapshot of the server's Options. Configure replaces it, and each
// session switches to the new one between transactions.
type activeConfig struct {
	Options
}

func newActiveConfig(o Options) *activeConfig {
	o.LeaderWait = min(o.LeaderWait, wait.Longest) // plans add it to instants
	return &activeConfig{o}
}

// options returns the current configuration.
func (s *Server) options() *activeConfig { return s.config.Load() }

// Configure replaces the server's options. They apply to new logins at once, and to each existing
// session from its next transaction on. It ignores changes to the write lease (Options.Mandate),
// the forwarder of cancel requests (Options.Elsewhere) and the logger.
func (s *Server) Configure(o Options) {
	old := s.options()
	o.Mandate, o.Elsewhere, o.Log = old.Mandate, old.Elsewhere, old.Log
	// configure authentication first, so that no login combines a new Policy with old
	// authentication rules
	s.auth.Configure(o.loginConfig())
	s.config.Store(newActiveConfig(o))
	s.stream.Enable(o.WALStream)
	s.requestTimeoutCheck()
}

// applyConfig switches the session to the configuration o. Read policy variables that the client
// has set stay in effect.
func (s *session) applyConfig(o *activeConfig) {
	login := &s.source.Spec.Login
	p := s.effectivePolicy(o, login.Database, login.User)
	secret := login.Secret
	// the password of the configured ServerUser may have changed; the session's role itself never
	// changes
	if p.ServerUser == login.User {
		secret = s.srv.auth.ServerSecret(login.User, p.loginPolicy())
	}
	s.config = o
	s.source.SetCredentials(o.Monitor.TLS, secret, s.loopState.connSpecs)
	s.readOnly = p.ReadOnly
	s.poolMode = p.Mode
	if s.poolMode != ModeSession {
		s.held.SetPins(s.held.Pins &^ route.PinMode) // the connection is released after the next statement
	}
	s.policy.Reconfigure(s.srv.internReadPolicy(o, p), s.settings.Current.Values)
}
