package session_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// fakeWriteLease is a write lease that the test controls.
type fakeWriteLease struct {
	lease atomic.Pointer[lease]
	acked atomic.Uint64
}

type lease struct {
	epoch    uint64
	until    time.Time
	retiring bool
}

func (m *fakeWriteLease) MayWrite(now time.Time) (uint64, time.Time, bool) {
	l := m.lease.Load()
	return l.epoch, l.until, !l.retiring && now.Before(l.until)
}

func (m *fakeWriteLease) MayFinish(epoch uint64, now time.Time) bool {
	l := m.lease.Load()
	return l.epoch == epoch && now.Before(l.until)
}

func (m *fakeWriteLease) Acknowledge(epoch uint64) { m.acked.Store(epoch) }

// set grants a lease for epoch that lasts for d. A retiring lease allows no new work.
func (m *fakeWriteLease) set(epoch uint64, d time.Duration, retiring bool) {
	m.lease.Store(&lease{epoch, time.Now().Add(d), retiring})
}

// startProxyWithLease starts a proxy with a decree and a write lease for epoch 1. The returned function publishes
// a new decree.
func startProxyWithLease(t *testing.T, change func(*settings)) (*proxy, *fakeWriteLease, func(epoch uint64, leader bool)) {
	t.Helper()
	m := &fakeWriteLease{}
	m.set(1, time.Hour, false)
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Mandate, s.session.LeaderWait = m, 400*time.Millisecond
		if change != nil {
			change(s)
		}
	})
	rule := func(epoch uint64, leader bool) {
		r := lagwatch.Ruling{Epoch: epoch, Timeline: 1}
		if leader {
			r.Leader = p.board.View().Nodes[0].Address
		}
		p.watch.Rule(r)
	}
	rule(1, true)
	p.awaitFollowers(t, 2)
	return p, m, rule
}

// Without a write lease, connections to a former leader are closed when another server is promoted,
// even though the former leader is still running.
func TestFormerLeaderConnsAreClosed(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	conn, listening := p.connect(t, ""), p.connect(t, "")
	exec := func(conn *pgx.Conn, sql string) string {
		_, err := conn.Exec(t.Context(), sql)
		return sqlStateOrMessage(err)
	}
	for _, sql := range []string{"create table left_behind(a int)", "begin", "insert into left_behind values (1)"} {
		if got := exec(conn, sql); got != "" {
			t.Fatal(got)
		}
	}
	if got := exec(listening, "listen left_behind"); got != "" {
		t.Fatal(got)
	}
	pgtest.Must(t, c.WaitStreaming(t.Context())) // a running leader is kept if the promoted server lacks its commits
	if err := c.Nodes()[1].Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	eventually(t, "the session that held state there ends", func() bool { return exec(listening, "") != "" })
	if got := exec(conn, "commit"); got != "08006" {
		t.Errorf("COMMIT to the old leader: %q, want 08006", got)
	}
	if got := exec(conn, "insert into left_behind values (2)"); got != "" {
		t.Errorf("the session does not go on: %q", got)
	}
}
