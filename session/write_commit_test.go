package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// TestReportedCommits checks that a read at level service sees a commit, however the server
// reported it. The follower replays late, so the read misses any commit that the proxy did not
// record.
func TestReportedCommits(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE TABLE t (i int);
		CREATE PROCEDURE commits(n int) LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (n); COMMIT; END'`, func(s *settings) {
		s.session.Policy = placement.Policy{Level: placement.LevelService}
	})
	follower := c.Nodes()[1]
	writer, listener, outside := p.dialRaw(t, nil), p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	listener.mustRun("LISTEN jobs")
	execute := func(sql string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{parse("", sql), bind("", ""), &pgproto3.Execute{}}
	}
	n := 0
	for name, commit := range map[string]func(insert string){
		"control":       func(insert string) { outside.mustRun(insert) },
		"chain":         func(insert string) { writer.mustRun("BEGIN", insert, "COMMIT AND CHAIN") },
		"one string":    func(insert string) { writer.mustRun("BEGIN; " + insert + "; END; BEGIN") },
		"then an error": func(insert string) { writer.exchange(query("BEGIN; " + insert + "; COMMIT; BEGIN; SELECT 1/0")) },
		"procedure": func(string) {
			writer.sendBatch(slices.Concat(execute(fmt.Sprintf("CALL commits(%d)", n)), execute("BEGIN"))...)
		},
		"notification": func(insert string) { outside.mustRun(insert + "; NOTIFY jobs"); listener.until("NotificationResponse") },
		"flush": func(insert string) {
			writer.mustRun("BEGIN", insert)
			for _, m := range append(execute("COMMIT"), &pgproto3.Flush{}) {
				writer.Send(m)
			}
			writer.flush()
			writer.until("CommandComplete COMMIT")
		},
	} {
		n++
		reader := p.connect(t, "")
		awaitFollower(t, reader, "SELECT count(*) FROM t")
		goOn, want := func() { pgtest.Must(t, follower.SetApplyDelay(t.Context(), 0)) }, "1"
		pgtest.Must(t, follower.SetApplyDelay(t.Context(), 5*time.Second))
		commit(fmt.Sprintf("INSERT INTO t VALUES (%d)", n))
		if name == "control" { // this commit bypassed the proxy
			want = "0"
		}
		if got := queryString(t, reader, fmt.Sprintf("SELECT count(*)::text FROM t WHERE i = %d", n)); got != want {
			t.Errorf("%s: %s rows, want %s", name, got, want)
		}
		goOn()
		writer.sendBatch()
		writer.mustRun("ROLLBACK")
		pgtest.Must(t, reader.Close(t.Context()))
	}
}

func TestChainedCommitGivesTokenAndPublishesDDL(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "CREATE TABLE t (i int); CREATE FUNCTION f() RETURNS bool LANGUAGE sql STABLE AS 'SELECT false'", nil)
	writer, reader := p.connect(t, ""), p.connect(t, "")
	awaitFollower(t, reader, "SELECT f()")
	mustExec(t, writer, "BEGIN ISOLATION LEVEL REPEATABLE READ",
		"CREATE OR REPLACE FUNCTION f() RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_xact_lock(1)'", "COMMIT AND CHAIN")
	if writer.PgConn().ParameterStatus("lsnproxy.token") == "" {
		t.Error("no token after COMMIT AND CHAIN")
	}
	if mustExec(t, reader, "SELECT f()"); servedByFollower(t, reader) {
		t.Error("the replaced function ran on a follower")
	}
	mustExec(t, writer, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE") // fails if the proxy has taken a snapshot
}

