package standbycheck

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// response is how a fake node behaves.
type response struct {
	rows               [][]string
	connectErr, askErr error
	hangs              bool
}

func flushed(leader, standbys string) response {
	return response{rows: [][]string{{leader, standbys}}}
}

// counts is what a Checker has done so far.
type counts struct{ connects, open, queries, errors, wakeUps int }

// fixture is a Checker in front of two fake nodes, on a virtual clock.
type fixture struct {
	t       *testing.T
	checker *Checker
	cancel  context.CancelFunc

	mu     sync.Mutex
	nodes  [2]response
	counts counts
}

func withFixture(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		f := &fixture{t: t, cancel: cancel}
		f.checker = New(ctx, Options{Connect: f.connect, OnError: func(error) { f.locked(func() { f.counts.errors++ }) }})
		test(t, f)
		cancel()
		f.checker.Wait()
		if open := f.count().open; open != 0 {
			t.Errorf("%d connections are open after Wait", open)
		}
	})
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) set(node int, r response) { f.locked(func() { f.nodes[node] = r }) }

func (f *fixture) count() (c counts) {
	f.locked(func() { c = f.counts })
	return c
}

// request makes a request and lets the Checker react to it.
func (f *fixture) request(node int) *Request {
	r := f.checker.Request(node, func() { f.locked(func() { f.counts.wakeUps++ }) })
	synctest.Wait()
	return r
}

// expectAfter advances the clock and checks whether r is confirmed.
func (f *fixture) expectAfter(d time.Duration, r *Request, confirmed bool) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if r.Confirmed() != confirmed {
		f.t.Fatalf("confirmed: %v, want %v", r.Confirmed(), confirmed)
	}
}

func (f *fixture) connect(_ context.Context, node int) (Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts.connects++
	if err := f.nodes[node].connectErr; err != nil {
		return (*fakeConn)(nil), err // not a nil interface, as when a caller returns the results of its dial function
	}
	f.counts.open++
	return &fakeConn{f, node}, nil
}

type fakeConn struct {
	f    *fixture
	node int
}

func (c *fakeConn) Ask(ctx context.Context, _ string) ([][]string, error) {
	var r response
	c.f.locked(func() { r = c.f.nodes[c.node]; c.f.counts.queries++ })
	if r.hangs {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return r.rows, r.askErr
}

func (c *fakeConn) Close() { c.f.locked(func() { c.f.counts.open-- }) }

func TestRequestWaitsForItsOwnTarget(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.set(0, flushed("0/20", "0/1F"))
		first := f.request(0)
		f.expectAfter(time.Minute, first, false)

		f.set(0, flushed("0/30", "0/20"))
		second := f.request(0)
		f.expectAfter(0, first, true)
		f.expectAfter(time.Minute, second, false)

		f.set(0, flushed("0/40", "0/30"))
		f.expectAfter(maxPoll, second, true)
		if c := f.count(); c.wakeUps != 2 || c.connects != 1 || c.errors != 0 {
			t.Errorf("got %+v, want two wake-ups and one connection", c)
		}
	})
}

func TestNewLeaderDoesNotConfirmRequestOfFormerLeader(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.set(0, flushed("0/20", "0/10"))
		f.set(1, flushed("0/90", "0/90"))
		former, current := f.request(0), f.request(1)
		f.expectAfter(0, current, true)
		f.expectAfter(time.Minute, former, false)
	})
}

func TestFailureConfirmsNothingAndIsRetried(t *testing.T) {
	good := flushed("0/20", "0/20")
	for name, bad := range map[string]response{
		"no connection":       {connectErr: errors.New("refused")},
		"query fails":         {rows: good.rows, askErr: errors.New("lost")},
		"query hangs":         {hangs: true},
		"no row":              {},
		"one column":          {rows: [][]string{{"0/20"}}},
		"invalid leader LSN":  flushed("", "0/20"),
		"invalid standby LSN": flushed("0/20", ""),
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, f *fixture) {
				f.set(0, bad)
				r := f.request(0)
				f.expectAfter(queryTimeout, r, false)
				before := f.count()
				if before.errors == 0 || before.open != 0 || before.connects > int(queryTimeout/maxPoll)+1 {
					t.Errorf("got %+v, want an error, no open connection, and a pause between attempts", before)
				}
				f.set(0, good)
				f.expectAfter(2*maxPoll, r, true)
			})
		})
	}
}

func TestWithdrawalEndsQueriesAndThenTheConnection(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.set(0, flushed("0/20", "0/10"))
		r := f.request(0)
		r.Withdraw()
		f.set(0, flushed("0/20", "0/20"))
		f.expectAfter(idleTimeout/2, r, false)
		if got, want := f.count(), (counts{connects: 1, open: 1, queries: 1}); got != want {
			t.Errorf("before the idle timeout: got %+v, want %+v", got, want)
		}
		f.expectAfter(idleTimeout, r, false)
		if got, want := f.count(), (counts{connects: 1, queries: 1}); got != want {
			t.Errorf("after the idle timeout: got %+v, want %+v", got, want)
		}
		f.expectAfter(0, f.request(0), true) // starts the goroutine again
	})
}

func TestNothingIsConfirmedAfterShutdown(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.set(0, response{hangs: true})
		before := f.request(0)
		f.cancel()
		f.checker.Wait()
		f.set(0, flushed("0/20", "0/20"))
		f.expectAfter(time.Minute, f.request(0), false)
		f.expectAfter(0, before, false)
	})
}

func TestWaitLimit(t *testing.T) {
	for _, c := range []struct {
		cancelled        bool
		leaderWait, want time.Duration
	}{
		{true, time.Minute, time.Second},
		{false, time.Minute, time.Minute},
		{false, 0, time.Second},
	} {
		if got := WaitLimit(c.cancelled, c.leaderWait); got != c.want {
			t.Errorf("WaitLimit(%v, %v) = %v, want %v", c.cancelled, c.leaderWait, got, c.want)
		}
	}
}
