package session

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// identity is who the client is, and what it has proved.
type identity struct {
	entered  bool // it has proved who it is, and counts
	greeted  bool // it has logged in
	mode     Mode
	readOnly bool // Policy.ReadOnly

	pid uint32 // what the client was told, for cancelling
	key string // likewise

	db     *database
	user   *user
	access *access
}

// login speaks the start of the protocol ("Start-up" in the manual) until the
// client is ready to ask. Nobody has proved anything yet, so what it may send is
// short and the time it has is bounded.
func (s *session) login() error {
	_ = s.client.SetReadDeadline(s.begun.Add(s.srv.options().LoginTimeout))
	startup, err := s.readStartup()
	if err != nil {
		return err
	}
	if err := s.negotiate(startup); err != nil {
		return err
	}
	c, err := s.claimOf(startup)
	if err != nil {
		return err
	}
	if err = s.requireTLS(c); err == nil && !c.Console {
		err = s.awaitServers(c.Database)
	}
	if err == nil {
		err = c.Authenticate()
	}
	if err == nil {
		err = s.letIn(startup, c)
	}
	c.LogRefusal(err)
	return err
}

// letIn gives a client what it has come for, once it has proved who it is.
func (s *session) letIn(startup wire.Startup, c *login.Attempt) error {
	_ = s.client.SetReadDeadline(time.Time{})
	s.facade = nil
	if c.Console {
		return s.console(startup)
	}
	s.entered = true
	if n, limit := s.srv.entered.Add(1), s.srv.options().Clients; limit > 0 && n > int64(limit) {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: "sorry, too many clients already"}
	}
	c = c.WithForcedUser()
	startup.User = c.User
	s.readOnly = c.Policy.ReadOnly
	if c.Replication != login.NoReplication {
		return s.replicate(startup, c)
	}
	if err := s.admit(startup, c); err != nil {
		return err
	}
	s.readOnly = s.taken.policyOf(startup.Database, startup.User).ReadOnly // a reload may have come since the claim
	return nil
}

// loginOf is what the proxy logs in to servers with, in the client's name.
func (s *session) loginOf(startup wire.Startup, c *login.Attempt) backend.Login {
	return backend.Login{
		User: startup.User, Secret: s.srv.auth.ServerSecret(startup.User, c.Policy), Database: startup.Database, Params: startup.Params,
		DBName: c.Policy.DBName, TLS: s.srv.options().Monitor.TLS,
	}
}

// readStartup reads packets until one carries a protocol version.
func (s *session) readStartup() (wire.Startup, error) {
	if err := s.answerDirect(); err != nil {
		return wire.Startup{}, err
	}
	asked := make(map[uint32]bool, 2)
	for {
		packet, err := s.readPacket()
		if err != nil {
			return wire.Startup{}, err
		}
		code := wire.StartupCode(packet)
		if asked[code] { // as a version, which is none
			return wire.Startup{}, unsupported(code)
		}
		switch code {
		case wire.SSLRequestCode, wire.GSSENCRequestCode:
			asked[code] = true
			s.in.Consume(len(packet))
			if s.in.Len() > 0 { // bytes sent ahead of our answer: see CVE-2021-23214
				return wire.Startup{}, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "received unencrypted data after SSL request"}
			}
			if code == wire.SSLRequestCode {
				err = s.answerSSL()
			} else if _, err = s.client.Write([]byte{'N'}); err != nil {
				err = errEnd
			}
			if err != nil {
				return wire.Startup{}, err
			}
		case wire.CancelRequestCode:
			s.passCancel(packet)
			return wire.Startup{}, errEnd
		default:
			startup, err := wire.ParseStartup(packet)
			s.in.Consume(len(packet))
			if err != nil {
				return startup, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
			}
			startup.User, startup.Database = cutName(startup.User), cutName(startup.Database)
			return startup, nil
		}
	}
}

// readPacket reads one packet of the start, which has no type byte. It stays in
// the buffer.
func (s *session) readPacket() ([]byte, error) {
	for {
		size, ok, err := wire.StartupLen(s.in.Bytes())
		if err != nil {
			return nil, errEnd // not PostgreSQL at all, most likely: say nothing, as PostgreSQL
		}
		if ok && s.in.Len() >= size {
			return s.in.Bytes()[:size], nil
		}
		if err := s.listen(); err != nil {
			return nil, err
		}
	}
}

// cutName cuts what is longer than any name, as ProcessStartupPacket does.
func cutName(name string) string { return name[:min(len(name), maxName)] }

// negotiate settles the protocol version: 3.0 and 3.2 are spoken, a newer minor
// version is talked down, and protocol options are declined.
func (s *session) negotiate(startup wire.Startup) error {
	if startup.Version>>16 != 3 {
		return unsupported(startup.Version)
	}
	version := min(startup.Version, wire.Version32)
	if version == startup.Version && len(startup.Options) == 0 {
		return nil
	}
	_, err := s.client.Write(wire.AppendNegotiate(nil, version, startup.Options))
	if err != nil {
		return errEnd
	}
	return nil
}

func unsupported(version uint32) error {
	return &wire.Error{
		Code:    sqlstate.FeatureNotSupported,
		Message: fmt.Sprintf("unsupported frontend protocol %d.%d: server supports 3.0 to 3.2", version>>16, version&0xffff),
	}
}
