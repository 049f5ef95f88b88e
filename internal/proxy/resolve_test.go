package proxy

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

const serviceName = "pg.example.org"

// dnsService is a DNS name whose addresses are loopback addresses with a common port, each
// forwarding to a server.
type dnsService struct {
	t     *testing.T
	dns   *pgtest.DNS
	port  string
	links map[string]*pgcluster.Link
}

func newService(t *testing.T) *dnsService {
	t.Helper()
	return &dnsService{t: t, dns: useTestDNS(t), port: "0", links: make(map[string]*pgcluster.Link)}
}

// forward makes connections to address reach server.
func (s *dnsService) forward(address, server string) {
	s.t.Helper()
	if link := s.links[address]; link != nil {
		link.Lead(server)
		link.Reset()
		return
	}
	link, err := pgcluster.NewLinkAt(net.JoinHostPort(address, s.port), server)
	pgtest.Must(s.t, err)
	s.t.Cleanup(link.Close)
	s.links[address] = link
	_, s.port, _ = net.SplitHostPort(link.Addr())
}

// nodeName returns the service's entry for the configuration key nodes.
func (s *dnsService) nodeName() string { return serviceName + ":" + s.port }

// startProxy starts a proxy whose only node is the service.
func (s *dnsService) startProxy(set ...string) *Proxy {
	s.t.Helper()
	c := mustLoad(s.t, config.Source{Nodes: []string{s.nodeName()}, Overrides: append([]string{"listen=127.0.0.1:0", "http=", "dns.refresh=50ms"}, set...)})
	p, err := startProxy(c, slog.New(slog.DiscardHandler))
	pgtest.Must(s.t, err)
	s.t.Cleanup(func() { p.Close(time.Second) })
	return p
}

// awaitNodes waits until the proxy's nodes and states match want, such as "127.0.0.2 usable,
// 127.0.0.3 duplicate".
func (s *dnsService) awaitNodes(p *Proxy, want string) {
	s.t.Helper()
	text := strings.NewReplacer(serviceName+"/", "", ":"+s.port, "")
	got := ""
	defer func() {
		if s.t.Failed() {
			s.t.Logf("the last was %q", got)
		}
	}()
	pgtest.Eventually(s.t, want, func() bool {
		var all []string
		for _, n := range p.board.View().Nodes {
			if n.State != topology.Removed {
				all = append(all, text.Replace(n.Address)+" "+n.State.String())
			}
		}
		got = strings.Join(all, ", ")
		return got == want
	})
}

// TestNodesByName checks that each address of a DNS name becomes a node, and that nodes are added
// and removed with the addresses without client errors. Certificates are verified against the name.
// A failed lookup changes nothing.
func TestNodesByName(t *testing.T) {
	pgtest.Long(t)
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 2, TLS: true})
	cert, key, err := cluster.Authority().Issue("server", serviceName, "127.0.0.1")
	pgtest.Must(t, err)
	for _, n := range cluster.Nodes() {
		pgtest.Must(t, n.WriteFile("server.crt", cert))
		pgtest.Must(t, n.WriteFile("server.key", key))
		pgtest.Must(t, n.Reload(pgtest.Soon(t)))
	}
	ca := filepath.Join(t.TempDir(), "ca.crt")
	pgtest.Must(t, os.WriteFile(ca, cluster.Authority().PEM(), 0o600))
	direct, err := pgx.Connect(t.Context(), cluster.Leader().URL("postgres"))
	pgtest.Must(t, err)
	proxytest.Exec(t, direct, "CREATE TABLE t (a int)")
	pgtest.Must(t, direct.Close(t.Context()))

	s := newService(t)
	leader, first, second := cluster.Nodes()[0].Addr(), cluster.Nodes()[1].Addr(), cluster.Nodes()[2].Addr()
	s.forward("127.0.0.2", leader)
	s.forward("127.0.0.3", first)
	s.forward("127.0.0.4", second)
	s.dns.Host(serviceName, "127.0.0.2")
	p := s.startProxy("servers.tls=verify-full", "servers.ca_file="+ca)
	s.awaitNodes(p, serviceName+" usable")
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	proxytest.Exec(t, conn, "BEGIN")
	proxytest.Exec(t, conn, "INSERT INTO t VALUES (1)")

	s.dns.Host(serviceName, "127.0.0.3", "127.0.0.2")
	s.awaitNodes(p, "127.0.0.2 usable, 127.0.0.3 usable")
	proxytest.Exec(t, conn, "INSERT INTO t VALUES (2)")
	proxytest.Exec(t, conn, "COMMIT")
	s.dns.Host(serviceName, "127.0.0.3", "127.0.0.2", "127.0.0.4")
	s.awaitNodes(p, "127.0.0.2 usable, 127.0.0.3 usable, 127.0.0.4 usable")
	s.dns.Host(serviceName, "127.0.0.2", "127.0.0.4")
	s.awaitNodes(p, "127.0.0.2 usable, 127.0.0.4 usable")

	s.dns.Silence(true)
	asked := s.dns.Asked(serviceName)
	pgtest.Eventually(t, "failed lookups are retried", func() bool { return s.dns.Asked(serviceName) > asked+2 })
	s.awaitNodes(p, "127.0.0.2 usable, 127.0.0.4 usable")
	s.dns.Silence(false)
	s.dns.Host(serviceName)
	asked = s.dns.Asked(serviceName)
	pgtest.Eventually(t, "the missing name is looked up again", func() bool { return s.dns.Asked(serviceName) > asked+2 })
	s.awaitNodes(p, "127.0.0.2 usable, 127.0.0.4 usable")

	s.dns.Host(serviceName, "127.0.0.2")
	s.awaitNodes(p, "127.0.0.2 usable")
	proxytest.Exec(t, conn, "INSERT INTO t VALUES (3)")
}

