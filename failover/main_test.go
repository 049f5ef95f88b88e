package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(pgtest.FailOnPanics(m))
}

// Short names for the shared test helpers.
var must, soon, eventually = pgtest.Must, pgtest.Soon, pgtest.Eventually

// fastOptions returns Options with short timeouts.
func fastOptions() Options {
	return Options{
		Settings: Settings{Mode: Promote, Timeout: time.Second, MaxLost: 1 << 20, Drain: 5 * time.Second},
		User:     "postgres", Database: "postgres", HookTimeout: 20 * time.Second,
	}
}

// testCluster is a PostgreSQL cluster managed by the Runner of a single proxy, which acknowledges
// every decree immediately.
type testCluster struct {
	*Runner
	t       *testing.T
	cluster *pgcluster.Cluster
	nodes   []*pgcluster.Node
	aliases []string // additional addresses of some nodes
	decider *testDecider
	options Options
}

// testDecider wraps an election.Node and acknowledges each decree, as the session layer would. Its
// callbacks let a test observe or fail a Decide call.
type testDecider struct {
	*election.Node
	mu     sync.Mutex
	before func(to election.Decree) error // called before each Decide
	after  func(to election.Decree)
	others []election.Report // simulated reports of other proxies
}

func (s *testDecider) Decide(ctx context.Context, from, to election.Decree) error {
	s.mu.Lock()
	before, after := s.before, s.after
	s.mu.Unlock()
	if before != nil {
		if err := before(to); err != nil {
			return err
		}
	}
	err := s.Node.Decide(ctx, from, to)
	if err == nil {
		s.Acknowledge(to.Epoch)
		if after != nil {
			after(to)
		}
	}
	return err
}

func (s *testDecider) State() *election.State {
	state := *s.Node.State()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.others {
		state.Voters = append(slices.Clone(state.Voters), election.Voter{ID: o.Member, Present: true})
	}
	return &state
}

func (s *testDecider) Reports() []election.Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append(s.Node.Reports(), s.others...)
}

