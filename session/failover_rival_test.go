package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	queryWALEnd    = "select pg_current_wal_insert_lsn()::text"
	countLateLocks = "select count(*) from pg_locks where relation = 'late'::regclass"
)

// unnoticedPromotion is a proxy whose follower has been promoted with all the leader's WAL. The proxy learns of that
// only when the link is healed, and then judges the leader by a health check from before.
type unnoticedPromotion struct {
	*proxy
	held   *pgcluster.Link
	client *pgx.Conn // has inserted a row into the table late, and has not committed
	leader *pgx.Conn // a direct connection
	walEnd string
}

func startUnnoticedPromotion(t *testing.T) *unnoticedPromotion {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := &unnoticedPromotion{leader: connectDirect(t, c.Nodes()[0])}
	mustExec(t, p.leader, "create table late(i int)")
	var options lagwatch.Options
	p.proxy = startProxy(t, c, func(s *settings) {
		s.links, s.watch.Timeout, s.session.WALStream = true, time.Minute, false // the WAL stream would request health checks
		options = s.watch
	})
	p.awaitFollowers(t, 1)
	p.client = p.connectWithVars(t, "")
	mustExec(t, p.client, "begin", "insert into late values (1)")
	mustExec(t, p.leader, "checkpoint")
	follower := connectDirect(t, c.Nodes()[1])
	eventually(t, "the follower to catch up", func() bool {
		p.walEnd = queryString(t, p.leader, queryWALEnd)
		return queryString(t, follower, "select pg_last_wal_replay_lsn()::text") == p.walEnd
	})

	// The health check that finds the promotion needs a new connection for the timeline history.
	var err error
	p.held, err = pgcluster.NewLink(c.Nodes()[1].Addr())
	pgtest.Must(t, err)
	t.Cleanup(p.held.Close)
	p.held.Blackhole()
	p.links[1].Lead(p.held.Addr())
	p.links[1].Blackhole() // no health check may see half of the promotion
	pgtest.Must(t, c.Nodes()[1].Promote(t.Context()))
	promoted := queryString(t, follower, "select clock_timestamp()::text")
	pgtest.Must(t, p.links[1].Heal())
	eventually(t, "a health check of the promoted server", func() bool {
		return queryInt(t, follower, "select count(*) from pg_stat_activity where application_name = 'lsnproxy-watch' and query_start > '"+promoted+"'") == 1
	})
	seen := topology.Now() + topology.Instant(2*options.Interval) // that query may have been the end of an earlier check
	eventually(t, "a later health check of the leader", func() bool { return p.board.View().Nodes[0].Sampled > seen })
	options.Interval = time.Hour
	p.watch.SetOptions(options)
	time.Sleep(topology.Lease) // for the checks that were planned already
	return p
}

// reveal lets the proxy learn of the promotion, and reports whether it keeps the leader.
func (p *unnoticedPromotion) reveal(t *testing.T) (kept bool) {
	t.Helper()
	pgtest.Must(t, p.held.Heal())
	eventually(t, "a decision", func() bool {
		v := p.board.View()
		kept = v.Leader == 0
		return v.Leader != topology.NoLeader && v.Nodes[1].Role == topology.RoleLeader
	})
	return kept
}

func TestCommitAfterTheLeadersHealthCheckKeepsIt(t *testing.T) {
	t.Parallel()
	p := startUnnoticedPromotion(t)
	mustExec(t, p.client, "commit")
	if !p.reveal(t) {
		t.Error("the proxy has moved to a server that lacks an acknowledged commit")
	}
}

func TestIdleTransactionDoesNotKeepTheLeader(t *testing.T) {
	t.Parallel()
	p := startUnnoticedPromotion(t)
	if !p.reveal(t) {
		return
	}
	// Only the background writer's WAL may keep the leader, not the end of the transaction.
	if queryInt(t, p.leader, countLateLocks) == 0 || queryString(t, p.leader, queryWALEnd) == p.walEnd {
		t.Error("the proxy has not moved to a server that has every commit")
	}
}

func TestSuspendedLeaderGetsNoCommit(t *testing.T) {
	t.Parallel()
	p := startUnnoticedPromotion(t)
	if queryString(t, p.leader, queryWALEnd) != p.walEnd {
		t.Skip("the background writer has written WAL, so the leader may be kept without a suspension")
	}
	p.links[0].Blackhole() // holds back the health check that would end the suspension
	pgtest.Must(t, p.held.Heal())
	eventually(t, "the suspension", func() bool { return p.board.View().Leader != 0 })
	if _, err := p.client.Exec(t.Context(), "commit"); err == nil {
		t.Error("the commit was acknowledged")
	}
	pgtest.Must(t, p.links[0].Heal())
	eventually(t, "the end of the transaction", func() bool { return queryInt(t, p.leader, countLateLocks) == 0 })
	if n := queryInt(t, p.leader, "select count(*) from late"); n != 0 {
		t.Error("the commit was sent to the leader")
	}
}
