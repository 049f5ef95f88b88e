package lagwatch

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(pgtest.FailOnPanics(m)) }

// Short names for the shared test helpers of pgtest.
var must, soon = pgtest.Must, pgtest.Soon

// logBuffer collects log output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// expectLogLines checks that exactly n log lines contain all of words. It polls, because the
// watcher logs a change after waking the waiters.
func (w *testWatcher) expectLogLines(n int, words ...string) {
	w.t.Helper()
	for end := time.Now().Add(20 * time.Second); w.log.countLines(words...) < n && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	if got := w.log.countLines(words...); got != n {
		w.t.Errorf("%d log lines with %q, want %d", got, words, n)
	}
}

// expectNudges checks that exactly n nudges succeeded and none failed. It polls, because a nudge's
// effect can be visible before it is counted.
func (w *testWatcher) expectNudges(n uint64) {
	w.t.Helper()
	for end := time.Now().Add(20 * time.Second); w.Stat().Nudges < n && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	if s := w.Stat(); s.Nudges != n || s.NudgeFailures != 0 {
		w.t.Errorf("nudged %d times, failed %d times, want %d", s.Nudges, s.NudgeFailures, n)
	}
}

// countLines returns the number of log lines that contain all of words.
func (l *logBuffer) countLines(words ...string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for line := range strings.Lines(l.text.String()) {
		all := true
		for _, w := range words {
			all = all && strings.Contains(line, w)
		}
		if all {
			n++
		}
	}
	return n
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// startEngine starts a reactor engine for a Watcher. Test cleanup closes it after the Watcher.
func startEngine(t testing.TB) *reactor.Engine {
	t.Helper()
	e, err := reactor.New(reactor.Options{Stall: time.Minute, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(e.Close)
	return e
}

// testWatcher is a running Watcher with its board and log output.
type testWatcher struct {
	*Watcher
	t     testing.TB
	board *topology.Board
	log   *logBuffer
}

// startWatcher starts a Watcher for nodes, whose IDs follow their order. Test cleanup closes it.
func startWatcher(t testing.TB, o Options, nodes ...*pgcluster.Node) *testWatcher {
	t.Helper()
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.Addr())
	}
	return startWatcherAt(t, o, addresses...)
}

func startWatcherAt(t testing.TB, o Options, addresses ...string) *testWatcher {
	t.Helper()
	log := &logBuffer{}
	if o.User == "" {
		o.User = "postgres"
	}
	o.Database = "postgres"
	o.Log = slog.New(slog.NewTextHandler(log, nil))
	board := topology.NewBoard(addresses)
	w := New(board, startEngine(t), o)
	w.Start()
	t.Cleanup(func() {
		w.Close()
		if t.Failed() {
			t.Logf("the watcher said:\n%s", log)
		}
	})
	return &testWatcher{Watcher: w, t: t, board: board, log: log}
}

// awaitView waits for a View that satisfies ready, and fails the test after a minute. need selects
// the nodes to sample more often.
func (w *testWatcher) awaitView(what string, need Need, ready func(*topology.View) bool) *topology.View {
	w.t.Helper()
	v, ok := w.awaitViewFor(time.Minute, need, ready)
	if !ok {
		w.t.Fatalf("after a minute still not: %s\n%s %+v", what, summarizeView(v), v)
	}
	return v
}

// awaitViewFor waits up to d for a View that satisfies ready, and reports whether one was
// published.
func (w *testWatcher) awaitViewFor(d time.Duration, need Need, ready func(*topology.View) bool) (*topology.View, bool) {
	var seen *topology.View
	woken := make(chan struct{})
	wait := w.Await(need, func(v *topology.View) bool {
		if !ready(v) {
			return false
		}
		seen = v
		return true
	}, func() { close(woken) })
	defer wait.Cancel()
	select {
	case <-woken:
		return seen, true
	case <-time.After(d):
		return w.board.View(), false
	}
}

// awaitStates waits until the View's leader and node states match want, in the format of
// summarizeView.
func (w *testWatcher) awaitStates(want string) *topology.View {
	w.t.Helper()
	return w.awaitView(want, Need{Node: -1}, func(v *topology.View) bool { return summarizeView(v) == want })
}

// awaitEstablishedConnection waits until node 0's monitor connection is older than Interval. Only such a one is reopened immediately.
func (w *testWatcher) awaitEstablishedConnection() {
	w.t.Helper()
	w.awaitView("the monitor connection is established", Need{Node: -1}, func(v *topology.View) bool {
		return v.Nodes[0].Sampled.Since(v.Nodes[0].Watched) > w.currentOptions().Interval
	})
}

// currentToken returns a position that covers every commit acknowledged before the call.
func (w *testWatcher) currentToken() lsn.Position {
	w.t.Helper()
	now := topology.Now()
	v := w.awaitView("a sample of the leader", Need{Leader: true, Node: -1}, func(v *topology.View) bool {
		return v.Leader != topology.NoLeader && v.Nodes[v.Leader].Sampled >= now
	})
	return v.Nodes[v.Leader].Position
}

// replayCondition returns the arguments for Await that wait until a new sample shows that node id
// has replayed need.
func replayCondition(id int, need lsn.Position) (Need, func(*topology.View) bool) {
	now := topology.Now()
	return Need{Node: id, Position: need}, func(v *topology.View) bool {
		return v.Nodes[id].State == topology.Usable && v.Proves(&v.Nodes[id], now, need)
	}
}

// dialNode opens a superuser connection to a node. Test cleanup closes it.
func dialNode(t testing.TB, n *pgcluster.Node) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(soon(t), n.URL("postgres"))
	must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = conn.Close(ctx)
	})
	return conn
}

// suspendBackgroundWAL keeps a leader from writing background WAL until resume is called or the
// test ends.
func suspendBackgroundWAL(t testing.TB, n *pgcluster.Node) (resume func()) {
	t.Helper()
	resume, err := n.Hush(soon(t))
	must(t, err)
	resume = sync.OnceFunc(resume)
	t.Cleanup(resume)
	return resume
}

func exec(t testing.TB, conn *pgx.Conn, sql string, args ...any) {
	t.Helper()
	_, err := conn.Exec(soon(t), sql, args...)
	must(t, err)
}

func queryValue[T any](t testing.TB, conn *pgx.Conn, sql string, args ...any) T {
	t.Helper()
	var v T
	must(t, conn.QueryRow(soon(t), sql, args...).Scan(&v))
	return v
}

// queryLSN calls the named SQL function on conn and returns its result as an LSN.
func queryLSN(t testing.TB, conn *pgx.Conn, function string) lsn.LSN {
	t.Helper()
	l, err := lsn.Parse(queryValue[string](t, conn, "SELECT "+function+"()::text"))
	must(t, err)
	return l
}
