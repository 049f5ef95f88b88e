package session_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// proxy is a complete proxy that runs in the test process, in front of a real cluster.
type proxy struct {
	addr   string
	server *session.Server
	pool   *pool.Pool
	board  *topology.Board
	watch  *lagwatch.Watcher
	engine *reactor.Engine
	links  []*pgcluster.Link // indexed by node; nil unless settings.links is set

	options        session.Options // the options at startup
	expectedPanics uint64          // number of panics that the test expects
}

// resetLink resets all connections of the proxy to a node.
func (p *proxy) resetLink(node int) { p.links[node].Reset() }

// useLinks makes the proxy reach the servers over links that the test can break.
func useLinks(s *settings) { s.links = true }

// useLongWait is for tests that require a read to run on a follower. With the default wait, a busy
// machine may send it to the leader.
func useLongWait(s *settings) { s.setWait(4 * time.Second) }

// setWait has the effect of the configuration key reads.wait.
func (s *settings) setWait(d time.Duration) {
	s.session.Policy.Wait, s.session.Policy.ShortWait = d, false
}

// useLevelSession is for tests of tokens and of what a session itself has written and read. At the
// default level, a read sees every commit anyway.
func useLevelSession(s *settings) { s.session.Policy.Level = placement.LevelSession }

// beginOnServer is for tests of reads.optimistic: false, with which every BEGIN acquires a connection.
func beginOnServer(s *settings) { s.session.Policy.Optimistic = false }

// withoutWALStream is for tests of what the proxy does when it cannot see the leader's commits and DDL.
func withoutWALStream(s *settings) { s.session.WALStream = false }

// holdLeaderConn makes an open transaction hold a connection to the leader, as its first write does.
const holdLeaderConn = "select pg_current_xact_id()"

// countStandbys counts the servers that stream from a node, without the proxy's own stream.
const countStandbys = "select count(*) from pg_stat_replication where application_name <> 'lsnproxy-stream'"

type settings struct {
	session session.Options
	pool    pool.Options
	watch   lagwatch.Options
	loops   int
	links   bool // the proxy reaches the servers over links that the test can break
	// With a pool of one connection, sessions get no home connection unless this is set. The pool would replace a
	// home connection rather than share it, and a test of what one client leaves to the next could not fail.
	homeConns bool
	tunnel    bool // cleartext clients reach the proxy through a TLS tunnel

	addresses []string // server addresses, if there is no pgcluster.Cluster
}

// defaultSettings returns the settings of a configuration file that names only the nodes.
func defaultSettings(log *slog.Logger) settings {
	c := config.Defaults()
	return settings{
		session: session.Options{
			Monitor:      backend.Login{User: c.Monitor.User, Database: c.Monitor.Database},
			LoginTimeout: c.LoginTimeout, LeaderWait: c.LeaderWait, Timeouts: c.Timeouts(),
			Policy: c.Reads.Policy(), Return: c.Reads.ReturnAfter, Silence: c.Reads.Silence, WALStream: c.Monitor.WALStream,
			Statements: c.MaxPreparedStatements, Replications: c.Replication.MaxConnections, Log: log,
		},
		pool: pool.Options{Limits: c.PoolLimits("", ""), Connect: c.Pool.Connect, Log: log},
		watch: lagwatch.Options{
			User: c.Monitor.User, Database: c.Monitor.Database, Interval: c.Monitor.Interval, Timeout: c.Monitor.Timeout,
			MaxLag: c.Reads.MaxLag, MaxLagBytes: uint64(c.Reads.MaxLagBytes), SlowStart: c.Reads.SlowStart, Log: log,
		},
		loops: 1,
	}
}

