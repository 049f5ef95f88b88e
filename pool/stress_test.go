package pool

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// stressCounters counts the events that the sessions of a stress test observe, for comparison with
// the pool's statistics.
type stressCounters struct {
	lent, timedOut, interrupted, destroyed atomic.Uint64
	users                                  sync.Map // maps *backend.Conn to an *atomic.Int32 count of the sessions that hold it
}

// recordAcquire counts an acquisition, and fails the test if another session holds c.
func (y *stressCounters) recordAcquire(t *testing.T, c *backend.Conn) {
	y.lent.Add(1)
	n, _ := y.users.LoadOrStore(c, new(atomic.Int32))
	if n.(*atomic.Int32).Add(1) != 1 {
		t.Error("two sessions hold the same connection")
	}
}

func (y *stressCounters) recordRelease(c *backend.Conn) {
	n, _ := y.users.Load(c)
	n.(*atomic.Int32).Add(-1)
}

// TestStress runs random operations in sessions on several event loops with several sets of startup
// parameters. The invariants must hold throughout, and the final counters must show that no
// connection was lost or acquired twice.
func TestStress(t *testing.T) {
	for _, loops := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(loops, " loops"), func(t *testing.T) {
			if loops != 2 {
				pgtest.Long(t)
			}
			runStress(t, loops, 4*time.Second)
		})
	}
}

func runStress(t *testing.T, loops int, d time.Duration) {
	const size, sessions, kinds = 4, 30, 3
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := startPool(t, loops, Options{Limits: Limits{Size: size, Wait: 30 * time.Millisecond}})
	g, app := r.defaultGroup(), newApplicationName()
	var seen stressCounters
	var wakers sync.Map // maps a session's index to its reactor.Waker
	var interrupt [sessions]atomic.Bool
	end := time.Now().Add(d)

	var done []<-chan struct{}
	for i := range sessions {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			wakers.Store(i, task.Waker())
			s := stressSession{t: t, g: g, seen: &seen, random: rand.New(rand.NewPCG(seed, uint64(i)))}
			s.request = newRequest(fmt.Sprintf("%s.%d", app, i%kinds))
			s.request.Interrupted = func() bool { return interrupt[i].Swap(false) }
			for time.Now().Before(end) {
				s.runIteration(task)
			}
		}))
	}
	most := 0
	dice := rand.New(rand.NewPCG(seed, sessions))
	for n := 0; time.Now().Before(end); n++ {
		must(t, g.checkInvariants())
		i := dice.IntN(sessions)
		if w, ok := wakers.Load(i); ok {
			interrupt[i].Store(dice.IntN(2) == 0)
			w.(reactor.Waker).Wake()
		}
		if n%200 == 0 {
			g.closeExpiredConns(time.Now().Add(time.Hour)) // must close nothing, since no idle timeout or lifetime is set
			most = max(most, countBackends(t, app))
		}
		time.Sleep(100 * time.Microsecond)
	}
	for _, c := range done {
		awaitTask(t, c)
	}
	s := r.awaitQuiescence(g)
	if s.Lent != seen.lent.Load() || s.TimedOut != seen.timedOut.Load() {
		t.Errorf("the sessions saw %d loans and %d time-outs, the pool %+v", seen.lent.Load(), seen.timedOut.Load(), s)
	}
	if s.Destroyed < seen.destroyed.Load() || s.Failed > s.Opened/10 {
		t.Errorf("the sessions destroyed %d, the pool %+v", seen.destroyed.Load(), s)
	}
	eventually(t, "the server has a process for each connection", func() bool { return countBackends(t, app) == g.stat().Open })
	// Allow some excess, because the backend of a closed connection takes a moment to exit.
	if most > 3*size {
		t.Errorf("%d connections on the server, at most %d may be", most, size)
	}
	t.Logf("%d interrupted, at most %d on the server, %+v", seen.interrupted.Load(), most, s)
	if seen.lent.Load() < 100 || seen.interrupted.Load() == 0 {
		t.Error("too few operations for a meaningful test")
	}
}

// stressSession is one session of the stress test.
type stressSession struct {
	t       *testing.T
	g       *Group
	seen    *stressCounters
	random  *rand.Rand
	request *Request
}

// runIteration acquires a connection, performs a random operation, and releases or closes the
// connection.
func (s *stressSession) runIteration(task *reactor.Task) {
	c, err := s.g.Acquire(task, s.request)
	switch {
	case errors.Is(err, ErrTimeout):
		s.seen.timedOut.Add(1)
		return
	case errors.Is(err, ErrInterrupted):
		s.seen.interrupted.Add(1)
		return
	case err != nil:
		// Another session may have terminated this backend while it was being opened. The dial then
		// fails with SQLSTATE 57P01 or a broken connection, which is expected here.
		gone := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) ||
			errors.Is(err, syscall.ENOTCONN)
		if pg := (*pgconn.PgError)(nil); !gone && (!errors.As(err, &pg) || pg.Code != "57P01") {
			s.t.Error(err)
		}
		return
	}
	s.seen.recordAcquire(s.t, c)
	keep := s.useConn(task, c)
	s.seen.recordRelease(c)
	if keep {
		s.g.Release(c)
	} else {
		s.seen.destroyed.Add(1)
		s.g.Destroy(c)
	}
	if s.random.IntN(4) == 0 {
		task.Sleep(time.Duration(s.random.IntN(3000)) * time.Microsecond)
	}
}

// useConn performs a random operation on c and reports whether c can be reused.
func (s *stressSession) useConn(task *reactor.Task, c *backend.Conn) bool {
	if c.Net.Loop() != task.Loop() || c.Fingerprint != s.request.Fingerprint {
		s.t.Errorf("a connection for %s on another loop or for %s", s.request.Fingerprint, c.Fingerprint)
	}
	switch n := s.random.IntN(100); {
	case n < 40:
		return true
	case n < 60:
		task.Sleep(time.Duration(s.random.IntN(2000)) * time.Microsecond)
		return true
	case n < 90:
		name, err := queryValue(c, "SHOW application_name")
		if err == nil && name != s.request.Fingerprint {
			s.t.Errorf("%s reads %s", s.request.Fingerprint, name)
		}
		// An error is allowed: the backend may have been terminated just before the connection was
		// acquired, which the pool cannot detect.
		return err == nil
	case n < 95:
		return false
	case n < 98: // terminate another backend, idle or in use
		_, err := queryValue(c, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND application_name = '"+
			s.request.Fingerprint+"' LIMIT 1")
		return err == nil
	default:
		_, err := queryValue(c, "SELECT pg_terminate_backend(pg_backend_pid())")
		if err == nil {
			s.t.Error("a terminated connection goes on")
		}
		return false
	}
}
