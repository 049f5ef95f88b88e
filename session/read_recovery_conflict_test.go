package session_test

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// conflictFixture is a proxy in front of a follower that cancels conflicting reads at once.
type conflictFixture struct {
	p                *proxy
	leader, follower *pgx.Conn // direct connections
}

// TestRecoveryConflicts makes the leader remove data that a read on the follower still needs, and
// checks what the client sees.
func TestRecoveryConflicts(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"max_standby_streaming_delay": "0"}})
	f := &conflictFixture{p: startProxy(t, c, useLongWait), leader: connectDirect(t, c.Nodes()[0]), follower: connectDirect(t, c.Nodes()[1])}
	f.p.awaitFollowers(t, 1)
	mustExec(t, f.leader, "create table seen as select generate_series(1, 100) as i", "create table locked(i int)")
	awaitFollower(t, f.p.connectWithVars(t, ""), "select count(*) from seen, locked")

	t.Run("nothing was answered", f.testBeforeFirstRow)
	t.Run("rows were answered", f.testAfterRows)
	t.Run("in a transaction", f.testInTransaction)
	t.Run("idle in a transaction", f.testIdleInTransaction)
	t.Run("idle in an optimistic transaction", f.testIdleOptimistic)
	t.Run("database dropped", f.testDroppedDatabase)
	t.Run("lock replayed", f.testReplayedLock)
}

// vacuumRows makes the leader vacuum rows that a snapshot on the follower may still need.
func (f *conflictFixture) vacuumRows(t *testing.T) {
	mustExec(t, f.leader, "update seen set i = i", "vacuum seen")
}

// hasBackend reports whether the follower has a backend of the application in the given state, a LIKE
// pattern.
func (f *conflictFixture) hasBackend(t *testing.T, app, state string) bool {
	return queryInt(t, f.follower, "select count(*) from pg_stat_activity where application_name = '"+app+"' and state like '"+state+"'") > 0
}

// startOnFollower starts a statement in a goroutine and waits until the follower runs it. The returned channel
// receives the statement's result.
func (f *conflictFixture) startOnFollower(t *testing.T, conn *pgx.Conn, app, sql string) <-chan error {
	t.Helper()
	result := make(chan error, 1)
	go func() { // ends with the statement, which the test waits for
		_, err := conn.Exec(t.Context(), sql)
		result <- err
	}()
	eventually(t, "on the follower: "+sql, func() bool { return f.hasBackend(t, app, "active") })
	return result
}

// testBeforeFirstRow checks that after ERROR 40001 before any row, the read is retried on the leader.
func (f *conflictFixture) testBeforeFirstRow(t *testing.T) {
	before := f.p.server.Stat().Replays["40001"]
	conn := f.p.connect(t, "application_name=unanswered")
	result := f.startOnFollower(t, conn, "unanswered", "select count(*), pg_sleep(2) from seen")
	f.vacuumRows(t)
	if err := <-result; err != nil {
		t.Error(err)
	}
	if n := f.p.server.Stat().Replays["40001"] - before; n != 1 {
		t.Errorf("run again on the leader %d times", n)
	}
	awaitFollower(t, conn, "select count(*) from seen")
}

// testAfterRows checks that ERROR 40001 after some rows reaches the client, and that the session
// continues.
func (f *conflictFixture) testAfterRows(t *testing.T) {
	conn := f.p.connect(t, "application_name=answered")
	rows, err := conn.Query(t.Context(), "select repeat('x', 10000), pg_sleep(0.1) from seen")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for ; rows.Next(); n++ {
		if n == 0 {
			f.vacuumRows(t)
		}
	}
	if sqlState(rows.Err()) != "40001" || n == 0 {
		t.Errorf("%d rows, then %v", n, rows.Err())
	}
	mustExec(t, conn, "select count(*) from seen")
}

