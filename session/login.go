package session

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// clientIdentity is who the client is, and what it has proved.
type clientIdentity struct {
	authenticated bool // it has proved who it is, and counts
	loggedIn      bool // it has logged in
	poolMode      Mode
	readOnly      bool // Policy.ReadOnly

	pid       uint32 // what the client was told, for cancelling
	cancelKey string // likewise

	db       *database
	user     *userState
	connSpec *connSpec
}

// handleLogin speaks the start of the protocol ("Start-up" in the manual) until the
// client is ready to ask. Nobody has proved anything yet, so what it may send is
// short and the time it has is bounded.
func (s *session) handleLogin() error {
	_ = s.client.SetReadDeadline(s.connectedAt.Add(s.srv.options().LoginTimeout))
	startup, err := s.readStartup()
	if err != nil {
		return err
	}
	if err := s.negotiateProtocol(startup); err != nil {
		return err
	}
	c, err := s.newLoginAttempt(startup)
	if err != nil {
		return err
	}
	if err = s.requireTLS(c); err == nil && !c.Console {
		err = s.awaitResumeBeforeAuth(c.Database)
	}
	if err == nil {
		err = c.Authenticate()
	}
	if err == nil {
		err = s.admitClient(startup, c)
	}
	c.LogRefusal(err)
	return err
}

// admitClient gives a client what it has come for, once it has proved who it is.
func (s *session) admitClient(startup wire.Startup, c *login.Attempt) error {
	_ = s.client.SetReadDeadline(time.Time{})
	s.tlsBinding = nil
	if c.Console {
		return s.serveConsole(startup)
	}
	s.authenticated = true
	if n, limit := s.srv.numAuthenticated.Add(1), s.srv.options().Clients; limit > 0 && n > int64(limit) {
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
	s.readOnly = s.config.policyFor(startup.Database, startup.User).ReadOnly // a reload may have come since the claim
	return nil
}

// backendLogin is what the proxy logs in to servers with, in the client's name.
func (s *session) backendLogin(startup wire.Startup, c *login.Attempt) backend.Login {
	return backend.Login{
		User: startup.User, Secret: s.srv.auth.ServerSecret(startup.User, c.Policy), Database: startup.Database, Params: startup.Params,
		DBName: c.Policy.DBName, TLS: s.srv.options().Monitor.TLS,
	}
}

// readStartup reads packets until one carries a protocol version.
func (s *session) readStartup() (wire.Startup, error) {
	if err := s.handleDirectTLS(); err != nil {
		return wire.Startup{}, err
	}
	seen := make(map[uint32]bool, 2)
	for {
		packet, err := s.readStartupPacket()
		if err != nil {
			return wire.Startup{}, err
		}
		code := wire.StartupCode(packet)
		if seen[code] { // as a version, which is none
			return wire.Startup{}, unsupportedProtocolError(code)
		}
		switch code {
		case wire.SSLRequestCode, wire.GSSENCRequestCode:
			seen[code] = true
			s.clientIn.Consume(len(packet))
			if s.clientIn.Len() > 0 { // bytes sent ahead of our answer: see CVE-2021-23214
				return wire.Startup{}, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "received unencrypted data after SSL request"}
			}
			if code == wire.SSLRequestCode {
				err = s.handleSSLRequest()
			} else if _, err = s.client.Write([]byte{'N'}); err != nil {
				err = errSessionEnded
			}
			if err != nil {
				return wire.Startup{}, err
			}
		case wire.CancelRequestCode:
			s.serveCancelRequest(packet)
			return wire.Startup{}, errSessionEnded
		default:
			startup, err := wire.ParseStartup(packet)
			s.clientIn.Consume(len(packet))
			if err != nil {
				return startup, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
			}
			startup.User, startup.Database = truncateName(startup.User), truncateName(startup.Database)
			return startup, nil
		}
	}
}

// readStartupPacket reads one packet of the start, which has no type byte. It stays in
// the buffer.
func (s *session) readStartupPacket() ([]byte, error) {
	for {
		size, ok, err := wire.StartupLen(s.clientIn.Bytes())
		if err != nil {
			return nil, errSessionEnded // not PostgreSQL at all, most likely: say nothing, as PostgreSQL
		}
		if ok && s.clientIn.Len() >= size {
			return s.clientIn.Bytes()[:size], nil
		}
		if err := s.readPreAuth(); err != nil {
			return nil, err
		}
	}
}

// truncateName cuts what is longer than any name, as ProcessStartupPacket does.
func truncateName(name string) string { return name[:min(len(name), maxNameLen)] }

// negotiateProtocol settles the protocol version: 3.0 and 3.2 are spoken, a newer minor
// version is talked down, and protocol options are declined.
func (s *session) negotiateProtocol(startup wire.Startup) error {
	if startup.Version>>16 != 3 {
		return unsupportedProtocolError(startup.Version)
	}
	version := min(startup.Version, wire.Version32)
	if version == startup.Version && len(startup.Options) == 0 {
		return nil
	}
	_, err := s.client.Write(wire.AppendNegotiate(nil, version, startup.Options))
	if err != nil {
		return errSessionEnded
	}
	return nil
}

func unsupportedProtocolError(version uint32) error {
	return &wire.Error{
		Code:    sqlstate.FeatureNotSupported,
		Message: fmt.Sprintf("unsupported frontend protocol %d.%d: server supports 3.0 to 3.2", version>>16, version&0xffff),
	}
}
