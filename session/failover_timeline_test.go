package session_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// startBeforeTimelineFork starts a proxy in front of a leader and two followers, and stops replication, so that later
// writes are lost in a failover. The first follower, the future leader, has everything written so
// far, including by write. The second follower replays no further commits.
func startBeforeTimelineFork(t *testing.T, change func(*settings), write func(*proxy)) (*pgcluster.Cluster, *proxy) {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	watch := connectDirect(t, c.Nodes()[0])
	mustExec(t, watch, "create table lossy(i int)")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := startProxy(t, c, change)
	p.awaitFollowers(t, 2)
	p.awaitReads(t, "lossy")
	cut := func(i, left int) {
		t.Helper()
		if err := c.Nodes()[i].Set(t.Context(), "primary_conninfo", ""); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the end of streaming", func() bool { return queryInt(t, watch, countStandbys) == left })
	}
	cut(2, 1)
	if err := c.Nodes()[2].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	if write != nil {
		write(p)
	}
	awaitReplay(t, watch, connectDirect(t, c.Nodes()[1]))
	cut(1, 0)
	return c, p
}

// awaitReplay waits until a follower has replayed all the WAL that the leader has written.
func awaitReplay(t *testing.T, leader, follower *pgx.Conn) {
	t.Helper()
	end := queryString(t, leader, "select pg_current_wal_insert_lsn()::text")
	mustExec(t, leader, "select pg_logical_emit_message(true, '', '')") // forces a WAL flush
	eventually(t, "a follower to catch up", func() bool {
		return queryInt(t, follower, "select count(*) where pg_last_wal_replay_lsn() >= '"+end+"'") == 1
	})
}

// failOverAndRepoint promotes the first follower and repoints the second follower to it.
func failOverAndRepoint(t *testing.T, c *pgcluster.Cluster, p *proxy) {
	t.Helper()
	failOver(t, c, p)
	repointSecondFollower(t, c, p)
}

func repointSecondFollower(t *testing.T, c *pgcluster.Cluster, p *proxy) {
	t.Helper()
	if err := c.Nodes()[2].Follow(t.Context(), c.Nodes()[1]); err != nil {
		t.Fatal(err)
	}
	next := connectDirect(t, c.Nodes()[1])
	eventually(t, "streaming", func() bool { return queryInt(t, next, countStandbys) == 1 })
	p.awaitFollowers(t, 1)
}

// TestSurvivingWritesStayVisible checks that a session that lost a write still sees its earlier writes, and that
// the client gets a token that covers them.
func TestSurvivingWritesStayVisible(t *testing.T) {
	t.Parallel()
	var conns [3]*pgx.Conn
	c, p := startBeforeTimelineFork(t, nil, func(p *proxy) {
		for i, variables := range []string{"", "lost_write=notice", "delivery=lazy"} {
			conns[i] = p.connectWithVars(t, variables)
			mustExec(t, conns[i], "insert into lossy values ("+fmt.Sprint(i)+")")
		}
	})
	for i, conn := range conns {
		mustExec(t, conn, "insert into lossy values ("+fmt.Sprint(i)+")")
	}
	p.awaitLeaderSample(t)
	lost := conns[0].PgConn().ParameterStatus("lsnproxy.token")
	failOverAndRepoint(t, c, p)
	for i, conn := range conns {
		read := "select count(*) from lossy where i = " + fmt.Sprint(i)
		if i != 1 {
			if got := errorCode(t, conn, read); got != "LS001" {
				t.Errorf("session %d: the next read: %q", i, got)
			}
		}
		if n := queryInt(t, conn, read); n != 1 {
			t.Errorf("session %d reads %d rows on %s", i, n, servingNodeAddr(t, conn))
		}
	}
	for _, conn := range conns[:2] {
		token := conn.PgConn().ParameterStatus("lsnproxy.token")
		if token == lost {
			t.Errorf("the client still has %s", token)
		}
		if n := queryInt(t, p.connectWithVars(t, "token="+token), "select count(*) from lossy"); n != 3 {
			t.Errorf("who brings %s reads %d rows", token, n)
		}
	}
}

