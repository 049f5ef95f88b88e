package pool

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// server is a leader without followers, shared by all tests that do not stop it.
var server *pgcluster.Node

func TestMain(m *testing.M) { os.Exit(pgtest.Lone(m, &server, func() error { return goleak.Find() })) }

// Short names for the shared test helpers of pgtest.
var must, soon, eventually = pgtest.Must, pgtest.Soon, pgtest.Eventually

// awaitTask waits for a task to end, and fails the test after 90 seconds.
func awaitTask(t testing.TB, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(90 * time.Second):
		t.Fatal("a task has not ended after 90 s")
	}
}

// testPool is a pool together with the event loops on which its sessions run.
type testPool struct {
	*Pool
	t     testing.TB
	loops []*reactor.Loop
}

// startPool starts a pool and an engine with the given number of event loops. Test cleanup closes
// both.
func startPool(t testing.TB, loops int, o Options) *testPool {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	e, err := reactor.New(reactor.Options{Loops: loops, Stall: time.Minute, Log: log})
	must(t, err)
	t.Cleanup(e.Close)
	if o.Wait == 0 {
		o.Wait = 15 * time.Second
	}
	if o.Connect == 0 {
		o.Connect = 10 * time.Second
	}
	if o.Log == nil {
		o.Log = log
	}
	p := New(o)
	t.Cleanup(p.Close)
	return &testPool{Pool: p, t: t, loops: e.Loops()}
}

// defaultGroup returns the superuser's group on the shared server.
func (r *testPool) defaultGroup() *Group { return r.groupAt(server.Addr()) }

func (r *testPool) groupAt(address string) *Group {
	return r.Group(Key{Database: "postgres", User: "postgres"}, address)
}

// runnerFunc adapts a function to reactor.Runner.
type runnerFunc func(*reactor.Task)

func (f runnerFunc) Run(t *reactor.Task) { f(t) }

// startTask starts f as a task on event loop i (modulo the number of loops), and returns a channel
// that is closed when f ends.
func (r *testPool) startTask(i int, f func(*reactor.Task)) <-chan struct{} {
	r.t.Helper()
	done := make(chan struct{})
	l := r.loops[i%len(r.loops)]
	posted := l.Post(func() {
		l.Start(runnerFunc(func(t *reactor.Task) {
			defer close(done)
			f(t)
		}))
	})
	if !posted {
		r.t.Fatal("the loop has ended")
	}
	return done
}

// runTask runs f as a task on event loop i and waits for it to end.
func (r *testPool) runTask(i int, f func(*reactor.Task)) {
	r.t.Helper()
	awaitTask(r.t, r.startTask(i, f))
}

// awaitWaiters waits until exactly n sessions are in the group's queue.
func (r *testPool) awaitWaiters(g *Group, n int) {
	r.t.Helper()
	eventually(r.t, fmt.Sprintf("%d sessions in line", n), func() bool { return g.stat().Waiting == n })
}

// lastApplication is the counter for newApplicationName.
var lastApplication atomic.Int64

// newApplicationName returns a unique application_name, which identifies a test's connections on
// the server.
func newApplicationName() string { return "pool" + strconv.FormatInt(lastApplication.Add(1), 10) }

// newRequest returns a Request for a superuser connection with the given application_name.
func newRequest(application string) *Request {
	return &Request{
		Login: backend.Login{
			User: "postgres", Database: "postgres",
			Params: []wire.Param{{Name: "application_name", Value: application}},
		},
		Fingerprint: application,
	}
}

// mustAcquire acquires a connection. On error it marks the test as failed and returns nil.
func mustAcquire(t testing.TB, task *reactor.Task, g *Group, r *Request) *backend.Conn {
	c, err := g.Acquire(task, r)
	if err != nil {
		t.Errorf("Acquire: %v", err)
		return nil
	}
	return c
}

// queryValue runs a query on c and returns the first value of the result. It must be called in a
// task.
func queryValue(c *backend.Conn, query string) (string, error) {
	if _, err := c.Net.Write(wire.AppendQuery(nil, query)); err != nil {
		return "", err
	}
	value := ""
	var refused error
	for {
		msg, err := readMessage(c.Net)
		if err != nil {
			return "", errors.Join(refused, err)
		}
		switch msg[0] {
		case wire.DataRow:
			if b := wire.Body(msg)[2:]; value == "" && int32(binary.BigEndian.Uint32(b)) >= 0 {
				value = string(b[4 : 4+binary.BigEndian.Uint32(b)])
			}
		case wire.ErrorResponse:
			refused = errors.New(string(wire.Field(msg, 'M')))
		case wire.ReadyForQuery:
			return value, refused
		}
	}
}

