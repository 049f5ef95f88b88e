package session

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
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

	db       *database
	user     *userState
	connSpec *connSpec
}

// handleLogin runs the start-up phase of the protocol ("Start-up" in the PostgreSQL manual) up to
// the first ReadyForQuery. Until the client has authenticated, the size of its messages is limited
// and LoginTimeout applies.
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
	c.LogRefusedLogin(err)
	return err
}

// admitClient starts a console, replication or ordinary session for an authenticated client.
func (s *session) admitClient(startup wire.Startup, c *login.Attempt) error {
	_ = s.client.SetReadDeadline(time.Time{})
	s.tlsBinding = nil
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

// readStartup handles encryption and cancel requests until it receives the StartupMessage, which it
// returns.
func (s *session) readStartup() (wire.Startup, error) {
	if err := s.readProxyHeader(); err != nil {
		return wire.Startup{}, err
	}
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
		if seen[code] { // a repeated request is rejected as an unknown protocol version
			return wire.Startup{}, unsupportedProtocolError(code)
		}
		switch code {
		case wire.SSLRequestCode, wire.GSSENCRequestCode:
			seen[code] = true
			s.clientIn.Consume(len(packet))
			if s.clientIn.Len() > 0 { // reject data that was sent before the proxy's response, since it is unencrypted (CVE-2021-23214)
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
			s.waiter.ForCall(func(done func()) { s.srv.handleCancelRequest(packet, done) })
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

// readStartupPacket reads one start-up packet, which has no type byte. The packet stays in the
// input buffer.
func (s *session) readStartupPacket() ([]byte, error) {
	for {
		size, ok, err := wire.StartupLen(s.clientIn.Bytes())
		if err != nil {
			s.logUnexpectedProxyHeader()
			return nil, errSessionEnded // probably another protocol: close without an error message, as PostgreSQL does
		}
		if ok && s.clientIn.Len() >= size {
			return s.clientIn.Bytes()[:size], nil
		}
		if err := s.readFromUnauthenticatedClient(); err != nil {
			return nil, err
		}
	}
}

// truncateName truncates name to PostgreSQL's identifier length, as ProcessStartupPacket does.
func truncateName(name string) string { return name[:min(len(name), maxNameLen)] }

// negotiateProtocol accepts protocol versions 3.0 to 3.2. It sends NegotiateProtocolVersion if the
// client requests a newer minor version or any protocol option.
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