// TestCommitPublishesDDLAfterOtherEndTags has requests whose command tags look like the end of a block, followed by a command
// that commits by itself. Without the WAL stream, only the real COMMIT tells the proxy of the DDL.
func TestCommitPublishesDDLAfterOtherEndTags(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const plain = "CREATE OR REPLACE FUNCTION f() RETURNS bool LANGUAGE sql STABLE AS 'SELECT false'"
	_, p := startWithSchema(t, 1, plain, func(s *settings) { useLongWait(s); withoutWALStream(s) })
	writer, reader := p.connect(t, ""), p.connect(t, "")
	for _, request := range []string{"ROLLBACK TO a; RELEASE a", "PREPARE s AS SELECT 1; RELEASE a"} {
		mustExec(t, writer, plain, "BEGIN", "CREATE OR REPLACE FUNCTION f() RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_xact_lock(1)'", "SAVEPOINT a", request)
		awaitFollower(t, reader, "SELECT f()")
		mustExec(t, writer, "COMMIT")
		if mustExec(t, reader, "SELECT f()"); servedByFollower(t, reader) {
			t.Errorf("after %s, the replaced function ran on a follower", request)
		}
	}
}

func TestOptimisticTransactionsLoseNoUpdate(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE TABLE stock AS SELECT 0 AS n", nil)
	pgtest.Must(t, c.Nodes()[1].SetApplyDelay(t.Context(), 30*time.Millisecond))
	clients := []*rawClient{p.dialRaw(t, nil), p.dialRaw(t, map[string]string{"options": "-c lsnproxy.consistency=eventual -c lsnproxy.fallback=stale"}), dialRaw(t, c.Leader().Addr(), nil)}
	onFollower := 0
	for i := range 12 {
		r := clients[i%3]
		r.mustRun("BEGIN")
		n := r.firstRow("SELECT n FROM stock")
		if i%3 != 2 && strings.Contains(r.showVariable("node"), " follower:") {
			onFollower++
		}
		r.mustRun("UPDATE stock SET n = 1 + "+n, "COMMIT")
	}
	if clients[2].expectRow("SELECT n FROM stock", "12"); onFollower == 0 {
		t.Error("no read ran on the follower")
	}
}

func TestReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE TABLE t AS SELECT 1 AS i;
		CREATE FUNCTION writes() RETURNS void LANGUAGE sql AS 'INSERT INTO t VALUES (2)'`, func(s *settings) {
		s.session.LeaderWait = time.Second
		s.session.PolicyOf = func(database, _ string) session.Policy {
			return session.Policy{DBName: "postgres", ReadOnly: database == "ro"}
		}
	})
	r, replica := p.dialRaw(t, map[string]string{"database": "ro"}), dialRaw(t, c.Nodes()[1].Addr(), nil)
	for _, sql := range []string{
		"SELECT i FROM t", "INSERT INTO t VALUES (2)", "SELECT writes()", "SET default_transaction_read_only = off", "DELETE FROM t",
		"BEGIN READ WRITE", "ROLLBACK", "BEGIN", "SELECT pg_is_in_recovery()", "UPDATE t SET i = 2", "ROLLBACK AND CHAIN", "DELETE FROM t", "COMMIT",
		"BEGIN READ ONLY", "SET TRANSACTION READ WRITE", "ROLLBACK; DELETE FROM t", "PREPARE q AS SELECT i FROM t", "EXECUTE q", "DEALLOCATE q",
		"SET work_mem = '7MB'", "SHOW work_mem", "/* lsnproxy: consistency=leader */ SELECT pg_is_in_recovery()", "DO 'BEGIN DELETE FROM t; END'",
	} {
		want := slices.DeleteFunc(replica.exchange(query(sql)), func(line string) bool { return strings.HasPrefix(line, "ParameterStatus") })
		if got := r.exchange(query(sql)); !slices.Equal(got, want) {
			t.Errorf("%s: %q, on a replica %q", sql, got, want)
		}
	}
	pgtest.Must(t, c.Nodes()[1].Kill())
	p.awaitFollowers(t, 0)
	if got := r.exchange(query("DELETE FROM t")); !strings.HasPrefix(got[0], "ErrorResponse 57P03") {
		t.Errorf("without a follower: %q", got)
	}
}