// TestLossReportedAfterTokenMerge checks that a lost write is reported even if the session's token is
// merged with a newer position first.
func TestLossReportedAfterTokenMerge(t *testing.T) {
	t.Parallel()
	c, p := startBeforeTimelineFork(t, nil, nil)
	conns := map[string]*pgx.Conn{}
	for _, name := range []string{"hint", "set", "chain", "show", "strong"} {
		conns[name] = p.connectWithVars(t, "")
		mustExec(t, conns[name], "insert into lossy values (1)")
	}
	mustExec(t, conns["strong"], "set lsnproxy.consistency = strong", "set lsnproxy.wait = '20s'")
	mustExec(t, conns["chain"], "begin", "insert into lossy values (2)")
	if n := queryInt(t, conns["show"], "select count(*) from lossy"); n != 5 {
		t.Fatalf("%d rows", n)
	}
	mustExec(t, conns["show"], "set lsnproxy.wait = '20s'")
	if err := c.Nodes()[0].Kill(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "nobody to lead", func() bool { return p.board.View().Leader == topology.NoLeader })
	waiting := map[string]chan string{}
	for name, sql := range map[string]string{"show": "show lsnproxy.token", "strong": "select count(*) from lossy"} {
		done := make(chan string, 1)
		waiting[name] = done
		go func() { done <- errorCode(t, conns[name], sql) }() // waited for below
	}
	time.Sleep(100 * time.Millisecond) // let both statements start waiting
	if err := c.Nodes()[1].Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, done := range waiting {
		if got := <-done; got != "LS001" {
			t.Errorf("%s: %q", name, got)
		}
	}
	writer := p.connectWithVars(t, "")
	mustExec(t, writer, "select pg_logical_emit_message(true, '', repeat('x', 100000))", "insert into lossy values (3)")
	token := writer.PgConn().ParameterStatus("lsnproxy.token")
	for name, sql := range map[string]string{
		"hint": "/* lsnproxy: token=" + token + " */ select count(*) from lossy", "set": "set lsnproxy.token = '" + token + "'",
		"chain": "rollback and chain",
	} {
		if got := errorCode(t, conns[name], sql); got != "LS001" {
			t.Errorf("%s: %q", name, got)
		}
	}
	mustExec(t, conns["chain"], "rollback")
	mustExec(t, conns["strong"], "reset lsnproxy.wait")
	mustExec(t, conns["show"], "reset lsnproxy.wait")
	for name, conn := range conns {
		if n := queryInt(t, conn, "select count(*) from lossy"); n != 1 { // the loss is reported only once
			t.Errorf("%s: then %d rows", name, n)
		}
	}
}

// TestLossReportedToReaders checks that a session that read a lost write gets an error, and that
// sessions that read only surviving data do not.
func TestLossReportedToReaders(t *testing.T) {
	t.Parallel()
	var before, follower *pgx.Conn
	c, p := startBeforeTimelineFork(t, nil, func(p *proxy) {
		follower = p.connectWithVars(t, "consistency=session") // stays on its follower, which lacks the write
		awaitFollower(t, follower, "select count(*) from lossy")
		before = p.connectWithVars(t, "consistency=leader")
		if n := queryInt(t, before, "select count(*) from lossy"); n != 0 {
			t.Fatalf("%d rows", n)
		}
		p.awaitLeaderSample(t)
	})
	reader, late := p.connectWithVars(t, "consistency=leader"), p.connectWithVars(t, "consistency=leader")
	mustExec(t, p.connectWithVars(t, ""), "insert into lossy values (1)")
	inTransaction := p.connectWithVars(t, "consistency=leader")
	mustExec(t, inTransaction, "begin read only", "table lossy")
	if n := queryInt(t, reader, "select count(*) from lossy"); n != 1 {
		t.Fatalf("%d rows", n)
	}
	if n := queryInt(t, follower, "select count(*) from lossy"); n != 0 {
		t.Fatalf("%d rows", n)
	}
	p.awaitLeaderSample(t)
	failOverAndRepoint(t, c, p)
	var told []string
	for _, sql := range []string{"table lossy", "rollback", "table lossy"} {
		told = append(told, errorCode(t, inTransaction, sql))
	}
	if !slices.Contains(told, "LS001") {
		t.Errorf("session that read what is lost in an open transaction: %q", told)
	}
	for _, x := range []struct {
		name string
		conn *pgx.Conn
		want string
	}{{"what is lost", reader, "LS001"}, {"what was kept", before, ""}, {"on a follower", follower, ""}, {"nothing", late, ""}} {
		if got := errorCode(t, x.conn, "select count(*) from lossy"); got != x.want {
			t.Errorf("session that read %s: %q, want %q", x.name, got, x.want)
		}
		if n := queryInt(t, x.conn, "select count(*) from lossy"); n != 0 {
			t.Errorf("session that read %s: %d rows", x.name, n)
		}
	}
}

