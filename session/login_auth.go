package session

import (
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/handshake"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file adapts sessions to login.Authenticator, which authenticates clients.

// authState holds the server's state for authenticating clients.
type authState struct {
	auth         *login.Authenticator
	addrOverride atomic.Pointer[net.Addr] // replaces the address of every client in tests; otherwise nil
}

// newAuthenticator creates the Authenticator that authenticates the server's clients, and starts
// its background task for role lookups.
func (s *Server) newAuthenticator(o *Options) *login.Authenticator {
	return login.New(s.ctx, login.Env{
		Board: s.board, Watcher: s.watcher, Pool: s.pool, Loop: s.loops[0].loop, SaltSeed: o.Monitor.Password,
		Closing: &s.closing, Background: &s.background, Log: s.log,
		WarnRepeated: func(message string, args ...any) { s.logLimiter.Warn(s.log, time.Now(), message, args...) },
		Refused:      &s.counters.LoginsRefused, Delayed: &s.counters.LoginsDelayed, Lookups: &s.counters.Lookups,
	}, o.loginConfig())
}

// loginConfig returns the options that the Authenticator uses.
func (o *Options) loginConfig() login.Config {
	return login.Config{Auth: o.Auth, Passwords: o.Passwords, ServerTLS: o.Monitor.TLS}
}

// loginPolicy returns the part of the policy that the Authenticator uses.
func (p Policy) loginPolicy() login.Policy {
	return login.Policy{
		DBName: p.DBName, Unlisted: p.Unlisted, ListedUsersOnly: p.ListedUsersOnly, ReadOnly: p.ReadOnly,
		ServerUser: p.ServerUser, ServerPassword: p.ServerPassword,
	}
}

// sessionHost implements login.Host for a session.
type sessionHost struct {
	s         *session
	handshake *handshake.Handshake
}

func (h sessionHost) ReadMore() error { return h.handshake.Read() }
func (h sessionHost) OnAnyNode(connect func(node int) error) error {
	return h.s.checkout.OnAnyNode(connect)
}

func (h sessionHost) OnLeader(connect func(node int) error) error {
	return h.s.checkout.OnLeader(connect)
}

// newLoginAttempt returns the login attempt for a startup packet. It fails if the startup parameter
// "replication" has an invalid value.
func (s *session) newLoginAttempt(h *handshake.Handshake, startup wire.Startup) (*login.Attempt, error) {
	r := login.Request{User: startup.User, Database: startup.Database}
	if o := s.srv.options(); o.Console != nil && startup.Database == o.Console.Database {
		r.Console = true
	} else {
		r.Policy = s.effectivePolicy(o, startup.Database, startup.User).loginPolicy()
		switch replicates, err := parseReplicationParam(startup.Params); {
		case err != nil:
			return nil, err
		case replicates && slices.Contains(startup.Params, wire.Param{Name: "replication", Value: "database"}):
			r.Replication = login.LogicalReplication
		case replicates:
			r.Replication = login.PhysicalReplication
		}
	}
	client := login.Client{Host: sessionHost{s, h}, Conn: s.client, In: &s.front.In, Task: s.waiter.Task, Loop: s.loop, Addr: s.remoteAddr(), Proxied: s.proxied}
	client.Binding, client.VerifiableCert = h.Binding, h.Verifiable
	return s.srv.auth.NewAttempt(client, r), nil
}

// remoteAddr returns the client's address, or the override that a test has set.
func (s *session) remoteAddr() net.Addr {
	if override := s.srv.addrOverride.Load(); override != nil {
		return *override
	}
	return s.client.RemoteAddr()
}
