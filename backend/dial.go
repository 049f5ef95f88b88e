package backend

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TLS configures the encryption of server connections. A nil *TLS means no encryption.
type TLS = servers.TLS

// Login holds the credentials and parameters for opening a server connection.
type Login struct {
	User, Password, Database string
	// credentials that are used instead of the Password field; shared by the role's sessions and
	// pools
	Secret   *auth.Secret
	TLS      *TLS
	Params   []wire.Param // startup parameters, as the client gave them
	Triggers bool         // the database has login event triggers
	DBName   string       // the database's name on the servers, if clients use an alias

	// Verify, if not nil, is given the identity of the server. If it returns an error the connection is not used.
	// The query for the identity shares a round trip with the connection's first query.
	Verify func(Identity) error
}

// Identity distinguishes one running server from every other.
type Identity = servers.Identity

// OnServers returns the name of the database on the servers.
func (l *Login) OnServers() string { return cmp.Or(l.DBName, l.Database) }

func (l *Login) isReplication() bool {
	return slices.ContainsFunc(l.Params, func(p wire.Param) bool { return p.Name == "replication" })
}

// Dial connects to address and logs in. address is host:port, or directory:port for the Unix socket
// in that directory. Dial blocks, so it must not run on an event loop. The caller must then call
// Adopt or Close on the connection. An error from the server is a *pgconn.PgError.
func Dial(ctx context.Context, node int, address string, login Login) (*Conn, error) {
	dialed := topology.Now()
	h, err := logIn(ctx, servers.Open, address, login)
	if err != nil {
		return nil, err
	}
	c := &Conn{Node: node, Dialed: dialed, peer: h.Peer, pid: h.PID, cancelKey: h.Key, Demanded: h.AuthMethod, encrypt: newCancelRequestTLSFunc(h, address, login)}
	if err = c.loadInitialSettings(ctx, h, login); err == nil {
		err = readAndVerifyServerIdentity(ctx, h, login.Verify)
	}
	if err == nil && login.Verify != nil && !login.isReplication() {
		err = c.loadBinding(ctx, h)
	}
	if err == nil {
		err = drainReadBuffer(ctx, h)
	}
	if err != nil {
		_ = h.Close()
		return nil, err
	}
	c.Notices = h.Notices
	c.Params, c.Opened, c.Born = h.ServerParams, topology.Now(), time.Now()
	c.fd, c.tls, err = h.Detach()
	if err != nil {
		return nil, err
	}
	return c, nil
}

// loadInitialSettings queries the settings that a new connection starts with, including those made
// by login triggers. It skips replication connections.
func (c *Conn) loadInitialSettings(ctx context.Context, h *servers.Conn, login Login) (err error) {
	if login.isReplication() {
		return nil
	}
	c.Others, err = queryDefaultSettings(ctx, h)
	c.StartsWithoutRole = c.Others["role"] == "none"
	delete(c.Others, "role") // a session must not take its default role to a connection that has a newer one
	if err != nil || !login.Triggers {
		return err
	}
	c.Triggered, err = queryLoginTriggerSettings(ctx, h, c.Others)
	c.Set = c.Triggered
	return err
}

// readAndVerifyServerIdentity reads the identity of the connection's server and passes it to the check function.
// It does nothing if that function is nil.
func readAndVerifyServerIdentity(ctx context.Context, h *servers.Conn, check func(Identity) error) error {
	if check == nil {
		return nil
	}
	stop := context.AfterFunc(ctx, func() { _ = h.Conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := h.ReadIdentity(); err != nil { // the identity is still unread if no other query was sent
		return err
	}
	return verifyServerIdentity(h, check)
}

// verifyServerIdentity passes the server's identity to the check function, unless that is nil. The
// identity must already have been read.
func verifyServerIdentity(h *servers.Conn, check func(Identity) error) error {
	if check == nil {
		return nil
	}
	server, err := h.Identity()
	if err != nil {
		return err
	}
	return check(server)
}

// drainReadBuffer sends empty queries until the read buffer is empty, so that no input is lost when
// the socket moves to a loop. An asynchronous message, such as ParameterStatus, may have arrived
// with the end of the last response.
func drainReadBuffer(ctx context.Context, h *servers.Conn) error {
	for h.Frontend.ReadBufferLen() > 0 {
		if _, err := runQueryWithContext(ctx, h, ""); err != nil && !Refused(err) {
			return err
		}
	}
	return nil
}

// newCancelRequestTLSFunc returns a function that starts TLS on the connection for a cancel request, or nil
// if h is not encrypted.
func newCancelRequestTLSFunc(h *servers.Conn, address string, login Login) func(context.Context, net.Conn) (net.Conn, error) {
	if _, encrypted := h.Conn.(*reactor.TLS); !encrypted {
		return nil
	}
	name, _, _, _ := servers.SplitAddress(address)
	return func(ctx context.Context, c net.Conn) (net.Conn, error) { return login.TLS.Encrypt(ctx, c, name) }
}

// openFunc is servers.Open or servers.OpenInternal.
type openFunc func(context.Context, string, *servers.Login) (*servers.Conn, error)

// logIn opens a connection and leaves it idle. If Login.Verify is set, it also queues the query for
// the server's identity.
func logIn(ctx context.Context, open openFunc, address string, login Login) (*servers.Conn, error) {
	parameters := make(map[string]string, len(login.Params))
	for _, p := range login.Params {
		parameters[p.Name] = p.Value
	}
	h, err := open(ctx, address, &servers.Login{
		User: login.User, Password: login.Password, Secret: login.Secret, Database: login.OnServers(), TLS: login.TLS, Parameters: parameters,
	})
	if err == nil && login.Verify != nil {
		h.RequestIdentity(parameters["replication"])
	}
	return h, err
}
