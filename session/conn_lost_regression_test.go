package session_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMultiStatementCommitOutcomeUnknown checks that the client gets SQLSTATE 08007 if the connection
// is lost during a multi-statement query that contains a COMMIT.
func TestMultiStatementCommitOutcomeUnknown(t *testing.T) {
	t.Parallel()
	createTable(t, "among")
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "application_name=among&default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "begin")
	result := make(chan error, 1)
	go func() { // ends when the connection is cut; awaited below
		_, err := conn.Exec(t.Context(), "insert into among values (1); commit; select pg_sleep(30)")
		result <- err
	}()
	watch := connectDirect(t, sharedCluster(t).Nodes()[0])
	eventually(t, "the commit", func() bool { return queryInt(t, watch, "select count(*) from among") == 1 })
	p.resetLink(0)
	if err := <-result; sqlState(err) != "08007" {
		t.Errorf("told %v", err)
	}
	if n := p.server.Stat().OutcomeUnknown; n != 1 {
		t.Errorf("%d outcomes unknown are counted", n)
	}
	mustExec(t, conn, "rollback", "insert into among values (2)")
}

// TestReadAfterUnknownOutcome checks that after a write with an unknown outcome, the session's next
// read sees the write if it committed.
func TestReadAfterUnknownOutcome(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) {
		useLinks(s)
		s.session.LeaderWait = 20 * time.Second // the watcher's connection is cut too
	})
	p.awaitFollowers(t, 1)
	watch, follower := connectDirect(t, c.Nodes()[0]), c.Followers()[0]
	conn := p.connect(t, "application_name=unknown&default_query_exec_mode=simple_protocol")
	mustExec(t, watch, "create table unknown(a int)")
	p.awaitRelationMap(t, "postgres")
	eventually(t, "a read on the follower", func() bool {
		_, err := conn.Exec(t.Context(), "select count(*) from unknown")
		return err == nil && servingNodeAddr(t, conn) == p.links[1].Addr()
	})
	if err := follower.SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	result := make(chan error, 1)
	go func() { // ends when the connection is cut; awaited below
		_, err := conn.Exec(t.Context(), "begin; insert into unknown values (1); commit; select pg_sleep(30)")
		result <- err
	}()
	eventually(t, "the commit", func() bool { return queryInt(t, watch, "select count(*) from unknown") == 1 })
	p.resetLink(0)
	if err := <-result; sqlState(err) != "08007" {
		t.Errorf("told %v", err)
	}
	if n := queryInt(t, connectDirect(t, c.Nodes()[1]), "select count(*) from unknown"); n != 0 {
		t.Error("the control: the follower shows the row, so it proves nothing")
	}
	if n := queryInt(t, conn, "select count(*) from unknown"); n != 1 {
		t.Errorf("%d rows, read on %s", n, servingNodeAddr(t, conn))
	}
	if err := follower.SetApplyDelay(t.Context(), 0); err != nil {
		t.Error(err)
	}
}

// TestReadIsRetriedOnce cuts the connection of a read on every node where it runs, and checks that
// the read is retried only once. The read itself might be what crashes the servers.
func TestReadIsRetriedOnce(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "application_name=twice&default_query_exec_mode=simple_protocol")
	var nodes []*pgx.Conn
	for _, n := range sharedCluster(t).Nodes() {
		nodes = append(nodes, connectDirect(t, n))
	}
	result := make(chan error, 1)
	go func() { // ends when its connections are cut; awaited below
		_, err := conn.Exec(t.Context(), "select pg_sleep(30), 'twice'")
		result <- err
	}()
	ended := 0
	var told error
	eventually(t, "the end of the read", func() bool {
		for i, n := range nodes {
			pid := queryInt(t, n, `select coalesce(max(pid), 0) from pg_stat_activity
				where application_name = 'twice' and state = 'active' and query like 'select pg_sleep%'`)
			if pid > 0 {
				p.resetLink(i)
				ended++
				queryInt(t, n, fmt.Sprintf("select pg_terminate_backend(%d)::int", pid)) // the backend has not noticed the cut
			}
		}
		select {
		case told = <-result:
			return true
		default:
			return false
		}
	})
	if sqlState(told) != "08006" || p.server.Stat().Retries != 1 {
		t.Errorf("told %v after %d ends, run again %d times", told, ended, p.server.Stat().Retries)
	}
	mustExec(t, conn, "select 1")
}

// TestConnectionLostDuringCopy cuts the server connection during a COPY whose client is sending
// nothing. The client must get the error immediately, not after its next message.
func TestConnectionLostDuringCopy(t *testing.T) {
	t.Parallel()
	createTable(t, "copied_idle")
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, map[string]string{"application_name": "copying"})
	r.expect(query("copy copied_idle from stdin").readUntil("CopyInResponse"), "CopyInResponse")
	p.resetLink(0)
	got := r.untilReady()
	if len(got) != 2 || !strings.HasPrefix(got[0], "ErrorResponse ") || got[1] != "ReadyForQuery I" {
		t.Fatalf("told %q", got)
	}
	// COPY messages that the client still sends belong to the failed COPY and are ignored.
	half := wireBytes(&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{})
	r.expect(rawTurn(half, query("select count(*) from copied_idle").bytes()), "RowDescription", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestClientGoneAfterError checks that if a client disconnects in the middle of a failed batch, its
// pool slot becomes available to other clients.
func TestClientGoneAfterError(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.pool.Size = 1
		s.pool.Wait = 5 * time.Second
	})
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	r.expect(messageTurn(parse("", "selec 1"), query("select 2").send[0]).readUntil("ErrorResponse"), `ErrorResponse 42601 syntax error at or near "selec"`)
	_ = r.conn.Close()
	eventually(t, "the end of the session", func() bool { return p.server.Stat().Connected == 0 })
	mustExec(t, p.connect(t, ""), "select txid_current()")
}

