package backend

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Conn is one authenticated server connection. At most one session holds it at a time, and only
// that session's event loop may use it. Cancel is the exception and may be called from any
// goroutine.
type Conn struct {
	Net    *reactor.Conn     // the socket on an event loop; nil until Conn.Adopt is called
	Node   int               // the node's ID in the View
	Params map[string]string // ParameterStatus values received when the connection was opened
	// initial values of settings that the server does not report in ParameterStatus; nil on a
	// replication connection
	Others    map[string]string
	Triggered map[string]string // settings made by login triggers, which RESET does not restore
	Notices   []byte            // NoticeResponse messages received during login
	Dialed    topology.Instant  // the time just before the connection attempt began
	Opened    topology.Instant  // the time just after the server accepted the login
	TLSInfo   string            // TLS version and cipher suite, for display; set by Conn.Adopt
	Floor     lsn.Position      // a WAL position that this connection's server is known to have reached

	// The connection's database, and its server's role when it was opened. They are queried only if
	// Login.Verify is set; zero means unknown.
	DatabaseOID uint32
	Role        topology.Role

	// RESET ROLE is known to mean SET ROLE NONE: neither the login nor its database has a default role
	StartsWithoutRole bool

	In         wire.Buffer       // input from the server that has not been processed yet
	Statements Statements        // statements prepared on the server
	Settings   *Settings         // the session settings last applied to the connection; nil if none
	Set        map[string]string // settings changed since the connection opened; the map is replaced, never modified
	Made       map[string]bool   // custom settings created by any session; PostgreSQL cannot remove them
	Cancels    int               // cancel requests in flight for this connection's server process
	// the connection must not be reused, because its state is in doubt or cannot be reset, or it
	// may have logged in under an outdated role
	Unfit  bool
	Hunted bool // a cancel request was not confirmed and may still arrive

	Session     uint64 // ID of the session that last ran a statement here; 0 if none
	RanUserCode bool   // user-defined code may have run since the last reset
	Plans       Plans
	// ID of the session that may have left state that no reset removes, and that alone may use the
	// connection; 0 if none
	Owner uint64
	// the pins (a route.Pin) that apply if the session's role can use one of the schemas, whose OIDs are
	// separated by spaces; the session asks the server before it releases the connection
	ScopedPins uint16
	PinSchemas string
	// the version number of the database's catalog when the connection was last reset or ran its
	// first statement
	Generation uint64
	// the ID of the proxy's catalog snapshot whose extension libraries this connection has loaded;
	// 0 if none
	LibrariesOf uint64

	// ID of the session whose sequence values currval() and lastval() return on this connection; 0
	// if none
	Writer uint64
	// tells those values from later ones that the session has on another connection
	WriterClaim uint32

	// Fields maintained by the pool.
	Fingerprint string    // identifies the startup parameters that the connection was opened with
	Born        time.Time // when the connection was opened
	Lent        bool      // currently acquired by a session
	// the connection runs a read on the leader for lack of a follower, and counts toward the pool's
	// limit on such reads
	Fallback bool
	Idle     reactor.Runner // watches the connection while it is idle in the pool

	home   atomic.Pointer[Home]
	closed atomic.Bool

	// Demanded is the authentication method that the server required: auth.SCRAM, auth.MD5 or
	// auth.Password; auth.Cert if it asked only for the proxy's certificate; "" if it asked for
	// nothing.
	Demanded auth.Method

	peer      net.Addr // the server's resolved address, where cancel requests are sent
	pid       uint32
	cancelKey []byte
	fd        int          // the socket; -1 once Conn.Adopt has moved it to an event loop
	tls       *reactor.TLS // the TLS state until Conn.Adopt is called; nil if not encrypted

	halfClosed *reactor.Conn // the socket after Conn.Interrupt; otherwise nil

	encrypt func(context.Context, net.Conn) (net.Conn, error) // starts TLS for a cancel request; nil if not encrypted
}