// readMessage reads one whole message.
func readMessage(r io.Reader) ([]byte, error) {
	msg := make([]byte, wire.HeaderLen)
	if _, err := io.ReadFull(r, msg); err != nil {
		return nil, err
	}
	_, size, _, err := wire.Header(msg)
	if err != nil {
		return nil, err
	}
	msg = append(msg, make([]byte, size-len(msg))...)
	_, err = io.ReadFull(r, msg[wire.HeaderLen:])
	return msg, err
}

// backendPID queries the process ID of c's backend, which identifies the connection.
func backendPID(t testing.TB, c *backend.Conn) string {
	v, err := queryValue(c, "SELECT pg_backend_pid()")
	if err != nil {
		t.Errorf("ask for the process: %v", err)
	}
	return v
}

// queryDirect runs SQL on the shared server, bypassing the pool, and returns the first value.
func queryDirect(t testing.TB, text string) string {
	t.Helper()
	rows, err := backend.Ask(soon(t), server.Addr(), backend.Login{User: "postgres", Database: "postgres"}, text)
	must(t, err)
	if len(rows) == 0 {
		return ""
	}
	return rows[0][0]
}

// countBackends returns the number of backends whose application_name is application, or begins
// with application and a dot.
func countBackends(t testing.TB, application string) int {
	t.Helper()
	n, err := strconv.Atoi(queryDirect(t, fmt.Sprintf(
		"SELECT count(*) FROM pg_stat_activity WHERE application_name = '%[1]s' OR application_name LIKE '%[1]s.%%'", application)))
	must(t, err)
	return n
}

// checkInvariants returns an error if the group's counters, idle list and queue are inconsistent.
// It may be called at any time.
func (g *Group) checkInvariants() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	var wrong []string
	require := func(ok bool, what string, args ...any) {
		if !ok {
			wrong = append(wrong, fmt.Sprintf(what, args...))
		}
	}
	under := 0
	for f, n := range g.mu.pending {
		require(n > 0, "%d connections on their way for %s", n, f)
		under += n
	}
	most := g.maxConns() + 1 // allows for the spare connection
	require(g.mu.openConn <= most, "%d connections, at most %d may be", g.mu.openConn, most)
	require(len(g.mu.idle)+under <= g.mu.openConn, "%d idle and %d on their way of %d", len(g.mu.idle), under, g.mu.openConn)
	there := int(g.mu.stat.Opened) - int(g.mu.stat.Destroyed)
	require(there <= g.mu.openConn && g.mu.openConn <= there+under, "%d connections, but %d opened and not destroyed, %d on their way",
		g.mu.openConn, there, under)
	for _, x := range g.mu.idle {
		require(!x.Lent && x.Net != nil && x.Net.Loop() != nil, "an idle connection is acquired or has no event loop")
	}
	if g.mu.closed {
		require(len(g.mu.idle) == 0 && g.mu.queue.length == 0, "%d idle and %d in line after the end", len(g.mu.idle), g.mu.queue.length)
	}
	// No starvation: a waiter may lack a pending connection only if no slot or idle connection is
	// available.
	left := make(map[string]int)
	maps.Copy(left, g.mu.pending)
	before := time.Time{}
	for w := g.mu.queue.first; w != nil; w = w.next {
		require(w.conn == nil && w.err == nil, "a queued waiter already has a result")
		require(!w.since.Before(before.Add(-time.Second)), "the line is out of order")
		before = w.since
		f := w.request.Fingerprint
		if left[f]--; left[f] >= 0 {
			continue
		}
		require((g.mu.openConn >= g.limits().Size || g.hasSharedLimit() || g.isServerFullLocked()) && len(g.mu.idle) == 0,
			"no pending connection for a waiter that needs %s, with %d of %d connections, %d idle", f, g.mu.openConn, g.limits().Size, len(g.mu.idle))
	}
	if wrong != nil {
		return errors.New(strings.Join(wrong, "; "))
	}
	return nil
}

// awaitQuiescence waits until the queue is empty and all connections are idle, checks the
// invariants, and returns the group's statistics.
func (r *testPool) awaitQuiescence(g *Group) Stat {
	r.t.Helper()
	eventually(r.t, "no waiters, and all connections idle", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.mu.queue.length == 0 && len(g.mu.pending) == 0 && g.mu.openConn == len(g.mu.idle)
	})
	must(r.t, g.checkInvariants())
	return g.stat()
}
