package session_test

import (
	"bytes"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestInternalErrorInTxnIsReported makes a query fail that the proxy runs after a client's statement. That statement must get
// the error. Otherwise COMMIT would roll back without one, or a driver's rollback to its last savepoint would undo the statement.
func TestInternalErrorInTxnIsReported(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table t (note text); create role app login; grant all on t to app;
		create function resets() returns text language plpgsql as $$ begin set local work_mem to default; return ''; end $$;
		create function runs(sql text) returns text language plpgsql as $$ begin execute sql; return ''; end $$;
		revoke select on pg_settings, pg_prepared_statements from public`, withOneConnection)
	leader := dialRaw(t, c.Leader().Addr(), nil)
	app := map[string]string{"user": "app", "options": "-c work_mem=9MB"}
	for _, x := range []struct {
		params       map[string]string
		before, last string
	}{
		{app, "select", "insert into t values ('please reset all passwords')"}, // its text makes the proxy query pg_settings
		{app, "select", "insert into t values (resets())"},
		{app, "select", "insert into t values (runs('select'))"}, // it may run DEALLOCATE ALL
		{map[string]string{"options": "-c session_replication_role=replica"}, "set local role app", "reset all"},
	} {
		for _, request := range []turn{query(x.last), pipelineTurn(x.last)} {
			r := p.dialRaw(t, x.params)
			r.sendBatch(parse("named", "select 1"))
			r.mustRun("begin", x.before, "insert into t values ('kept')", "savepoint s")
			r.expectErrorAndStatus(request, "42501", "E")
			r.mustRun("rollback to s; commit")
			leader.expectRow("with d as (delete from t returning note) select string_agg(note, ',') from d", "kept")
			_ = r.conn.Close()

			for _, commit := range []turn{query("commit"), pipelineTurn("commit")} {
				r = p.dialRaw(t, x.params)
				r.sendBatch(parse("named", "select 1"))
				r.mustRun("begin", x.before)
				r.exchange(request) // as if the driver had missed the error
				r.expectErrorAndStatus(commit, "25P02", "I")
				r.mustRun("begin", "select txid_current()", "commit")
				_ = r.conn.Close()
			}
		}
	}
	r := p.dialRaw(t, app)
	r.expectErrorAndStatus(query("begin; insert into t values (resets())"), "42501", "E")
	r.expectErrorAndStatus(query("select 1; commit"), "25P02", "E")
}

// expectErrorAndStatus checks the SQLSTATE of a request's error, and the transaction status after it.
func (r *rawClient) expectErrorAndStatus(request turn, code, status string) {
	r.t.Helper()
	if got := strings.Join(r.exchange(request), "; "); !strings.Contains(got, "ErrorResponse "+code) || !strings.HasSuffix(got, "ReadyForQuery "+status) {
		r.t.Errorf("%q: got %s, want %s and status %s", request.bytes(), got, code, status)
	}
}

// pipelineTurn returns a request that runs the statements with the extended protocol, and has one Sync.
func pipelineTurn(statements ...string) turn {
	var messages []pgproto3.FrontendMessage
	for _, sql := range statements {
		messages = append(messages, extendedMessages(sql)...)
	}
	return messageTurn(append(messages, sync)...)
}

// TestCancelAfterStatementIsIgnored cancels while the proxy runs a query after a client's statement in a transaction.
func TestCancelAfterStatementIsIgnored(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (note text)", nil)
	conn, locker, leader := p.connect(t, "work_mem=9MB"), dialRaw(t, c.Leader().Addr(), nil), dialRaw(t, c.Leader().Addr(), nil)
	mustExec(t, conn, "begin", "insert into t values ('')")
	pid := leader.firstRow("select pid from pg_locks where relation = 't'::regclass and mode = 'RowExclusiveLock'")
	locker.mustRun("begin", "lock pg_settings")
	done := make(chan error, 1)
	go func() { _, err := conn.Exec(t.Context(), "insert into t values ('reset all')"); done <- err }()
	eventually(t, "the proxy's query waits", func() bool {
		return leader.firstRow("select count(*) from pg_locks where not granted and pid = "+pid) == "1"
	})
	pgtest.Must(t, conn.PgConn().CancelRequest(t.Context()))
	locker.mustRun("commit")
	pgtest.Must(t, <-done)
	mustExec(t, conn, "commit")
	leader.expectRow("select count(*) from t", "2")
}

// TestErrorBesideShowIsReported makes the RESET fail that the proxy runs before a SHOW of its variable.
func TestErrorBesideShowIsReported(t *testing.T) {
	t.Parallel()
	addr := startTCPRelay(t, sharedCluster(t).Leader().Addr(), func(client, up net.Conn) {
		go copyWithFilter(up, client, func(b []byte) ([]byte, bool) {
			return bytes.ReplaceAll(b, []byte("RESET lsnproxy.node"), []byte("WRONG lsnproxy.node")), false
		})
		go copyWithFilter(client, up, func(b []byte) ([]byte, bool) { return b, false })
	})
	p := startProxy(t, nil, func(s *settings) { s.addresses = []string{addr} })
	p.awaitFollowers(t, 0)
	r := p.dialRaw(t, nil)
	for _, show := range []turn{query("show lsnproxy.node"), pipelineTurn("show lsnproxy.node"), pipelineTurn("commit", "show lsnproxy.node")} {
		r.mustRun("begin", "select txid_current()", "savepoint s")
		r.expectErrorAndStatus(show, "42601", "E")
		r.mustRun("rollback to s", "commit")
	}
}

// TestIgnoredParseErrorLeavesTxnUsable makes the proxy prepare a statement under its original time zone, which fails.
// The client has not used that statement, so its transaction must go on.
func TestIgnoredParseErrorLeavesTxnUsable(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table dropped (v int)", nil)
	r := p.dialRaw(t, nil)
	r.sendBatch(parse("s", "select v from dropped where now() > '2020-01-02'"))
	r.mustRun("drop table dropped", "begin", "select txid_current()", "set local timezone = 'Asia/Tokyo'", "prepare n as select 1")
	r.expectRow("execute n", "1")
}

// TestPreparingTxnEndRunsNothing prepares COMMIT or ROLLBACK in a request of its own, as psycopg does. The proxy must not
// query the settings then: that could abort the transaction without an error, or commit it on a follower.
func TestPreparingTxnEndRunsNothing(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table t (v int); create role app login; grant all on t to app;
		revoke select on pg_settings from public`, nil)
	run := []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: "end"}, execute("", 0)}

	r := p.dialRaw(t, map[string]string{"user": "app"})
	r.mustRun("begin", "set work_mem = '5MB'", "insert into t values (1)")
	r.sendBatch(parse("rows", "values (1), (2)"), &pgproto3.Bind{DestinationPortal: "open", PreparedStatement: "rows"}, execute("open", 1))
	r.sendBatch(execute("open", 1), parse("", "commit"))
	r.sendBatch(parse("end", "commit"))
	r.sendBatch(run...)
	dialRaw(t, c.Leader().Addr(), nil).expectRow("select count(*) from t", "1")

	r = p.dialRaw(t, nil)
	startTxnOnFollower(t, p, r, query("set work_mem = '5MB'"))
	r.sendBatch(parse("end", "rollback"))
	r.sendBatch(run...)
	r.expectRow("show work_mem", "4MB")
}

