package servers

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// StreamName is the application_name of the connection on which a proxy streams the leader's WAL.
// That connection has a WAL sender but is not a standby.
const StreamName = "lsnproxy-stream"

// SuccessorName is the application_name with which a proxy without an election tells the others that it has left a
// running leader for this server, which had every commit.
const SuccessorName = "lsnproxy-failover successor"

// Login holds the role, credentials and options for logging in to a server.
type Login struct {
	User, Database string
	Password       string            // used if Secret is nil
	Secret         *auth.Secret      // the role's credentials
	Parameters     map[string]string // additional startup parameters
	TLS            *TLS
}

// Conn is a server connection that has logged in. It uses blocking I/O until the Attach method
// moves it to an event loop. It is not safe for concurrent use.
type Conn struct {
	net.Conn // a *reactor.TLS if the connection is encrypted
	Frontend *pgproto3.Frontend
	// the underlying connection without TLS, for setting socket options; invalid once the socket
	// has moved to an event loop
	Socket       net.Conn
	Peer         net.Addr          // the server's address
	ServerParams map[string]string // the ParameterStatus values that the server sent during the login
	Notices      []byte            // the NoticeResponse messages of the login
	PID          uint32
	Key          []byte

	// AuthMethod is the authentication method that the server required: auth.SCRAM, auth.MD5 or
	// auth.Password. It is auth.Cert if the server asked only for the proxy's certificate, and ""
	// if it asked for nothing.
	AuthMethod auth.Method

	readBudget int64 // how many more bytes may be read from the server
	prefix     responsePrefix
	sentCert   bool // the proxy presented its certificate to the server

	request identityRequest
}

// maxLoginBytes limits the bytes that a server may send before ReadyForQuery, and so the size of
// each message. It allows a long error text. It rejects a peer that speaks another protocol, whose
// bytes look like a message length of gigabytes.
const maxLoginBytes = 1 << 20

// SetReadLimits limits the bytes that are read from the server from now on, per message and in total.
func (c *Conn) SetReadLimits(maxMessage int, maxTotal int64) {
	c.Frontend.SetMaxBodyLen(maxMessage)
	c.readBudget = maxTotal
}

// Open connects to a node's address and logs in. If the server refuses the login, the error wraps a
// *pgconn.PgError. If login.Secret lacks the credential that the server asks for, the error is
// auth.ErrNoKeys, and the server logs no failed login.
func Open(ctx context.Context, address string, login *Login) (*Conn, error) {
	name, host, portText, err := SplitAddress(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("port of %s: %w", address, err)
	}
	e := connector{Login: login, network: "tcp", address: net.JoinHostPort(host, portText), host: name}
	if strings.HasPrefix(host, "/") {
		e.network, e.address = "unix", host+"/.s.PGSQL."+strconv.FormatUint(port, 10)
	}
	c, err := e.connect(ctx, true)
	if err == nil || !login.TLS.Optional(name, err) || isRefusedByHBA(err) && !e.encrypted || ctx.Err() != nil {
		return c, err
	}
	c, plain := e.connect(ctx, false)
	return c, ChooseLoginError(err, plain)
}

// connector logs in to one server, with up to two attempts.
type connector struct {
	*Login
	network, address, host string // the host field is the name that the server's certificate must match
	encrypted              bool   // the server agreed to TLS in the last attempt that requested it
}

// connect opens one connection and logs in. If the boolean argument is true, it first negotiates
// TLS according to the login's TLS settings.
func (e *connector) connect(ctx context.Context, tryTLS bool) (*Conn, error) {
	raw, err := dialServer(ctx, e.network, e.address)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Unix(1, 0)) })
	c := &Conn{Conn: raw, Socket: raw, Peer: raw.RemoteAddr(), ServerParams: make(map[string]string), readBudget: maxLoginBytes}
	if tryTLS {
		config, must := e.TLS.Config(e.host)
		c.Conn, err = negotiateTLS(ctx, raw, config, must, &c.sentCert)
		_, e.encrypted = c.Conn.(*reactor.TLS)
	}
	if err == nil {
		err = e.logIn(c)
	}
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return c, nil
}

