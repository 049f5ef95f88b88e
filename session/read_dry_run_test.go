package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

func enableDryRun(s *settings) { s.session.Policy.Advise = true; s.setWait(time.Minute) }

// sumAdvice sums the dry-run results for one kind of statement, or for all kinds if statement is
// empty.
func (p *proxy) sumAdvice(statement string) (sum session.Advice) {
	for _, a := range p.server.Stat().Advice {
		if a.Database == "postgres" && (statement == "" || a.Statement == statement) {
			sum.Count += a.Count
			sum.Followers += a.Followers
			sum.Late += a.Late
			sum.Stale += a.Stale
			sum.Waits.Total += a.Waits.Total
			for i, n := range a.Waits.By {
				sum.Waits.By[i] += n
			}
		}
	}
	return sum
}

// expectNoFollowerReads fails the test if a follower has served a read.
func (p *proxy) expectNoFollowerReads(t *testing.T) {
	t.Helper()
	for node, reads := range p.server.Stat().Reads {
		if node != p.board.View().Leader && reads > 0 {
			t.Errorf("%d reads ran on a follower", reads)
		}
	}
}

const onlyReads = "reads only"

// TestDryRun checks that a dry run predicts exactly the statements that followers serve without it.
func TestDryRun(t *testing.T) {
	t.Parallel()
	// A BEGIN that the proxy answers itself runs on no node, so SHOW lsnproxy.node could not be the control.
	// On a shared cluster, an earlier test's temporary tables could be dropped now, which discards the catalogs.
	c, p := startWithSchema(t, 1, "create table advised (i int)", func(s *settings) { s.setWait(time.Minute); beginOnServer(s) })
	dry := startProxy(t, c, func(s *settings) { enableDryRun(s); beginOnServer(s) })
	dry.awaitFollowers(t, 1)
	awaitFollower(t, p.connectWithVars(t, ""), "select from advised")
	known := dry.connectWithVars(t, "")
	dry.awaitRelationMap(t, "postgres")
	eventually(t, "a read that would have run on a follower", func() bool {
		before := dry.sumAdvice("").Followers
		mustExec(t, known, "select from advised")
		eventually(t, "the simulation of the read", func() bool { a := dry.sumAdvice(onlyReads); return a.Followers+a.Late == a.Count })
		return dry.sumAdvice("").Followers > before
	})
	before := dry.sumAdvice("").Followers
	for _, script := range [][]string{
		{"select from advised", "select from advised"},
		{"set default_transaction_read_only = on", "select from advised", "begin", "select from advised", "commit"},
		{"begin read only", "select from advised", "select 1", "commit"},
		{"begin", "select from advised", "commit", "select from advised"},
		{"insert into advised values (1)", "select from advised"},
		{"create temporary table kept()", "select from advised"},
		{"select from advised for update", "select pg_backend_pid()"},
	} {
		real, rehearsed := p.connectWithVars(t, ""), dry.connectWithVars(t, "")
		for _, sql := range script {
			mustExec(t, real, sql)
			if servedByFollower(t, real) {
				before++
			}
			mustExec(t, rehearsed, sql)
			eventually(t, sql+": the same as without a dry run", func() bool { return dry.sumAdvice("").Followers == before })
		}
	}
	dry.expectNoFollowerReads(t)

	earnest := dry.options
	earnest.Policy.Advise = false
	dry.server.Configure(earnest)
	awaitFollower(t, known, "select from advised")
}

// TestDryRunWithReplayDelay checks that a dry run reports a read right after a write as stale and as
// waiting, but not a read after the write has been replayed.
func TestDryRunWithReplayDelay(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { enableDryRun(s); useLevelSession(s) })
	p.awaitFollowers(t, 1)
	conn := p.connectWithVars(t, "")
	mustExec(t, conn, "create table delayed(i int)")
	eventually(t, "a read that would have run on a follower", func() bool {
		mustExec(t, conn, "select from delayed")
		return p.sumAdvice(onlyReads).Followers > 0
	})

	const delay = time.Second
	if err := c.Followers()[0].SetApplyDelay(t.Context(), delay); err != nil {
		t.Fatal(err)
	}
	before := p.sumAdvice(onlyReads)
	mustExec(t, conn, "insert into delayed values (1)", "select from delayed")
	eventually(t, "what would have become of the read", func() bool { return p.sumAdvice(onlyReads).Followers == before.Followers+1 })
	behind := p.sumAdvice(onlyReads)
	if behind.Stale != before.Stale+1 || behind.Waits.Count() != before.Waits.Count()+1 || behind.Late != before.Late {
		t.Errorf("right after a write: from %+v to %+v", before, behind)
	}
	if waited := behind.Waits.Total - before.Waits.Total; waited < delay/2 || waited > 2*time.Minute {
		t.Errorf("it would have waited %v", waited)
	}
	mustExec(t, conn, "select from delayed")
	eventually(t, "what would have become of the next", func() bool { return p.sumAdvice(onlyReads).Followers == behind.Followers+1 })
	if after := p.sumAdvice(onlyReads); after.Stale != behind.Stale || after.Waits != behind.Waits {
		t.Errorf("when the write was there: from %+v to %+v", behind, after)
	}

	if err := c.Followers()[0].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	hasty := p.connectWithVars(t, "wait=20ms")
	mustExec(t, hasty, "insert into delayed values (1)", "select from delayed")
	eventually(t, "a read that would have come too early", func() bool {
		a := p.sumAdvice(onlyReads)
		return a.Late == behind.Late+1 && a.Stale == behind.Stale+1
	})
	p.expectNoFollowerReads(t)
}