// TestCancelledSettingsQueryLeavesNoTxn cancels the query for the settings that a transaction has made on a follower.
// Neither that client nor the next user of the connection may find a failed transaction.
func TestCancelledSettingsQueryLeavesNoTxn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	locker, follower := dialRaw(t, c.Leader().Addr(), nil), dialRaw(t, c.Followers()[0].Addr(), nil)
	const locks = " from pg_locks where relation = 'pg_settings'::regclass and "
	for _, client := range []*rawClient{other, r} { // with equal settings, nothing is applied between the clients
		client.mustRun("set work_mem = '8MB'")
	}
	startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
	r.mustRun("set work_mem = '8MB'")
	backend := follower.firstRow("select pid from pg_stat_activity where state = 'idle in transaction'")

	locker.mustRun("begin", "lock pg_settings", "select pg_switch_wal()")
	eventually(t, "the follower has the lock", func() bool {
		return follower.firstRow("select count(*)"+locks+"mode = 'AccessExclusiveLock'") == "1"
	})
	done := make(chan []string, 1)
	go func() { done <- r.exchange(query("commit")) }()
	eventually(t, "the cancel", func() bool {
		return follower.firstRow("select count(pg_cancel_backend(pid))"+locks+"not granted and pid = "+backend) == "1"
	})
	locker.mustRun("commit")
	<-done
	for _, next := range []*rawClient{other, r} {
		next.expectOnFollower("select current_setting('work_mem')", "8MB")
	}
}