// logIn sends the startup packet, authenticates and waits for ReadyForQuery.
func (e *connector) logIn(c *Conn) error {
	c.Frontend = pgproto3.NewFrontend(limitedReader{c}, c)
	c.Frontend.SetMaxBodyLen(maxLoginBytes)
	startup := &pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": e.User}}
	if e.Database != "" {
		startup.Parameters["database"] = e.Database
	}
	maps.Copy(startup.Parameters, e.Parameters)
	c.Frontend.Send(startup)
	err := c.Frontend.Flush()
	if err == nil {
		if err = withAuthOutcome(e.authenticate(c), c.AuthMethod, false); err == nil {
			err = withAuthOutcome(c.awaitReadyForQuery(), c.AuthMethod, true)
		}
	}
	if refused := c.prefix.parseForkFailureError(); err != nil && refused != nil {
		return refused
	}
	return err
}

// awaitReadyForQuery reads the messages after AuthenticationOk, up to ReadyForQuery.
func (c *Conn) awaitReadyForQuery() error {
	for {
		msg, err := c.receiveLoginMessage()
		if err != nil {
			return err
		}
		switch msg := msg.(type) {
		case *pgproto3.BackendKeyData:
			c.PID, c.Key = msg.ProcessID, append([]byte(nil), msg.SecretKey...)
		case *pgproto3.ReadyForQuery:
			return nil
		default:
			return fmt.Errorf("unexpected message %T after the login", msg)
		}
	}
}

// receiveLoginMessage returns the next server message that the login has to handle. It records ParameterStatus
// and NoticeResponse messages without returning them, and returns an ErrorResponse as an error.
func (c *Conn) receiveLoginMessage() (pgproto3.BackendMessage, error) {
	for {
		msg, err := c.Frontend.Receive()
		if err != nil {
			return nil, err
		}
		switch msg := msg.(type) {
		case *pgproto3.ErrorResponse:
			return nil, pgconn.ErrorResponseToPgError(msg)
		case *pgproto3.ParameterStatus:
			c.ServerParams[msg.Name] = msg.Value
		case *pgproto3.NoticeResponse:
			if c.Notices, err = msg.Encode(c.Notices); err != nil {
				return nil, err
			}
		case *pgproto3.NegotiateProtocolVersion:
		default:
			return msg, nil
		}
	}
}

// Attach moves the connection to the event loop l. From then on only that loop's tasks may use it.
func (c *Conn) Attach(l *reactor.Loop) (*reactor.Conn, error) {
	fd, t, err := c.Detach()
	if err != nil {
		return nil, err
	}
	attached, err := AttachToEventLoop(l, fd, t)
	if err == nil {
		c.Conn = attached
	}
	return attached, err
}

// Detach returns the connection's file descriptor and TLS state, so that they can be attached to an
// event loop. No buffered input is lost as long as the last response has been read to its end.
func (c *Conn) Detach() (fd int, t *reactor.TLS, err error) {
	if t, ok := c.Conn.(*reactor.TLS); ok {
		fd, err = reactor.TakeTLS(t)
		return fd, t, err
	}
	fd, err = reactor.Take(c.Conn)
	return fd, nil, err
}

// AttachToEventLoop attaches a detached connection's file descriptor and TLS state to the event loop l. It must
// run on that loop.
func AttachToEventLoop(l *reactor.Loop, fd int, t *reactor.TLS) (*reactor.Conn, error) {
	if t != nil {
		return l.AdoptTLS(fd, t)
	}
	return l.Adopt(fd)
}

// limitedReader is the reader from which pgproto3.Frontend gets the server's messages. It enforces
// the connection's limit on bytes read, and keeps the first bytes so that a fork failure can be
// recognized.
type limitedReader struct{ c *Conn }

var errReadLimit = errors.New("the server sent more data than the limit allows")

func (r limitedReader) Read(b []byte) (int, error) {
	if r.c.readBudget <= 0 {
		return 0, errReadLimit
	}
	n, err := r.c.Conn.Read(b[:min(int64(len(b)), r.c.readBudget)])
	r.c.readBudget -= int64(n)
	r.c.prefix.appendUpToLimit(b[:n])
	return n, err
}
