package login

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/netip"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Host is the interface through which a login uses the client's session. Its methods run on the
// task (coroutine) that serves the client.
type Host interface {
	// ReadMore waits for more bytes from the client and appends them to Client.In.
	ReadMore() error
	// OnAnyNode calls the connect function with the leader, or with a usable follower if there is
	// no leader. It retries for a limited time while the node is unreachable.
	OnAnyNode(connect func(node int) error) error
	// OnLeader is like OnAnyNode, but waits for a leader.
	OnLeader(connect func(node int) error) error
}

// Client is the connection of a client that logs in, and the task that serves it.
type Client struct {
	Host Host
	Conn *reactor.Conn
	In   *wire.Buffer // bytes received from Conn and not consumed yet
	Task *reactor.Task
	Loop *reactor.Loop // the event loop that runs the client's task
	Addr net.Addr      // the client's address

	// Proxied is true if the client's address came from a load balancer, through the PROXY
	// protocol. Such a client never counts as local.
	Proxied bool

	// Binding and VerifiableCert are used only if Conn uses TLS.
	Binding auth.Binding // channel binding data of the proxy's certificate
	// the proxy's certificate comes from configured files, so the client can verify it
	VerifiableCert bool
}

// Request is what a client asks for in its startup packet, with the policy that applies to it.
type Request struct {
	User string
	// the database name that the client sent, which may differ from the name on the servers
	Database    string
	Console     bool // the requested database is the admin console
	Replication Replication
	Policy      Policy // the zero value for a login to the admin console
}

// Replication is the kind of replication connection that a client asks for.
type Replication uint8

// The kinds of replication connection.
const (
	NoReplication       Replication = iota
	PhysicalReplication             // matches only the database keyword "replication" in pg_hba.conf
	LogicalReplication              // matches pg_hba.conf like an ordinary connection to its database
)

// Policy is the part of the configuration for one database and user that affects a login.
type Policy struct {
	// the database's name on the servers; empty if it is the name that the client sent
	DBName          string
	Unlisted        bool  // clients are told that the database does not exist
	ListedUsersOnly *bool // if not nil, overrides Options.ListedUsersOnly
	ReadOnly        bool  // replication connections are refused

	// ServerUser, if set, is the role that server connections log in as, in place of the client's
	// own (the "forced user"). ServerPassword is that role's password or MD5 hash. If it is empty,
	// the proxy uses the credentials that it already has for the role.
	ServerUser, ServerPassword string
}

// Attempt holds the state of one client's login. Only the task (coroutine) that serves the client
// may use it.
type Attempt struct {
	Request
	// ClientUser is the name that the client authenticated with, if the configuration forces
	// another role for its server connections. The User field then holds the forced role. Otherwise
	// ClientUser is empty.
	ClientUser string

	auth   *Authenticator
	client Client
	key    accountKey // the role and database names on the servers

	ip    netip.Addr // the client's IP address; invalid for a Unix socket
	local bool       // the client is on the proxy's host, so it could also connect to the servers from there
	tls   *tls.ConnectionState

	account *Account // the result of the last lookup; nil before the first
	// the password hash, if it was already read while checking for trust authentication
	credential *credential
	lookedUpAt time.Time // when the last catalog lookup for this login started
	// the user's role memberships; nil until an entry of the hba or ident file needs them
	memberOf *[]string
}

// NewAttempt begins the login of a client whose startup packet has been read.
func (a *Authenticator) NewAttempt(client Client, r Request) *Attempt {
	at := &Attempt{
		Request: r, auth: a, client: client, key: accountKey{r.User, cmp.Or(r.Policy.DBName, r.Database)},
		local: !client.Proxied && IsLocal(client.Addr), tls: client.Conn.TLS(),
	}
	if r.Console {
		_, _, at.key.database = a.env.Watcher.Login()
	}
	if tcp, ok := client.Addr.(*net.TCPAddr); ok {
		at.ip = tcp.AddrPort().Addr().Unmap()
	}
	return at
}

// Account returns what the catalog says about the client's role and database. It reuses the result
// of the lookup made during authentication if that is recent, and otherwise queries a server.
func (at *Attempt) Account() (*Account, error) {
	// limit the age of the result, because a client may be slow to authenticate
	if a := at.account; a != nil && !a.unknown && time.Since(at.lookedUpAt) <= maxAccountAge {
		return a, nil
	}
	a, _, err := at.auth.cache.lookUpAccountAndCredential(&at.client, at.key, false)
	return a, err
}

// IsLocal reports whether a client's address is a Unix socket or a loopback address.
func IsLocal(a net.Addr) bool {
	tcp, ok := a.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

// Address returns the client's IP address for messages, or "[local]" for a Unix socket.
func (at *Attempt) Address() string {
	if !at.ip.IsValid() {
		return "[local]"
	}
	return at.ip.String()
}
