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

// Host is the session in which a client logs in. Its methods run on the client's task.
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

	// Proxied is true if a load balancer conveyed Addr. Such a client never counts as local.
	Proxied bool

	// Binding and VerifiableCert are used only if Conn uses TLS.
	Binding        auth.Binding // channel binding data of the proxy's certificate
	VerifiableCert bool         // the certificate is a configured one, which the client can verify
}

// Request is what a client asks for in its startup packet, with the policy that applies to it.
type Request struct {
	User        string
	Database    string // the name that the client uses; see Policy.DBName
	Console     bool   // the requested database is the admin console
	Replication Replication
	Policy      Policy // zero for the console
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
	DBName          string // the database's name on the servers; "": the name that the client uses
	Unlisted        bool   // clients are told that the database does not exist
	ListedUsersOnly *bool  // nil: Options.ListedUsersOnly applies
	ReadOnly        bool   // replication connections are refused

	// ServerUser, if set, is the role that server connections log in as, in place of the client's
	// own (the "forced user"). ServerPassword is that role's password or MD5 hash. If it is empty,
	// the proxy uses the credentials that it already has for the role.
	ServerUser, ServerPassword string
}

// Attempt is one client's login. Only the client's task may use it.
type Attempt struct {
	Request
	// ClientUser is the name that the client authenticated with, if the configuration has replaced
	// it with another role in User. Otherwise it is "".
	ClientUser string

	auth   *Authenticator
	client Client
	key    accountKey // the user and database by the names that the servers use

	ip    netip.Addr // the client's IP address; invalid for a Unix socket
	local bool       // the client is on the proxy's host, so it could also connect to the servers from there
	tls   *tls.ConnectionState

	account    *Account    // the result of the last lookup; nil before the first
	credential *credential // the credential that isTrusted has already looked up, if any
	lookedUpAt time.Time   // when the lookup that produced the account field started
	memberOf   *[]string   // the user's role memberships; nil until a rule needs them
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

// Account returns what the catalog says about the client's role and database. It reuses the
// result that Authenticate got if that is recent, and otherwise queries a server.
func (at *Attempt) Account() (*Account, error) {
	// limit the age of the result, because a client may be slow to authenticate
	if a := at.account; a != nil && !a.unknown && time.Since(at.lookedUpAt) <= maxAccountAge {
		return a, nil
	}
	a, _, err := at.auth.cache.lookUp(&at.client, at.key, false)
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
