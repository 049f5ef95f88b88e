package session

import (
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file connects sessions to the Authenticator.

// entrance holds the server's state for authenticating clients.
type entrance struct {
	auth *login.Authenticator
	away atomic.Pointer[net.Addr] // replaces the address of every client in tests; otherwise nil
}

// newAuthenticator returns the server's Authenticator, with its lookup task started.
func (s *Server) newAuthenticator(o *Options) *login.Authenticator {
	return login.New(s.ctx, login.Env{
		Board: s.board, Watcher: s.watch, Pool: s.pool, Loop: s.loops[0].loop, SaltSeed: o.Monitor.Password,
		Closing: &s.closing, Background: &s.loads, Log: s.log,
		WarnRepeated: func(message string, args ...any) { s.repeated.note(s.log, time.Now(), message, args...) },
		Refused:      &s.counters.LoginsRefused, Delayed: &s.counters.LoginsDelayed, Lookups: &s.counters.Lookups,
	}, o.forLogin())
}

// forLogin returns the options that the Authenticator uses.
func (o *Options) forLogin() login.Config {
	return login.Config{Auth: o.Auth, Passwords: o.Passwords, ServerTLS: o.Monitor.TLS}
}

// forLogin returns the part of the policy that the Authenticator uses.
func (p Policy) forLogin() login.Policy {
	return login.Policy{
		DBName: p.DBName, Unlisted: p.Unlisted, ListedUsersOnly: p.ListedUsersOnly, ReadOnly: p.ReadOnly,
		ServerUser: p.ServerUser, ServerPassword: p.ServerPassword,
	}
}

// sessionHost implements login.Host for a session.
type sessionHost struct{ s *session }

func (h sessionHost) ReadMore() error                              { return h.s.listen() }
func (h sessionHost) OnAnyNode(connect func(node int) error) error { return h.s.withServing(connect) }
func (h sessionHost) OnLeader(connect func(node int) error) error  { return h.s.withLeader(connect) }

// claimOf returns the login attempt for a startup packet. It fails if the parameter replication is invalid.
func (s *session) claimOf(startup wire.Startup) (*login.Attempt, error) {
	r := login.Request{User: startup.User, Database: startup.Database}
	if o := s.srv.options(); o.Console != nil && startup.Database == o.Console.Database {
		r.Console = true
	} else {
		r.Policy = o.policyOf(startup.Database, startup.User).forLogin()
		switch replicates, err := replication(startup.Params); {
		case err != nil:
			return nil, err
		case replicates && slices.Contains(startup.Params, wire.Param{Name: "replication", Value: "database"}):
			r.Replication = login.LogicalReplication
		case replicates:
			r.Replication = login.PhysicalReplication
		}
	}
	client := login.Client{Host: sessionHost{s}, Conn: s.client, In: &s.in, Task: s.task, Loop: s.loop, Addr: s.remote()}
	if s.facade != nil {
		client.Binding, client.VerifiableCert = s.facade.binding, s.facade.genuine
	}
	return s.srv.auth.NewAttempt(client, r), nil
}

// remote is where the client comes from.
func (s *session) remote() net.Addr {
	if away := s.srv.away.Load(); away != nil {
		return *away
	}
	return s.client.RemoteAddr()
}
