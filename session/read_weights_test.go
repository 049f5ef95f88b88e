package session_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// countReadsByNode runs one read in each of n new sessions, and returns how many ran on each node.
func (p *proxy) countReadsByNode(t *testing.T, n int) (on [3]int) {
	t.Helper()
	before := p.server.Stat().Reads
	for range n {
		conn, err := pgx.Connect(t.Context(), p.url("default_query_exec_mode=simple_protocol"))
		if err != nil {
			t.Fatal(err)
		}
		mustExec(t, conn, "select from pg_class limit 1")
		_ = conn.Close(context.Background())
	}
	for i, reads := range p.server.Stat().Reads {
		on[i] = int(reads - before[i])
	}
	return on
}

// inRange reports whether least <= n <= most.
func inRange(n, least, most int) bool { return least <= n && n <= most }

// TestWeights checks that sessions are distributed over the followers by weight. For 200 sessions,
// the bounds are five standard deviations from the mean.
func TestWeights(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, c := range []struct {
		weights     []uint
		least, most int // bounds for the reads on the first follower
	}{
		{nil, 65, 135},
		{[]uint{1, 3, 1}, 120, 180},
		{[]uint{1, 0, 1}, 0, 0},
	} {
		p := startProxy(t, sharedCluster(t), func(s *settings) {
			// At other levels, a follower of weight 0 serves a read for which the other is not yet fresh enough.
			s.watch.Weights, s.session.Policy.Level = c.weights, placement.LevelEventual
		})
		p.awaitFollowers(t, 2)
		p.awaitCatalog(t)
		if on := p.countReadsByNode(t, 200); on[0] != 0 || !inRange(on[1], c.least, c.most) {
			t.Errorf("weights %v: %v", c.weights, on)
		}
	}
}

// TestFollowerSlowStart checks that a recovered follower gets its share of reads gradually, and that a
// follower of weight 0 serves reads while the other is unusable.
func TestFollowerSlowStart(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	slow := startProxy(t, c, func(s *settings) { s.watch.SlowStart = 10 * time.Minute })
	quick := startProxy(t, c, func(s *settings) { s.watch.SlowStart = 0 })
	spare := startProxy(t, c, func(s *settings) { s.watch.Weights = []uint{1, 1, 0} })
	all := []*proxy{slow, quick, spare}
	for _, p := range all {
		p.awaitFollowers(t, 2)
		p.awaitCatalog(t)
	}
	if on := slow.countReadsByNode(t, 50); !inRange(on[1], 7, 43) {
		t.Errorf("one that was never away: %v", on)
	}
	if err := c.Followers()[0].PauseReplay(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, p := range all {
		p.awaitFollowers(t, 1)
	}
	if on := spare.countReadsByNode(t, 10); on != [3]int{0, 0, 10} {
		t.Errorf("while the other is away, one of weight 0 serves %v", on)
	}
	if err := c.Followers()[0].ResumeReplay(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, p := range all {
		p.awaitFollowers(t, 2)
	}
	if on := slow.countReadsByNode(t, 50); on[0] != 0 || on[1] > 5 {
		t.Errorf("just back: %v", on)
	}
	if on := quick.countReadsByNode(t, 50); on[0] != 0 || !inRange(on[1], 7, 43) {
		t.Errorf("back at once: %v", on)
	}
}

// TestNearest checks that with Options.Nearest all sessions read on the follower that has replayed
// the most WAL.
func TestNearest(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	p := startProxy(t, c, func(s *settings) { s.session.Nearest = true })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	leader := connectDirect(t, c.Leader())
	for i, f := range c.Followers() {
		late, near := i+1, 2-i
		if err := f.SetApplyDelay(t.Context(), time.Hour); err != nil {
			t.Fatal(err)
		}
		mustExec(t, leader, "select pg_logical_emit_message(true, '', 'x')")
		eventually(t, "the other is ahead", func() bool {
			v := p.board.View()
			return v.Nodes[late].Position.LSN < v.Nodes[near].Position.LSN && v.Nodes[late].State == topology.Usable
		})
		if on := p.countReadsByNode(t, 20); on[near] != 20 {
			t.Errorf("with node %d behind: %v", late, on)
		}
		if err := f.SetApplyDelay(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
	}
}

// TestNoFollowerIsNotLateFollower checks that the fallback for no usable follower is independent of
// the fallback for a wait timeout.
func TestNoFollowerIsNotLateFollower(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	with := func(spent, none placement.Fallback) *pgx.Conn {
		p := startProxy(t, c, func(s *settings) { s.session.Policy.Spent, s.session.Policy.NoFollower = spent, none })
		p.awaitFollowers(t, 1)
		p.awaitCatalog(t)
		return p.connectWithVars(t, "")
	}
	patient, strict := with(placement.FallbackLeader, placement.FallbackError), with(placement.FallbackError, placement.FallbackLeader)
	mustExec(t, patient, "create table late(i int)")
	awaitFollower(t, patient, "select i from late")
	awaitFollower(t, strict, "select i from late")
	follower := c.Followers()[0]
	if err := follower.SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	told := func(what, ofPatient, ofStrict string) {
		t.Helper()
		for conn, want := range map[*pgx.Conn]string{patient: ofPatient, strict: ofStrict} {
			mustExec(t, conn, "insert into late values (1)")
			if got := errorCode(t, conn, "select i from late"); got != want {
				t.Errorf("%s: %q, want %q", what, got, want)
			}
		}
	}
	told("the follower is late", "", "LS002")
	if err := follower.Kill(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the follower is missed", func() bool { return errorCode(t, patient, "select i from late") == "LS002" })
	eventually(t, "the follower is missed", func() bool { return errorCode(t, strict, "select i from late") == "" })
	told("there is no follower", "LS002", "")
}
