package servers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// StreamName is the application_name of a proxy's stream of the leader's WAL. It is a WAL sender, but no standby.
const StreamName = "lsnproxy-stream"

// Login is whom to log in as, and how.
type Login struct {
	User, Database string
	Password       string            // where there is no Secret
	Secret         *auth.Secret      // what the role proves itself by
	Parameters     map[string]string // further ones of the startup packet
	TLS            *TLS
}

// Conn is a connection that has logged in. It blocks, until Attach moves it to a loop.
type Conn struct {
	net.Conn // *reactor.TLS if it is encrypted
	Frontend *pgproto3.Frontend
	Socket   net.Conn          // below TLS, for socket options; not valid after Attach or Take
	Peer     net.Addr          // the server itself
	Reported map[string]string // its parameters
	Notices  []byte            // the NoticeResponse messages of the login
	PID      uint32
	Key      []byte

	// Demanded is how the server had the role prove itself: auth.SCRAM, auth.MD5,
	// auth.Password; auth.Cert if it asked for no more than our certificate; "" if for nothing.
	Demanded auth.Method

	readBudget int64 // how many bytes are still taken from the server
	prefix     responsePrefix
	sentCert   bool // the server was shown our certificate

	request identityRequest
}

// maxLoginBytes bounds what a server may say before it is ready, and so each message. An error
// text may be long; what speaks another protocol announces gigabytes.
const maxLoginBytes = 1 << 20

// Bound says how much is taken from the server from now on, in one message and in all.
func (c *Conn) Bound(maxMessage int, maxTotal int64) {
	c.Frontend.SetMaxBodyLen(maxMessage)
	c.readBudget = maxTotal
}

// Open connects to a node's address and logs in. A refusal by the server is a *pgconn.PgError. If it demands what the
// Secret has no key for, the error is auth.ErrNoKeys, and the server has seen no failed login.
func Open(ctx context.Context, address string, login *Login) (*Conn, error) {
	name, host, portText, err := Split(address)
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
	return c, Telling(err, plain)
}

// connector is one server to log in to.
type connector struct {
	*Login
	network, address, host string // host is the one that its certificate is for
	encrypted              bool   // as of the last try
}

// connect makes one connection; encrypted, if it may be and the server can.
func (e *connector) connect(ctx context.Context, encrypted bool) (*Conn, error) {
	raw, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, e.network, e.address) // on a loop it is the reactor's
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Unix(1, 0)) })
	c := &Conn{Conn: raw, Socket: raw, Peer: raw.RemoteAddr(), Reported: make(map[string]string), readBudget: maxLoginBytes}
	if encrypted {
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

// logIn logs in.
func (e *connector) logIn(c *Conn) error {
	c.Frontend = pgproto3.NewFrontend(limitedReader{c}, c)
	c.Frontend.SetMaxBodyLen(maxLoginBytes)
	startup := &pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": e.User}}
	if e.Database != "" {
		startup.Parameters["database"] = e.Database
	}
	for name, value := range e.Parameters {
		startup.Parameters[name] = value
	}
	c.Frontend.Send(startup)
	err := c.Frontend.Flush()
	if err == nil {
		if err = withAuthOutcome(e.authenticate(c), c.Demanded, false); err == nil {
			err = withAuthOutcome(c.awaitReady(), c.Demanded, true)
		}
	}
	if refused := c.prefix.forkFailure(); err != nil && refused != nil {
		return refused
	}
	return err
}

// awaitReady takes what a server tells after the login, until it is ready.
func (c *Conn) awaitReady() error {
	for {
		msg, err := c.receive()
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

// receive gives the next message of a login that means something. An error of the server's is
// one.
func (c *Conn) receive() (pgproto3.BackendMessage, error) {
	for {
		msg, err := c.Frontend.Receive()
		if err != nil {
			return nil, err
		}
		switch msg := msg.(type) {
		case *pgproto3.ErrorResponse:
			return nil, pgconn.ErrorResponseToPgError(msg)
		case *pgproto3.ParameterStatus:
			c.Reported[msg.Name] = msg.Value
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

// Attach moves the connection to a loop, from a goroutine: from then on it is for the tasks of
// that loop.
func (c *Conn) Attach(l *reactor.Loop) (*reactor.Conn, error) {
	fd, t, err := c.Take()
	if err != nil {
		return nil, err
	}
	attached, err := Adopt(l, fd, t)
	if err == nil {
		c.Conn = attached
	}
	return attached, err
}

// Take gives the connection away: its descriptor, and what it is encrypted by, for Adopt.
// Nothing of it is read ahead when an answer has been read to its end.
func (c *Conn) Take() (fd int, t *reactor.TLS, err error) {
	if t, ok := c.Conn.(*reactor.TLS); ok {
		fd, err = reactor.TakeTLS(t)
		return fd, t, err
	}
	fd, err = reactor.Take(c.Conn)
	return fd, nil, err
}

// Adopt attaches what Take gave to a loop. It runs there.
func Adopt(l *reactor.Loop, fd int, t *reactor.TLS) (*reactor.Conn, error) {
	if t != nil {
		return l.AdoptTLS(fd, t)
	}
	return l.Adopt(fd)
}

// limitedReader is what the Frontend reads from: the connection as it is at the time, within bounds.
type limitedReader struct{ c *Conn }

var errReadLimit = errors.New("the server says too much")

func (r limitedReader) Read(b []byte) (int, error) {
	if r.c.readBudget <= 0 {
		return 0, errReadLimit
	}
	n, err := r.c.Conn.Read(b[:min(int64(len(b)), r.c.readBudget)])
	r.c.readBudget -= int64(n)
	r.c.prefix.add(b[:n])
	return n, err
}
