package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/handshake"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// clientIdentity holds the client's identity and the results of its login.
type clientIdentity struct {
	poolMode Mode
	readOnly bool // the client may not write; copied from Policy.ReadOnly

	readOnlyEndpoint bool // the client connected to the read-only endpoint
	proxied          bool // the client's address comes from a PROXY protocol header

	pid       uint32 // the process ID sent to the client in BackendKeyData
	cancelKey string // the secret key sent to the client in BackendKeyData

	db   *database
	user *userState
}

// handleLogin runs the start-up phase of the protocol ("Start-up" in the PostgreSQL manual) up to
// the first ReadyForQuery. Until the client has authenticated, the size of its messages is limited
// and LoginTimeout applies.
func (s *session) handleLogin() error {
	h := &handshake.Handshake{
		Client: &s.front, Addr: s.remoteAddr(), ConnectedAt: s.connectedAt, Deadline: s.connectedAt.Add(s.srv.options().LoginTimeout),
		Options: s.srv.handshakeOptions, Pending: &s.loopState.pendingAuth, Log: s.srv.log, LogLimiter: &s.srv.logLimiter,
	}
	startup, cancelRequest, err := h.Run()
	if err != nil {
		return err
	}
	if cancelRequest != nil {
		s.waiter.ForCall(func(done func()) { s.srv.handleCancelRequest(cancelRequest, done) })
		return errSessionEnded
	}
	s.proxied = h.Proxied
	c, err := s.newLoginAttempt(h, startup)
	if err != nil {
		return err
	}
	if s.srv.options().TLS.Require {
		err = c.RequireTLS()
	}
	if err == nil && !c.Console {
		err = s.awaitResumeBeforeAuth(c.Database)
	}
	if err == nil {
		err = c.Authenticate()
	}
	if err == nil {
		err = s.admitClient(startup, c)
	}
	c.LogRefusedLogin(err)
	return err
}

// admitClient starts a console, replication or ordinary session for an authenticated client.
func (s *session) admitClient(startup wire.Startup, c *login.Attempt) error {
	_ = s.client.SetReadDeadline(time.Time{})
	if c.Console {
		return s.serveConsole(startup)
	}
	s.authenticated = true
	if n, limit := s.srv.numAuthenticated.Add(1), s.srv.options().Clients; limit > 0 && int(n)+s.srv.oldProcessClientCounts().Total > limit {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: "sorry, too many clients already"}
	}
	c = c.WithForcedUser()
	startup.User = c.User
	s.readOnly = c.Policy.ReadOnly
	if c.Replication != login.NoReplication {
		return s.serveReplication(startup, c)
	}
	if err := s.startSession(startup, c); err != nil {
		return err
	}
	// The configuration may have been reloaded during authentication.
	s.readOnly = s.effectivePolicy(s.config, startup.Database, startup.User).ReadOnly
	return nil
}

// backendLogin returns the login with which the proxy opens server connections for the client.
func (s *session) backendLogin(startup wire.Startup, c *login.Attempt) backend.Login {
	return backend.Login{
		User: startup.User, Secret: s.srv.auth.ServerSecret(startup.User, c.Policy), Database: startup.Database, Params: startup.Params,
		DBName: c.Policy.DBName, TLS: s.srv.options().Monitor.TLS,
	}
}

func (s *Server) handshakeOptions() handshake.Options {
	o := s.options()
	maxPending := defaultMaxPendingAuth
	if o.Auth.Strangers > 0 {
		maxPending = o.Auth.Strangers
	} else if o.Clients > 0 {
		maxPending = max(o.Clients/4, 1)
	}
	return handshake.Options{TLS: o.TLS, ProxyProtocolFrom: o.ProxyProtocolFrom, MaxPending: int64(maxPending)}
}

// defaultMaxPendingAuth limits the unauthenticated clients if neither Auth.Strangers nor Options.Clients is set.
const defaultMaxPendingAuth = 1000