// startProxy starts a proxy in front of the cluster's nodes, and stops it when the test ends. It has
// the shipped defaults, except for monitor.timeout. change, if not nil, adjusts the settings.
func startProxy(t testing.TB, c *pgcluster.Cluster, change func(*settings)) *proxy {
	t.Helper()
	pgtest.Deadline(t)
	log := slog.New(slog.NewTextHandler(testWriter{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	o := defaultSettings(log)
	if change != nil {
		change(&o)
	}
	// Without links, only a busy machine can delay a health check. Its timeout would take the followers
	// out of use in the middle of the test.
	if !o.links {
		o.watch.Timeout = time.Minute
	}
	p := &proxy{options: o.session}
	addresses := o.addresses
	for _, n := range nodesOf(c) {
		if !o.links {
			addresses = append(addresses, n.Addr())
			continue
		}
		link, err := pgcluster.NewLink(n.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(link.Close)
		p.links = append(p.links, link)
		addresses = append(addresses, link.Addr())
	}
	p.board = topology.NewBoard(addresses)
	engine, err := reactor.New(reactor.Options{Loops: o.loops, BufferSize: session.BufferSize, Stall: time.Second, Log: o.session.Log})
	if err != nil {
		t.Fatal(err)
	}
	p.engine = engine
	p.watch = lagwatch.New(p.board, engine, o.watch)
	p.watch.Start()
	p.pool = pool.New(o.pool)
	p.server = session.NewServer(o.session, engine, p.pool, p.board, p.watch)
	if o.pool.Size == 1 && !o.homeConns {
		p.server.DisableHomeConns()
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p.addr = ln.Addr().String()
	if err := p.server.Serve(ln); err != nil {
		t.Fatal(err)
	}
	if o.tunnel {
		p.addr = startTLSTunnel(t, p.addr)
	}
	runningProxies.Store(p.addr, p)
	t.Cleanup(func() {
		runningProxies.CompareAndDelete(p.addr, p)
		p.server.Close(5 * time.Second)
		p.pool.Close()
		p.watch.Close()
		engine.Close()
		var recovered uint64
		for _, l := range engine.Stat().Loops {
			recovered += l.Panics
		}
		if recovered != p.expectedPanics {
			t.Errorf("%d recovered panics, want %d: see the log", recovered, p.expectedPanics)
		}
	})
	return p
}

func nodesOf(c *pgcluster.Cluster) []*pgcluster.Node {
	if c == nil {
		return nil
	}
	return c.Nodes()
}

// awaitFollowers waits until n followers are usable.
func (p *proxy) awaitFollowers(t testing.TB, n int) {
	t.Helper()
	eventually(t, fmt.Sprintf("%d usable followers", n), func() bool {
		v := p.board.View()
		usable := 0
		for i := range v.Nodes {
			if v.Nodes[i].State == topology.Usable && v.Nodes[i].Role == topology.RoleFollower {
				usable++
			}
		}
		return usable == n && v.Leader != topology.NoLeader
	})
}

// awaitCatalog waits until the proxy has loaded the database's catalog.
func (p *proxy) awaitCatalog(t testing.TB) {
	t.Helper()
	conn := p.connect(t, "")
	defer func() { _ = conn.Close(t.Context()) }()
	if p.options.PolicyOf != nil && p.options.PolicyOf("postgres", "postgres").Mode == session.ModeSession {
		// In this mode, a read that comes before the catalog would pin the session to the leader.
		eventually(t, "the catalog", func() bool { return !p.server.IsLoadingRelationMap("postgres") && p.server.HasCatalog("postgres") })
	}
	awaitFollower(t, conn, "select from pg_catalog.pg_class limit 1")
}

// awaitRelationMap waits until no relation map is due for a database that a client has logged in to. The
// first map discards the catalog, so a read on a follower before it does not show that the next runs there.
func (p *proxy) awaitRelationMap(t testing.TB, database string) {
	t.Helper()
	eventually(t, "the relation map", func() bool { return !p.server.IsLoadingRelationMap(database) })
}

// countWaiting returns the number of requests that wait for a connection.
func (p *proxy) countWaiting() (n int) {
	for _, s := range p.pool.Stat() {
		n += s.Waiting
	}
	return n
}

// awaitIdleSessions waits until no session is active. A session still is after its response, while the
// proxy queries its state and releases its connection.
func (p *proxy) awaitIdleSessions(t testing.TB) {
	t.Helper()
	eventually(t, "idle sessions", func() bool {
		return !slices.ContainsFunc(p.server.List(), func(c session.Client) bool { return c.State == "active" })
	})
}

// runningProxies holds the proxies by the address that their clients connect to.
var runningProxies groups.Map

// awaitFollower repeats a read until a follower serves it, and the proxy is not about to load its
// catalog again.
func awaitFollower(t testing.TB, conn *pgx.Conn, read string) {
	t.Helper()
	p, known := runningProxies.Load(conn.PgConn().Conn().RemoteAddr().String())
	if known {
		p.(*proxy).awaitRelationMap(t, conn.Config().Database)
	}
	eventually(t, "on a follower: "+read, func() bool {
		mustExec(t, conn, read)
		return servedByFollower(t, conn)
	})
}

// servedByFollower reports whether a follower served the previous statement.
func servedByFollower(t testing.TB, conn *pgx.Conn) bool {
	t.Helper()
	return strings.Contains(queryString(t, conn, "SHOW lsnproxy.node"), " follower:")
}

// eventually polls ok until it returns true, and fails the test after a minute.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	eventuallyWithin(t, time.Minute, what, ok)
}

func eventuallyWithin(t testing.TB, within time.Duration, what string, ok func() bool) {
	t.Helper()
	for begun := time.Now(); !ok(); pgtest.Pause(begun) {
		if time.Since(begun) > within {
			t.Fatalf("not in time: %s", what)
		}
	}
}

func (p *proxy) url(extra string) string {
	return fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable&%s", p.addr, extra)
}

// connect opens a pgx connection through the proxy.
func (p *proxy) connect(t testing.TB, extra string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), p.url(extra))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// rawClient is a client that sends exactly the protocol messages that the test gives it.
type rawClient struct {
	t testing.TB
	*pgproto3.Frontend
	conn net.Conn
	sent chan struct{} // closed when the last turn has been written
}

// dialRaw logs in to the proxy with a raw client.
func (p *proxy) dialRaw(t testing.TB, params map[string]string) *rawClient {
	t.Helper()
	return dialRaw(t, p.addr, params)
}

func dialTCP(t testing.TB, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func dialRaw(t testing.TB, addr string, params map[string]string) *rawClient {
	t.Helper()
	r, _ := dialRawWithResponse(t, addr, params)
	return r
}

// dialRawWithResponse is like dialRaw, and also returns the messages up to the first ReadyForQuery.
func dialRawWithResponse(t testing.TB, addr string, params map[string]string) (*rawClient, []string) {
	t.Helper()
	conn := dialTCP(t, addr)
	r := &rawClient{t: t, Frontend: pgproto3.NewFrontend(conn, conn), conn: conn}
	all := map[string]string{"user": "postgres", "database": "postgres"}
	maps.Copy(all, params)
	r.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: all})
	r.flush()
	return r, r.untilReady()
}

func (r *rawClient) flush() {
	r.t.Helper()
	if err := r.Flush(); err != nil {
		r.t.Fatal(err)
	}
}

// untilReady returns the messages up to ReadyForQuery, one line per message.
func (r *rawClient) untilReady() []string {
	r.t.Helper()
	return r.until("ReadyForQuery")
}

// until returns the messages up to the first whose line begins with kind.
func (r *rawClient) until(kind string) []string {
	r.t.Helper()
	_ = r.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	var lines []string
	for {
		msg, err := r.Receive()
		if err != nil {
			r.t.Fatalf("after %q: %v", lines, err)
		}
		line := formatMessage(msg)
		if line == "ParameterStatus lsnproxy.token" {
			continue // tokens have their own tests
		}
		lines = append(lines, line)
		if len(line) >= len(kind) && line[:len(kind)] == kind {
			return lines
		}
	}
}

// formatMessage formats a message as one line.
func formatMessage(msg pgproto3.BackendMessage) string {
	switch m := msg.(type) {
	case *pgproto3.ReadyForQuery:
		return "ReadyForQuery " + string(m.TxStatus)
	case *pgproto3.CommandComplete:
		return "CommandComplete " + string(m.CommandTag)
	case *pgproto3.ErrorResponse:
		if m.Routine == "RevalidateCachedQuery" { // drivers depend on this routine name
			return "ErrorResponse " + m.Code + " " + m.Message + " in " + m.Routine
		}
		return "ErrorResponse " + m.Code + " " + m.Message
	case *pgproto3.ParameterStatus:
		if m.Name == "lsnproxy.token" {
			return "ParameterStatus " + m.Name
		}
		return "ParameterStatus " + m.Name + " " + m.Value
	case *pgproto3.DataRow:
		line := "DataRow"
		for _, v := range m.Values {
			if len(v) > 200 {
				line += fmt.Sprintf(" (%d bytes)", len(v))
			} else {
				line += " " + string(v)
			}
		}
		return line
	case *pgproto3.FunctionCallResponse:
		return fmt.Sprintf("FunctionCallResponse %q", m.Result)
	case *pgproto3.NoticeResponse:
		return "NoticeResponse " + m.Message
	case *pgproto3.NotificationResponse:
		return "NotificationResponse " + m.Channel + " " + m.Payload
	}
	return fmt.Sprintf("%T", msg)[len("*pgproto3."):]
}

// testWriter writes to the test's log, and drops output after the test has ended.
type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	if w.t.Context().Err() == nil {
		w.t.Log(string(p[:len(p)-1]))
	}
	return len(p), nil
}

var _ io.Writer = testWriter{}

// sharedClusters is a pool of clusters, each with a leader and two followers, that tests use in turn.
// Tests that measure the process or depend on timing do not call t.Parallel.
var sharedClusters struct {
	groups.Mutex
	all, free []*pgcluster.Cluster
	to        map[string]*pgcluster.Cluster // keyed by the name of the test that uses the cluster
}

// sharedCluster returns a cluster that the test has to itself until it ends. The test must not stop or
// reconfigure the nodes, because later tests reuse them.
func sharedCluster(t testing.TB) *pgcluster.Cluster {
	t.Helper()
	test, _, part := strings.Cut(t.Name(), "/")
	sharedClusters.Lock()
	defer sharedClusters.Unlock()
	if c := sharedClusters.to[test]; c != nil {
		return c
	}
	if part {
		t.Fatal("the test has to call lent before its parts do: they would get one each")
	}
	pgtest.Deadline(t)
	if len(sharedClusters.free) == 0 {
		if err := startSharedCluster(); err != nil {
			t.Fatal(err)
		}
	}
	last := len(sharedClusters.free) - 1
	c := sharedClusters.free[last]
	sharedClusters.free, sharedClusters.to[test] = sharedClusters.free[:last], c
	t.Cleanup(func() {
		sharedClusters.Lock()
		defer sharedClusters.Unlock()
		sharedClusters.free = append(sharedClusters.free, c)
		delete(sharedClusters.to, test)
	})
	return c
}

// startSharedCluster starts a cluster and adds it to the pool of shared clusters.
func startSharedCluster() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := pgcluster.Start(ctx, pgtest.Quick(pgcluster.Options{Followers: 2}))
	if err != nil {
		return err
	}
	sharedClusters.all, sharedClusters.free = append(sharedClusters.all, c), append(sharedClusters.free, c)
	return c.WaitStreaming(ctx)
}

func TestMain(m *testing.M) {
	sharedClusters.to = make(map[string]*pgcluster.Cluster)
	if err := startSharedCluster(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	code := pgtest.FailOnPanics(m).Run()
	for _, c := range sharedClusters.all {
		if err := c.Stop(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}
