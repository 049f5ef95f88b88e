package session

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/wire"
)

// claim is who a client says it is, and where it comes from.
type claim struct {
	key        accountKey // under which servers know it
	database   string     // that it has asked for
	policy     Policy     // of that database and the user, when the client came
	console    bool
	replicates bool
	logical    bool // replicates, in a database: which counts as any connection to that in pg_hba.conf

	from     netip.Addr // not valid: it came by a Unix socket
	sameHost bool       // from the proxy's own host, as whose user it could ask the servers itself
	tls      *tls.ConnectionState

	account    *account    // what was learnt of it meanwhile
	credential *credential // likewise, if that was asked for
	asked      time.Time   // when that was begun to be asked for
	memberOf   *[]string   // its role memberships; nil until a rule needs them

	clientUser string // the name that the client authenticated with, once key names a forced user
}

// facade is what the proxy has shown a client on TLS.
type facade struct {
	binding auth.Binding // to the certificate, as the client sees it
	genuine bool         // the certificate is a configured one: whoever stands between has no such
}

// claimOf reads what a startup packet claims.
func (s *session) claimOf(startup wire.Startup) (*claim, error) {
	c := &claim{key: accountKey{startup.User, startup.Database}, database: startup.Database, tls: s.client.TLS()}
	if o := s.srv.options(); o.Console != nil && startup.Database == o.Console.Database {
		c.console = true
		_, _, c.key.database = s.srv.watch.Login()
	} else {
		c.policy = o.policyOf(startup.Database, startup.User)
		c.key.database = cmp.Or(c.policy.DBName, startup.Database)
		var err error
		if c.replicates, err = replication(startup.Params); err != nil {
			return nil, err
		}
		c.logical = c.replicates && slices.Contains(startup.Params, wire.Param{Name: "replication", Value: "database"})
	}
	address := s.remote()
	c.sameHost = sameHost(address)
	if a, ok := address.(*net.TCPAddr); ok {
		c.from = a.AddrPort().Addr().Unmap()
	}
	return c, nil
}

// remote is where the client comes from.
func (s *session) remote() net.Addr {
	if away := s.srv.away.Load(); away != nil {
		return *away
	}
	return s.client.RemoteAddr()
}

// sameHost reports whether that is the proxy's own host.
func sameHost(a net.Addr) bool {
	tcp, ok := a.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

// address tells of c.from in messages.
func (c *claim) address() string {
	if !c.from.IsValid() {
		return "[local]"
	}
	return c.from.String()
}