// testInTransaction checks that ERROR 40001 fails a transaction on a follower, as on a direct
// connection.
func (f *conflictFixture) testInTransaction(t *testing.T) {
	conn := f.p.connect(t, "application_name=within&default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "begin isolation level repeatable read read only", "select count(*) from seen")
	result := f.startOnFollower(t, conn, "within", "select count(*), pg_sleep(10) from seen")
	f.vacuumRows(t)
	if err := <-result; sqlState(err) != "40001" {
		t.Errorf("told %v", err)
	}
	got := errorCode(t, conn, "select 1")
	if got == "40001" { // the follower signalled the backend again before it had aborted, and so terminated it
		got = errorCode(t, conn, "select 1")
	}
	if got != "25P02" {
		t.Errorf("the next statement: %q", got)
	}
	mustExec(t, conn, "rollback", "select count(*) from seen")
}

// testIdleInTransaction checks that FATAL 40001 ends the server's session and the transaction, but not
// the client's session.
func (f *conflictFixture) testIdleInTransaction(t *testing.T) {
	conn := f.p.connect(t, "application_name=idle&default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "begin isolation level repeatable read read only", "select count(*) from seen")
	if !f.hasBackend(t, "idle", "idle in%") {
		t.Fatal("the transaction is not on the follower")
	}
	f.vacuumRows(t)
	eventually(t, "the end of the server's session", func() bool { return !f.hasBackend(t, "idle", "idle in%") })
	if got := errorCode(t, conn, "select count(*) from seen"); got != "40001" {
		t.Errorf("told %q", got)
	}
	if got := errorCode(t, conn, "select 1"); got != "25P02" {
		t.Errorf("behind it: %q", got)
	}
	mustExec(t, conn, "rollback", "select count(*) from seen")
}

// An optimistic transaction holds no lock on a follower between its reads, so replay has nothing to cancel.
func (f *conflictFixture) testIdleOptimistic(t *testing.T) {
	conn := f.p.connectWithVars(t, "optimistic=on")
	mustExec(t, conn, "set application_name = 'optimistic'", "begin", "select count(*) from locked")
	if !servedByFollower(t, conn) || f.hasBackend(t, "optimistic", "idle in%") {
		t.Fatal("the read was not on the follower, or has left a transaction there")
	}
	mustExec(t, f.leader, "delete from locked", "insert into locked values (1)", "alter table locked add note text")
	if n := queryInt(t, conn, "select count(*) from locked"); n != 1 {
		t.Errorf("%d rows", n)
	}
	mustExec(t, conn, "insert into locked values (2)", "commit")
}

// testDroppedDatabase checks reads in a database that is dropped, which ends the follower's sessions with FATAL
// 57P04.
func (f *conflictFixture) testDroppedDatabase(t *testing.T) {
	mustExec(t, f.leader, "create database doomed")
	inDoomed := func(app string) *pgx.Conn {
		url := strings.Replace(f.p.url("default_query_exec_mode=simple_protocol&application_name="+app), "/postgres?", "/doomed?", 1)
		var conn *pgx.Conn
		eventually(t, "a session in the database", func() (ok bool) {
			var err error
			conn, err = pgx.Connect(t.Context(), url)
			return err == nil
		})
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		return conn
	}
	idle, running := inDoomed("doomed1"), inDoomed("doomed2")
	awaitFollower(t, idle, "select count(*) from pg_class")
	mustExec(t, idle, "begin isolation level repeatable read read only", "select count(*) from pg_class")
	result := f.startOnFollower(t, running, "doomed2", "select count(*), pg_sleep(10) from pg_class")
	mustExec(t, f.leader, "drop database doomed with (force)")
	if err := <-result; sqlState(err) != "3D000" { // from the leader, where the read was to be retried
		t.Errorf("the running read is told %v", err)
	}
	eventually(t, "the end of the server's session", func() bool { return !f.hasBackend(t, "doomed1", "%") })
	if got := errorCode(t, idle, "select count(*) from pg_class"); got != "57P04" {
		t.Errorf("the idle transaction is told %q", got)
	}
	mustExec(t, idle, "rollback")
	if got := errorCode(t, idle, "select 1"); got != "3D000" {
		t.Errorf("behind it: %q", got)
	}
}

// testReplayedLock checks that a read on a follower waits for a lock held on the leader, as it would there.
func (f *conflictFixture) testReplayedLock(t *testing.T) {
	conn := f.p.connect(t, "application_name=waits&default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "set statement_timeout = '300ms'")
	awaitFollower(t, conn, "select count(*) from locked")
	rows := queryInt(t, f.leader, "select count(*) from locked")
	mustExec(t, f.leader, "begin", "lock table locked in access exclusive mode", "insert into locked values (3)")
	mustExec(t, f.p.connectWithVars(t, ""), "select pg_logical_emit_message(true, '', '')") // flushes the lock's WAL record
	eventually(t, "the lock on the follower", func() bool {
		return queryInt(t, f.follower, "select count(*) from pg_locks where relation = 'locked'::regclass and mode = 'AccessExclusiveLock'") > 0
	})
	if got := errorCode(t, conn, "select count(*) from locked"); got != "57014" {
		t.Errorf("with a timeout: %q", got)
	}
	mustExec(t, conn, "set statement_timeout = 0")
	result := f.startOnFollower(t, conn, "waits", "select count(*) from locked")
	select {
	case err := <-result:
		t.Errorf("it did not wait: %v", err)
	case <-time.After(100 * time.Millisecond):
	}
	mustExec(t, f.leader, "commit")
	if err := <-result; err != nil {
		t.Error(err)
	}
	eventually(t, "the row", func() bool { return queryInt(t, conn, "select count(*) from locked") == rows+1 })
}

// TestRecoveryDeadlock makes a read wait for a lock that replay holds, while replay waits for a
// page that the read has pinned. The follower reports a deadlock, and the read must be retried on
// the leader.
func TestRecoveryDeadlock(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	leader, locker := connectDirect(t, sharedCluster(t).Nodes()[0]), connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, leader, "create table locked_later(i int)", "create table pinned with (autovacuum_enabled = off) as select generate_series(1, 100) as i",
		`create function looks(i int, nap float) returns bigint stable language plpgsql as
			'begin perform pg_sleep(nap) where i = 1; return (select count(*) from locked_later); end'`,
		"delete from pinned where i > 50")
	// An older transaction, such as an ANALYZE, would make replay wait for the reader's snapshot instead of its pin.
	afterDelete := queryInt(t, leader, "select txid_snapshot_xmax(txid_current_snapshot())")
	followers := []*pgx.Conn{connectDirect(t, sharedCluster(t).Nodes()[1]), connectDirect(t, sharedCluster(t).Nodes()[2])}
	for _, follower := range followers {
		eventually(t, "older transactions have ended", func() bool {
			return queryInt(t, follower, "select txid_snapshot_xmin(txid_current_snapshot())") >= afterDelete
		})
	}
	conn := p.connect(t, "application_name=deadlock")
	awaitFollower(t, conn, "select sum(looks(i, 0)) from pinned")
	before := p.server.Stat().Replays["40P01"]
	result := make(chan error, 1)
	go func() { // ends with the statement, which the test waits for
		_, err := conn.Exec(t.Context(), "select sum(looks(i, 3)) from pinned")
		result <- err
	}()
	var follower *pgx.Conn
	var reader int
	eventually(t, "the read on a follower", func() bool {
		for _, follower = range followers {
			reader = queryInt(t, follower, "select coalesce(max(pid), 0) from pg_stat_activity where wait_event = 'PgSleep' and application_name = 'deadlock'")
			if reader != 0 {
				return true
			}
		}
		return false
	})
	pgtest.Must(t, syscall.Kill(reader, syscall.SIGSTOP))
	defer func() { _ = syscall.Kill(reader, syscall.SIGCONT) }()
	mustExec(t, locker, "begin", "lock table locked_later")
	eventually(t, "replay waits for the page", func() bool {
		// VACUUM removes nothing while an older snapshot exists, so it is repeated. The DDL flushes its WAL.
		mustExec(t, leader, "vacuum pinned", "create table flushed()", "drop table flushed")
		return queryInt(t, follower, "select count(*) from pg_stat_activity where wait_event in ('BufferPin', 'BufferCleanup')") == 1 // renamed in PostgreSQL 19
	})
	pgtest.Must(t, syscall.Kill(reader, syscall.SIGCONT))
	eventually(t, "the read is run again", func() bool { return p.server.Stat().Replays["40P01"] > before })
	mustExec(t, locker, "rollback")
	if err := <-result; err != nil {
		t.Error(err)
	}
	mustExec(t, leader, "drop function looks", "drop table pinned, locked_later")
}