// TestSwitchoverIsNoLoss checks that no loss is reported when the leader is replaced after a clean
// shutdown, even to a session that read just before it.
func TestSwitchoverIsNoLoss(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	writer := p.connectWithVars(t, "")
	mustExec(t, writer, "create table kept(i int)", "insert into kept values (1)")
	var readers []*pgx.Conn
	for _, variables := range []string{"consistency=leader", "", "consistency=strong", "consistency=service"} {
		readers = append(readers, p.connectWithVars(t, variables))
	}
	for end := time.Now().Add(200 * time.Millisecond); time.Now().Before(end); { // so that the last reads fall between two samples
		for _, conn := range readers {
			if n := queryInt(t, conn, "select count(*) from kept"); n != 1 {
				t.Fatalf("%d rows", n)
			}
		}
	}
	if err := c.Nodes()[0].Stop(pgcluster.Fast); err != nil {
		t.Fatal(err)
	}
	if err := c.Nodes()[1].Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	for _, conn := range append(readers, writer) {
		if n := queryInt(t, conn, "select count(*) from kept"); n != 1 {
			t.Errorf("%d rows", n)
		}
	}
}

// TestServiceLevelAfterLoss checks that a lost commit does not hide later commits at a lower LSN from
// reads at level service.
func TestServiceLevelAfterLoss(t *testing.T) {
	t.Parallel()
	c, p := startBeforeTimelineFork(t, nil, nil)
	writer, reader := p.connectWithVars(t, "lost_write=notice"), p.connectWithVars(t, "consistency=service")
	mustExec(t, writer, "select pg_logical_emit_message(true, '', repeat('x', 1000000))", "insert into lossy values (1)")
	failOverAndRepoint(t, c, p)
	leader, follower := connectDirect(t, c.Nodes()[1]), connectDirect(t, c.Nodes()[2])
	for i := range 3 {
		if err := c.Nodes()[2].SetApplyDelay(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		awaitReplay(t, leader, follower)
		awaitFollower(t, reader, "select count(*) from lossy")
		if err := c.Nodes()[2].SetApplyDelay(t.Context(), time.Hour); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond) // wait for the server to apply the new delay
		mustExec(t, writer, "insert into lossy values (2)")
		if n := queryInt(t, reader, "select count(*) from lossy"); n != i+1 {
			t.Errorf("%d rows of %d, on %s", n, i+1, servingNodeAddr(t, reader))
		}
		if n := queryInt(t, follower, "select count(*) from lossy"); n != i {
			t.Errorf("the follower has %d rows: this shows nothing", n)
		}
	}
	if v := p.board.View(); v.Nodes[1].Position.LSN > p.server.Acknowledged()[0].LSN {
		t.Error("the new leader is past what was lost: this shows nothing")
	}
}

// TestTokenWithoutLeader checks that while there is no leader, a token is accepted only if a
// follower is known to have its position.
func TestTokenWithoutLeader(t *testing.T) {
	t.Parallel()
	var kept, lost string
	c, p := startBeforeTimelineFork(t, func(s *settings) { s.session.LeaderWait = time.Second }, func(p *proxy) {
		writer := p.connectWithVars(t, "")
		mustExec(t, writer, "insert into lossy values (1)")
		kept = writer.PgConn().ParameterStatus("lsnproxy.token")
	})
	writer, reader := p.connectWithVars(t, ""), p.connectWithVars(t, "consistency=session")
	mustExec(t, writer, "insert into lossy values (2)")
	lost = writer.PgConn().ParameterStatus("lsnproxy.token")
	replayed := topology.Now()
	eventually(t, "a sample of the follower", func() bool { return p.board.View().Nodes[1].Sampled > replayed })
	if err := c.Nodes()[0].Kill(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "nobody to lead", func() bool { return p.board.View().Leader == topology.NoLeader })
	if n := queryInt(t, reader, "/* lsnproxy: token="+kept+" */ select count(*) from lossy"); n != 1 {
		t.Errorf("%d rows", n)
	}
	_, err := reader.Exec(t.Context(), "/* lsnproxy: token="+lost+" */ select count(*) from lossy")
	var e *pgconn.PgError
	if !errors.As(err, &e) || e.Code != "57P03" || e.Hint == "" {
		t.Errorf("what no follower has: %v", err)
	}
}