// TestResolveNames checks which nodes a name resolves to over a sequence of lookups.
func TestResolveNames(t *testing.T) {
	const node = serviceName + ":5432"
	s := newService(t)
	for _, c := range []struct {
		mode, why string
		addresses []string // per lookup, separated by spaces; empty if the name does not exist
		want      []string
	}{
		{"observe", "one at a time", []string{"", "10.0.0.1", "10.0.0.2"}, []string{node, node, node}},
		{"observe", "one of each family", []string{"10.0.0.1 fd00::1"}, []string{node}},
		{"observe", "several of a family", []string{"10.0.0.2 10.0.0.1 fd00::1", "fd00::2 fd00::1"}, []string{
			serviceName + "/10.0.0.1:5432 " + serviceName + "/10.0.0.2:5432", "[" + serviceName + "/fd00::1]:5432 [" + serviceName + "/fd00::2]:5432",
		}},
		{"observe", "one, two, one", []string{"10.0.0.1", "10.0.0.2 10.0.0.1", "10.0.0.2 10.0.0.1", "", "10.0.0.1"}, []string{
			node, serviceName + "/10.0.0.1:5432 " + serviceName + "/10.0.0.2:5432 " + node,
			serviceName + "/10.0.0.1:5432 " + serviceName + "/10.0.0.2:5432", serviceName + "/10.0.0.1:5432 " + serviceName + "/10.0.0.2:5432",
			serviceName + "/10.0.0.1:5432",
		}},
		{"promote", "each needs a name", []string{"10.0.0.1 10.0.0.2", "10.0.0.1 10.0.0.2"}, []string{node, node}},
	} {
		var log strings.Builder
		found := nodeResolver{log: slog.New(slog.NewTextHandler(&log, nil))}
		cfg := mustLoad(t, config.Source{Nodes: []string{node}, Overrides: []string{"failover.mode=" + c.mode}})
		for i, addresses := range c.addresses {
			s.dns.Host(serviceName, strings.Fields(addresses)...)
			all, err := found.resolveServers(t.Context(), &cfg)
			if got := strings.Join(all, " "); got != c.want[i] || err != nil {
				t.Errorf("%s, lookup %d: %s, %v", c.why, i, got, err)
			}
		}
		if told := strings.Count(log.String(), "needs a name of its own"); (told == 1) != (c.mode == "promote") {
			t.Errorf("%s: the log says\n%s", c.why, &log)
		}
	}
}

// TestChangingAddresses moves a follower to a new address repeatedly, like a restarted pod, more
// often than a View has node slots. The proxy must keep finding the follower, and no session may
// get a stale read.
func TestChangingAddresses(t *testing.T) {
	pgtest.Long(t)
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := cluster.Nodes()[0].Addr(), cluster.Nodes()[1].Addr()
	s := newService(t)
	s.forward("127.0.0.2", leader)
	s.forward("127.0.1.0", follower)
	s.dns.Host(serviceName, "127.0.0.2", "127.0.1.0")
	p := s.startProxy()
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable")
		pgtest.Must(t, err)
		t.Cleanup(func() { conn.Close(t.Context()) })
		return conn
	}
	writer, reader := connect(), connect()
	proxytest.Exec(t, writer, "CREATE TABLE t (a int)")
	count := func(conn *pgx.Conn) (n int) {
		t.Helper()
		pgtest.Must(t, conn.QueryRow(t.Context(), "SELECT count(*) FROM t").Scan(&n))
		return n
	}
	seen, last := 0, ""
	for i := 1; i <= topology.MaxNodes+36; i++ {
		address := fmt.Sprintf("127.0.1.%d", i)
		last = serviceName + "/" + address + ":" + s.port
		s.forward(address, follower)
		s.dns.Host(serviceName, "127.0.0.2", address)
		s.awaitNodes(p, "127.0.0.2 usable, "+address+" usable")
		proxytest.Exec(t, writer, "INSERT INTO t VALUES (1)")
		if got := count(writer); got != i {
			t.Fatalf("%d rows of %d", got, i)
		}
		if i%20 == 0 { // by now the ID of the reader's last node has been reused
			got := count(reader)
			if got < seen {
				t.Fatalf("%d rows, and there were %d", got, seen)
			}
			seen = got
		}
	}
	for _, r := range p.metricsSnapshot().Sessions.Reads {
		if r.Node == last && r.Count > 2 {
			t.Errorf("%d reads are reported for %s, including those of former nodes", r.Count, r.Node)
		}
	}
}

// TestNameGainsAddress checks that new connections still reach a node's server, and that its held
// connections stay open, while the node's name has a second address that is not a node yet.
func TestNameGainsAddress(t *testing.T) {
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	s := newService(t)
	s.forward("127.0.0.2", cluster.Leader().Addr())
	s.forward("127.0.0.3", cluster.Followers()[0].Addr())
	s.dns.Host(serviceName, "127.0.0.2")
	p := s.startProxy("dns.refresh=1h", "leader_wait=2s")
	s.awaitNodes(p, serviceName+" usable")
	var open []*pgx.Conn
	for i := range 3 { // each transaction needs a new server connection
		conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable")
		pgtest.Must(t, err)
		defer conn.Close(t.Context())
		proxytest.Exec(t, conn, fmt.Sprintf("BEGIN; CREATE TABLE t%d ()", i))
		open = append(open, conn)
		s.dns.Host(serviceName, "127.0.0.3", "127.0.0.2")
	}
	for _, conn := range open {
		proxytest.Exec(t, conn, "COMMIT")
	}
}