// TestCloseDuringQuery checks that the proxy shuts down promptly while a long statement is running.
func TestCloseDuringQuery(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, map[string]string{"application_name": "closing"})
	if _, err := r.conn.Write(query("select pg_sleep(60)").bytes()); err != nil {
		t.Fatal(err)
	}
	awaitRunning(t, sharedCluster(t), "closing")
	closed := make(chan struct{})
	go func() { // awaited below; if it hangs, the test's cleanup hangs too
		defer close(closed)
		p.server.Close(100 * time.Millisecond)
		p.pool.Close()
		p.engine.Close()
	}()
	select {
	case <-closed:
	case <-time.After(15 * time.Second):
		panic("the proxy does not close") // a panic prints the stacks of the blocked goroutines
	}
}

// TestLostWriteFailsAnyNextStatement loses the writes of several sessions in a failover. Each
// session's next statement, whether a read, a BEGIN or a write, must fail with LS001 and must not
// run.
func TestLostWriteFailsAnyNextStatement(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	first := []string{"select count(*) from lossy", "begin", "insert into lossy values (100)"}
	var conns []*pgx.Conn
	for range first {
		conns = append(conns, p.connect(t, "default_query_exec_mode=simple_protocol"))
	}
	mustExec(t, conns[0], "create table lossy(i int)")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	f, watch := c.Followers()[0], connectDirect(t, c.Nodes()[0])
	if err := f.Set(t.Context(), "primary_conninfo", ""); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the end of streaming", func() bool { return queryInt(t, watch, countStandbys) == 0 })
	for _, conn := range conns {
		mustExec(t, conn, "insert into lossy values (1)")
	}
	if err := c.Nodes()[0].Kill(); err != nil {
		t.Fatal(err)
	}
	if err := f.Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	for i, conn := range conns {
		if _, err := conn.Exec(t.Context(), first[i]); sqlState(err) != "LS001" {
			t.Errorf("%s: %v", first[i], err)
		}
		if s := conn.PgConn().TxStatus(); s != 'I' {
			t.Errorf("%s leaves the session in state %c", first[i], s)
		}
		if n := queryInt(t, conn, "select count(*) from lossy"); n != 0 { // the loss is reported only once
			t.Errorf("%s: %d rows", first[i], n)
		}
	}
	if n := p.server.Stat().LostWrites; n != 3 {
		t.Errorf("%d losses are counted", n)
	}
}

// TestCancelDuringLeaderVisibilityWait cancels a statement that is waiting for the leader to make visible a
// commit that the session has read on a follower.
func TestCancelDuringLeaderVisibilityWait(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) {
		useLongWait(s)
		s.pool.Size = 1
		s.session.Overtake = time.Minute // the cancel request may be slow to arrive
	})
	p.awaitFollowers(t, 1)
	leader := c.Nodes()[0]
	mustExec(t, connectDirect(t, leader), "create table ahead(a int)")
	conn := p.connect(t, "application_name=ahead&default_query_exec_mode=simple_protocol")
	written := insertVisibleOnFollowerOnly(t, c, conn)
	eventually(t, "the row on the follower", func() bool { return queryInt(t, conn, "select count(*) from ahead") == 1 })
	overtakes := p.server.Stat().Overtakes
	result := make(chan error, 1)
	go func() { // ends when it is cancelled or the setting is reset; awaited below
		_, err := conn.Exec(t.Context(), "select txid_current()")
		result <- err
	}()
	eventually(t, "the statement to wait for the leader", func() bool { return p.server.Stat().Overtakes > overtakes })
	if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-result; sqlState(err) != "57014" || conn.PgConn().TxStatus() != 'I' {
		t.Errorf("cancelled statement: %v, state %c", err, conn.PgConn().TxStatus())
	}
	mustExec(t, conn, "select 1")
	if err := leader.Set(context.Background(), "synchronous_standby_names", ""); err != nil {
		t.Fatal(err)
	}
	if err := <-written; err != nil {
		t.Error(err)
	}
	mustExec(t, p.connect(t, ""), "select txid_current()") // the pool's only connection must be free again
}

// insertVisibleOnFollowerOnly inserts a row into the table "ahead" that is visible on the follower but not on the
// leader: the commit waits for a synchronous standby until synchronous_standby_names is reset.
// Before that, it makes conn read from the follower. The caller must receive the insert's result
// from written.
func insertVisibleOnFollowerOnly(t *testing.T, c *pgcluster.Cluster, conn *pgx.Conn) (written chan error) {
	t.Helper()
	awaitFollower(t, conn, "select 1")
	eventually(t, "a read on the follower", func() bool {
		_, err := conn.Exec(t.Context(), "select count(*) from ahead")
		return err == nil && servingNodeAddr(t, conn) == c.Nodes()[1].Addr()
	})
	leader := c.Nodes()[0]
	writer := connectDirect(t, leader)
	if err := leader.Set(t.Context(), "synchronous_standby_names", "nobody"); err != nil {
		t.Fatal(err)
	}
	written = make(chan error, 1)
	go func() { // ends when the setting is reset; the caller waits for it
		_, err := writer.Exec(t.Context(), "insert into ahead values (1)")
		written <- err
	}()
	watch := connectDirect(t, leader)
	eventually(t, "the commit to wait for a standby", func() bool {
		return queryInt(t, watch, "select count(*) from pg_stat_activity where wait_event = 'SyncRep'") > 0
	})
	return written
}