// addReport simulates a report from another voting proxy.
func (s *testDecider) addReport(member string, r Sight) {
	body, err := json.Marshal(r)
	if err != nil {
		panic(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.others = slices.DeleteFunc(s.others, func(o election.Report) bool { return o.Member == member })
	s.others = append(s.others, election.Report{Member: member, Votes: true, At: time.Now(), Body: body})
}

// startCluster starts a cluster and a Runner, and waits until the Runner has seen every node.
func startCluster(t *testing.T, o Options, cluster pgcluster.Options) *testCluster {
	t.Helper()
	w := &testCluster{t: t, cluster: pgtest.Start(t, cluster)}
	w.nodes = w.cluster.Nodes()
	w.options = o
	w.startProxy()
	w.awaitLeader(0, 1)
	eventually(t, "every node is known, and the leader's standbys", func() bool {
		for _, n := range w.Status().Nodes {
			if n.Seen == 0 || n.Follower && !n.Streaming {
				return false
			}
		}
		return w.Status().Phase == Steady
	})
	return w
}

// startProxy starts an election node and a Runner.
func (w *testCluster) startProxy() {
	w.t.Helper()
	node, err := election.Start(election.Options{ID: "only", Heartbeat: 10 * time.Millisecond, Election: 50 * time.Millisecond, Lease: 300 * time.Millisecond})
	must(w.t, err)
	w.t.Cleanup(func() { node.Stop(context.Background()) })
	w.decider = &testDecider{Node: node}
	w.startRunner()
}

// startRunner starts a new Runner, which knows only the current decree.
func (w *testCluster) startRunner() {
	o := w.options
	o.Nodes = slices.Clone(w.aliases)
	for _, n := range w.nodes {
		o.Nodes = append(o.Nodes, n.Addr())
	}
	o.Log = slog.New(slog.NewTextHandler(testLog{w.t}, nil))
	r := New(w.decider, o)
	w.Runner = r
	r.Start()
	w.t.Cleanup(r.Close)
}

// testLog is an io.Writer that writes to the test's log.
type testLog struct{ t *testing.T }

func (l testLog) Write(p []byte) (int, error) {
	if l.t.Context().Err() == nil {
		l.t.Log(strings.TrimSpace(string(p)))
	}
	return len(p), nil
}

// awaitLeader waits until node i is the decreed leader on the given timeline and no change is in
// progress.
func (w *testCluster) awaitLeader(i int, timeline uint32) {
	w.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		d := w.decider.Node.State().Decree
		if d.Leader == w.nodes[i].Addr() && d.Timeline == timeline && len(d.Plan) == 0 {
			return
		}
		if time.Now().After(end) {
			w.t.Fatalf("want %s to lead timeline %d; the decree is %+v, plan %s; status %+v", w.nodes[i].Name(), timeline, d, d.Plan, *w.Status())
		}
	}
}

// awaitAnyLeader waits until some node is the decreed leader on the given timeline, and returns its
// index.
func (w *testCluster) awaitAnyLeader(timeline uint32) (i int) {
	w.t.Helper()
	eventually(w.t, fmt.Sprintf("a node leads timeline %d", timeline), func() bool {
		d := w.decider.Node.State().Decree
		i = slices.IndexFunc(w.nodes, func(n *pgcluster.Node) bool { return n.Addr() == d.Leader })
		return i >= 0 && d.Timeline == timeline && len(d.Plan) == 0
	})
	return i
}

// awaitBlocked waits until the plan is blocked for a reason that contains text.
func (w *testCluster) awaitBlocked(text string) {
	w.t.Helper()
	eventually(w.t, "blocked: "+text, func() bool {
		s := w.Status()
		return s.Blocked && strings.Contains(s.Why, text)
	})
}

// exec runs statements directly on node i.
func (w *testCluster) exec(i int, sql ...string) {
	w.t.Helper()
	conn, err := pgx.Connect(soon(w.t), w.nodes[i].URL("postgres"))
	must(w.t, err)
	defer conn.Close(context.Background())
	for _, s := range sql {
		if _, err := conn.Exec(soon(w.t), s, pgx.QueryExecModeSimpleProtocol); err != nil {
			w.t.Fatalf("%s: %v", s, err)
		}
	}
}

// skipBefore skips the test on a PostgreSQL version that lacks the named feature.
func (w *testCluster) skipBefore(major, feature string) {
	w.t.Helper()
	if w.mustQuery(len(w.nodes)-1, "SELECT current_setting('server_version_num')") < major { // the first node is often the one that was killed
		w.t.Skipf("%s came with PostgreSQL %s", feature, major)
	}
}

// mustQuery returns the value of an SQL expression on node i as text.
func (w *testCluster) mustQuery(i int, sql string) string {
	w.t.Helper()
	value, err := w.query(i, sql)
	if err != nil {
		w.t.Fatalf("%s: %v", sql, err)
	}
	return value
}

func (w *testCluster) query(i int, sql string) (string, error) {
	conn, err := pgx.Connect(soon(w.t), w.nodes[i].URL("postgres"))
	if err != nil {
		return "", err
	}
	defer conn.Close(context.Background())
	value := "NULL"
	err = conn.QueryRow(soon(w.t), "SELECT COALESCE(("+sql+")::text, 'NULL')").Scan(&value)
	return value, err
}

// awaitValue waits until sql returns want on node i.
func (w *testCluster) awaitValue(i int, sql, want string) {
	w.t.Helper()
	got := ""
	for begun := time.Now(); time.Since(begun) < time.Minute; pgtest.Pause(begun) {
		value, err := w.query(i, sql)
		if got = value; err != nil {
			got = err.Error() // a table may not be replicated yet
		} else if got == want {
			return
		}
	}
	w.t.Fatalf("%s on %s is %s, want %s; status %+v", sql, w.nodes[i].Name(), got, want, *w.Status())
}

// insertRows inserts n rows into the table "kept" on node i.
func (w *testCluster) insertRows(i, n int) {
	w.t.Helper()
	w.exec(i, fmt.Sprintf("CREATE TABLE IF NOT EXISTS kept (k int); INSERT INTO kept SELECT generate_series(1, %d)", n))
}

// breakStreaming stops follower i from streaming by giving it a role that does not exist. The
// address stays correct, so that the Runner does not repoint it.
func (w *testCluster) breakStreaming(i int) {
	w.t.Helper()
	must(w.t, w.nodes[i].Set(soon(w.t), "primary_conninfo", "host="+strings.Replace(w.nodes[0].ServerAddr(), ":", " port=", 1)+" user=nobody"))
	w.awaitValue(i, "SELECT count(*) FROM pg_stat_wal_receiver", "0")
}

// restoreStreaming undoes breakStreaming by creating the missing role on the leader.
func (w *testCluster) restoreStreaming(leader int) {
	w.t.Helper()
	w.exec(leader, "SET synchronous_commit = local", "CREATE ROLE nobody LOGIN REPLICATION")
}

// keepFirstFollowerAhead makes node 1 the follower that is promoted if node 0 is lost next. Otherwise
// node 2 could be the only one to receive the last record, since the Runner and the server itself
// write at any time. It suspends node 2's WAL sender until node 0 is killed or thawed.
func (w *testCluster) keepFirstFollowerAhead() {
	w.t.Helper()
	w.suspendSender(2)
	w.awaitReceived(1)
}

// suspendSender suspends the WAL sender of follower i on node 0.
func (w *testCluster) suspendSender(i int) {
	w.t.Helper()
	pid, err := strconv.Atoi(w.mustQuery(0, "SELECT pid FROM pg_stat_replication WHERE application_name = '"+w.nodes[i].Name()+"'"))
	must(w.t, err)
	must(w.t, syscall.Kill(pid, syscall.SIGSTOP))
}

// awaitReceived waits until follower i has received all WAL that node 0 has flushed.
func (w *testCluster) awaitReceived(i int) {
	w.t.Helper()
	w.awaitValue(i, "SELECT pg_last_wal_receive_lsn() >= '"+w.mustQuery(0, "SELECT pg_current_wal_flush_lsn()")+"'", "true")
}
