package session_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// pairsPerSession returns the number of write-then-read pairs in each of the 32 sessions.
// TestCheckerFindsStaleReads finds violations with a quarter as many.
func pairsPerSession() int { return pgtest.Size(40, 160) }

// runHistory runs 32 sessions that write and read through p, and returns the checked history.
func runHistory(t *testing.T, p *proxy, o history.Options) *history.Result {
	t.Helper()
	o.Addresses = []string{p.addr}
	o.Sessions = 32
	o.NodeQuery = "SHOW lsnproxy.node"
	o.Timeout = time.Minute // the machine may be busy
	r, err := history.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%v", r)
	return r
}

// expectCleanHistory fails the test on any violation or error.
func expectCleanHistory(t *testing.T, r *history.Result) {
	t.Helper()
	if !r.Satisfies(history.Written, history.Session) {
		t.Errorf("violations: %v", r.Violations)
	}
	if len(r.Errors) > 0 {
		t.Errorf("errors: %v: %v", r.Errors, r.ErrorExamples)
	}
}

// TestReadYourWritesWithApplyDelay checks read-your-writes and monotonic reads on followers that
// replay 200 ms late.
func TestReadYourWritesWithApplyDelay(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, ApplyDelay: 200 * time.Millisecond})
	p := startProxy(t, c, useLevelSession)
	p.awaitFollowers(t, 2)
	expectCleanHistory(t, runHistory(t, p, history.Options{Pairs: pairsPerSession()}))
}

// TestReadYourWritesWithReplayPauses checks read-your-writes and monotonic reads while replay is
// paused and resumed at random.
func TestReadYourWritesWithReplayPauses(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	p := startProxy(t, c, func(s *settings) { useLevelSession(s); s.session.Return = time.Millisecond }) // rebalance sessions often
	p.awaitFollowers(t, 2)
	r := runHistory(t, p, history.Options{Pairs: pairsPerSession(), InjectFaults: func(ctx context.Context) error {
		return pauseAtRandom(ctx, c)
	}})
	expectCleanHistory(t, r)
	if st := p.server.Stat(); st.Waits == 0 || sumCounts(st.Reads[1:]) == 0 {
		t.Errorf("nothing was put to the test: %+v", st)
	}
}

func sumCounts(by []uint64) (n uint64) {
	for _, x := range by {
		n += x
	}
	return n
}

// pauseAtRandom pauses and resumes replay on followers until ctx ends.
func pauseAtRandom(ctx context.Context, c *pgcluster.Cluster) error {
	resume := context.WithoutCancel(ctx)
	for ctx.Err() == nil {
		f := c.Followers()[rand.IntN(len(c.Followers()))]
		if err := f.PauseReplay(resume); err != nil {
			return err
		}
		sleepContext(ctx, time.Duration(rand.IntN(200))*time.Millisecond)
		if err := f.ResumeReplay(resume); err != nil {
			return err
		}
		sleepContext(ctx, time.Duration(rand.IntN(200))*time.Millisecond)
	}
	return nil
}

func sleepContext(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// TestCheckerFindsStaleReads is the control: when the proxy ignores positions, the checker finds
// stale and non-monotonic reads.
func TestCheckerFindsStaleReads(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, ApplyDelay: 200 * time.Millisecond})
	p := startProxy(t, c, func(s *settings) { useLevelSession(s); s.session.IgnorePositions = true })
	p.awaitFollowers(t, 2)
	r := runHistory(t, p, history.Options{Pairs: 40, Ready: func(ctx context.Context) error {
		sleepContext(ctx, time.Second) // wait for the tables to reach the followers
		return nil
	}})
	if r.Faults[history.Stale] == 0 || r.Faults[history.Backward] == 0 {
		t.Errorf("with positions ignored the checker found nothing: %v", r)
	}
}
