package scripted_test

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/scripted"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestMain(m *testing.M) { os.Exit(pgtest.FailOnPanics(m).Run()) }

var (
	defaults = config.Defaults()
	readWait = defaults.Reads.Policy().Wait
)

// moment is enough for a few round trips, and shorter than any timer of the proxy.
const moment = 40 * scripted.Latency

// onVirtualClock runs a test in a synctest bubble.
func onVirtualClock(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	pgtest.Deadline(t)
	synctest.Test(t, func(t *testing.T) {
		// The bubble begins in the year 2000, and the proxy counts from the start of the process. A round
		// number gives its periodic jobs the same phase in every run.
		time.Sleep(time.Hour - time.Duration(topology.Now()))
		test(t)
	})
}

// withProxy runs a test on the virtual clock, with a proxy in front of a leader and two followers.
func withProxy(t *testing.T, change func(*settings), test func(t *testing.T, p *proxy)) {
	t.Helper()
	onVirtualClock(t, func(t *testing.T) { test(t, startProxy(t, scripted.Start(t, 2), change)) })
}

// sleep advances the clock, and waits until everything that is due has happened.
func sleep(d time.Duration) { synctest.Sleep(d) }

type settings struct {
	session session.Options
	pool    pool.Options
	watch   lagwatch.Options
}

// proxy is a complete proxy in front of a scripted cluster.
type proxy struct {
	t        *testing.T
	cluster  *scripted.Cluster
	leader   *scripted.Node
	addr     string
	settings settings
	server   *session.Server
	pool     *pool.Pool
	board    *topology.Board
	watch    *lagwatch.Watcher
	engine   *reactor.Engine
}

// startProxy starts a proxy with the shipped defaults, which change may adjust. It returns when the
// proxy has loaded the catalog, and reads run on followers.
func startProxy(t *testing.T, cluster *scripted.Cluster, change func(*settings)) *proxy {
	t.Helper()
	c, log := defaults, slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	s := settings{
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
	}
	if change != nil {
		change(&s)
	}
	var addresses []string
	for _, n := range cluster.Nodes {
		addresses = append(addresses, n.Addr())
	}
	dir, err := os.MkdirTemp("", "lsnproxy") // t.TempDir can be too long for a socket
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	p := &proxy{t: t, cluster: cluster, leader: cluster.Leader(), addr: filepath.Join(dir, "socket"), settings: s, board: topology.NewBoard(addresses)}
	p.engine, err = reactor.New(reactor.Options{BufferSize: session.BufferSize, Log: log})
	pgtest.Must(t, err)
	p.watch, p.pool = lagwatch.New(p.board, p.engine, s.watch), pool.New(s.pool)
	p.watch.Start()
	p.server = session.NewServer(s.session, p.engine, p.pool, p.board, p.watch)
	t.Cleanup(p.stop)
	ln, err := net.Listen("unix", p.addr)
	pgtest.Must(t, err)
	pgtest.Must(t, p.server.Serve(ln))
	if s.session.Mandate != nil {
		p.decree(1, p.leader)
	}

	sleep(time.Second)
	first := p.connect()
	sleep(time.Second)
	if first.run(read); first.node() == p.leader {
		t.Fatalf("the leader serves reads: %s", first.query("show lsnproxy.node").text)
	}
	first.close()
	sleep(moment)
	return p
}

// stop stops the proxy without a grace period.
func (p *proxy) stop() {
	p.server.Close(0)
	p.pool.Close()
	p.watch.Close()
	p.engine.Close()
}

// decree publishes the proxies' leader record. leader is nil during a failover.
func (p *proxy) decree(epoch uint64, leader *scripted.Node) {
	r := lagwatch.Ruling{Epoch: epoch, Timeline: 1}
	if leader != nil {
		r.Leader = leader.Addr()
	}
	p.watch.Rule(r)
}

// view returns what the proxy knows about a node.
func (p *proxy) view(n *scripted.Node) *topology.Node {
	return &p.board.View().Nodes[slices.Index(p.cluster.Nodes, n)]
}

// sumOverPools adds up one number of all pools.
func (p *proxy) sumOverPools(number func(pool.Stat) int) (sum int) {
	for _, s := range p.pool.Stat() {
		sum += number(s)
	}
	return sum
}

// expectDuration checks that something has taken at least least, and at most a moment more than
// least + late.
func expectDuration(t *testing.T, what string, took, least, late time.Duration) {
	t.Helper()
	if took < least || took > least+late+moment {
		t.Errorf("%s took %v, want %v to %v", what, took, least, least+late)
	}
}

// call is a function that runs in the background.
type call struct {
	t    *testing.T
	done chan struct{}
	err  error
	took time.Duration
}

func inBackground(t *testing.T, f func() error) *call {
	c, begun := &call{t: t, done: make(chan struct{})}, time.Now()
	go func() { // synctest.Test waits for it
		defer close(c.done)
		c.err = f()
		c.took = time.Since(begun)
	}()
	synctest.Wait()
	return c
}

// expect waits for the function, and checks its result and duration.
func (c *call) expect(want error, least, late time.Duration) {
	c.t.Helper()
	select {
	case <-c.done:
	case <-time.After(patience):
		c.t.Fatal("the call does not return")
	}
	if !errors.Is(c.err, want) {
		c.t.Errorf("got %v, want %v", c.err, want)
	}
	expectDuration(c.t, "the call", c.took, least, late)
}