// Home links a session to its preferred server connection, which is the connection whose backend
// process ID the proxy reported to the client at login.
type Home struct {
	Gone atomic.Bool // the session has ended
	// Lost is called when the server closes the connection while it is idle. The argument
	// terminated is true if the cause was pg_terminate_backend or the like.
	Lost func(pid uint32, terminated bool)

	conn atomic.Pointer[Conn]
}

// Settle makes c the preferred server connection of a session. The argument h is that session's
// link to its preferred connection.
func (c *Conn) Settle(h *Home) {
	c.home.Store(h)
	h.conn.Store(c)
}

// Conn returns the preferred connection, or nil if there is none or it was closed.
func (h *Home) Conn() *Conn { return h.conn.Load() }

// Homeless reports whether the session has no open preferred connection.
func (h *Home) Homeless() bool { return h.conn.Load() == nil }

// Home returns the link to the session that has c as its preferred server connection. It returns
// nil if there is no such session or the session has ended.
func (c *Conn) Home() *Home {
	if h := c.home.Load(); h != nil && !h.Gone.Load() {
		return h
	}
	return nil
}

// Default returns the value that RESET would give a setting on this connection, if it is known.
// name must be in lower case.
func (c *Conn) Default(name string) (value string, known bool) {
	if value, known = c.Others[name]; known {
		return value, true
	}
	for reported, value := range c.Params {
		if strings.EqualFold(reported, name) {
			return value, true
		}
	}
	return "", false
}

// PID returns the process ID of the server's backend.
func (c *Conn) PID() uint32 { return c.pid }

// Adopt attaches a newly dialed or detached connection to loop l. It must be called on l. On
// failure the connection is closed.
func (c *Conn) Adopt(l *reactor.Loop) error {
	if c.Net != nil {
		return l.Attach(c.Net)
	}
	var err error
	c.Net, err = servers.AttachToEventLoop(l, c.fd, c.tls)
	c.fd, c.tls = -1, nil
	if err == nil {
		c.TLSInfo = DescribeTLS(c.Net.TLS())
	}
	return err
}

// Close closes the connection, first sending Terminate if that is possible without blocking. If the
// connection is attached to a loop, Close must be called on that loop.
func (c *Conn) Close() {
	c.closed.Store(true)
	if h := c.home.Load(); h != nil {
		h.conn.CompareAndSwap(c, nil)
	}
	if c.halfClosed != nil {
		_ = c.halfClosed.Close()
	}
	terminate := wire.AppendTerminate(nil)
	if c.Net != nil {
		_, _ = c.Net.TryWrite(terminate)
		_ = c.Net.Close()
		return
	}
	if c.tls == nil {
		_ = unix.Send(c.fd, terminate, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	}
	_ = unix.Close(c.fd)
	c.fd = -1
}

// Closed reports whether Close has been called. It may be called from any goroutine.
func (c *Conn) Closed() bool { return c.closed.Load() }

// cancelTimeout limits the time to deliver a cancel request.
const cancelTimeout = 5 * time.Second

// Cancel asks the server to cancel the query that is running on this connection. It blocks, so it
// must not run on an event loop. It may be called while the connection is in use or after it is
// closed. When it returns nil the server has signalled the backend, because the postmaster's child
// closes the cancel connection only after that (processCancelRequest in postmaster.c).
func (c *Conn) Cancel() error { return c.CancelContext(context.Background()) }

// CancelContext is like Cancel, but gives up when ctx ends.
func (c *Conn) CancelContext(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	raw, err := virtualnet.Dial(ctx, &net.Dialer{}, c.peer.Network(), c.peer.String())
	if err != nil {
		return err
	}
	defer raw.Close()
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	n := raw
	if c.encrypt != nil {
		if n, err = c.encrypt(ctx, raw); err != nil {
			return err
		}
	}
	if _, err := n.Write(wire.AppendCancelRequest(nil, c.pid, c.cancelKey)); err != nil {
		return err
	}
	var b [1]byte
	_, err = n.Read(b[:])
	if slow := net.Error(nil); errors.As(err, &slow) && slow.Timeout() {
		return err
	}
	return nil // EOF or a reset: the server has processed the request
}
