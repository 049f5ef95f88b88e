package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMovedTxnLeavesNoClientNames moves a transaction whose follower connection has statements under its client's names.
// The next user of that connection has another statement of the same name.
func TestMovedTxnLeavesNoClientNames(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	for _, sql := range []string{"select count(*) from pg_prepared_statements", "prepare z as select 1"} {
		first, next := p.dialRaw(t, nil), p.dialRaw(t, nil)
		first.sendBatch(parse("s", "select 'first'"))
		next.sendBatch(parse("s", "select 'next'"))
		startTxnOnFollower(t, p, first, query("select now()"))
		first.sendBatch(parse("q", sql))
		first.sendBatch(bind("", "q"), execute("", 0))
		first.mustRun("commit")
		_ = first.conn.Close()
		eventually(t, "a run on the follower", func() bool {
			if got := strings.Join(next.sendBatch(bind("", "s"), execute("", 0)), "; "); !strings.Contains(got, "DataRow next") {
				t.Fatalf("after %s: %s", sql, got)
			}
			return strings.Contains(next.showVariable("node"), " follower:")
		})
	}
}

// TestTxnMovesAfterDeallocate runs DEALLOCATE beside a cursor, as psycopg does by itself, and then needs the leader.
func TestTxnMovesAfterDeallocate(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	other := p.dialRaw(t, nil)
	other.sendBatch(parse("s", "select 'other' from txid_current()"))
	for _, request := range []turn{
		query("deallocate m"), query("deallocate all"), pipelineTurn("deallocate m"), pipelineTurn("deallocate all"),
		messageTurn(parse("", "deallocate all"), bind("p", ""), execute("p", 0), &pgproto3.Close{ObjectType: 'P', Name: "p"}, sync),
	} {
		for _, last := range []string{"select pg_advisory_xact_lock(1)", "commit; insert into t values (1)"} {
			r := p.dialRaw(t, nil)
			other.sendBatch(bind("", "s"), execute("", 0))
			r.sendBatch(parse("m", "select 2"))
			startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
			r.exchange(request)
			r.mustRun("close c", last, "rollback")
			r.expectErrorAndStatus(messageTurn(bind("", "m"), execute("", 0), sync), "26000", "I")
			_ = r.conn.Close()
			if got := strings.Join(other.sendBatch(bind("", "s"), execute("", 0)), "; "); !strings.Contains(got, "DataRow other") {
				t.Fatalf("another client after %q: %s", request.bytes(), got)
			}
		}
	}
}

// TestMoveRepeatsNoStatementThatUsesNames ends a transaction that must keep its follower's snapshot with a string that
// could take it to the leader. There, its commands for prepared statements would fail, or drop other clients' statements.
func TestMoveRepeatsNoStatementThatUsesNames(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	other := p.dialRaw(t, nil)
	other.sendBatch(parse("s", "select 'other' from txid_current()"))
	for _, x := range []struct {
		sql  []string
		kept bool
	}{
		{[]string{"deallocate m"}, false},
		{[]string{"deallocate all"}, false},
		{[]string{"deallocate m", "select 1"}, false},
		{[]string{"select 1", "deallocate all"}, false},
		{[]string{"execute m"}, true},
	} {
		sql := x.sql
		for _, end := range []string{"commit; select 'ended'", "rollback; select 'ended'"} {
			r := p.dialRaw(t, nil)
			other.sendBatch(bind("", "s"), execute("", 0))
			r.sendBatch(parse("m", "select 2"))
			eventually(t, "a transaction on the follower", func() bool {
				r.mustRun("rollback", beginRepeatable, "table t")
				return p.holdsFollowerConn(t)
			})
			r.exchange(pipelineTurn(sql...))
			if got := strings.Join(r.exchange(query(end)), "; "); !strings.Contains(got, "DataRow ended") {
				t.Fatalf("%s after %s: %s", end, sql, got)
			}
			if got := r.sendBatch(bind("", "m"), execute("", 0)); slices.Contains(got, "DataRow 2") != x.kept {
				t.Errorf("the statement after %s and %s: %s", sql, end, got)
			}
			_ = r.conn.Close()
			if got := strings.Join(other.sendBatch(bind("", "s"), execute("", 0)), "; "); !strings.Contains(got, "DataRow other") {
				t.Fatalf("another client after %s: %s", sql, got)
			}
		}
	}
}

// TestPinnedFailedTxnReadsFreshRows rolls back and reads in one request, after the transaction has used its
// statements' names on a follower.
func TestPinnedFailedTxnReadsFreshRows(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t as select 0 v", nil)
	const read = "select v from t"
	writer := p.dialRaw(t, nil)
	for _, pins := range []turn{query("execute m"), pipelineTurn("deallocate m", "select 1")} {
		for _, end := range []turn{query("rollback; " + read), query("rollback to a; " + read), pipelineTurn("commit", read), pipelineTurn("rollback to a", read)} {
			r := p.dialRaw(t, nil)
			r.sendBatch(parse("m", "select 2"))
			startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
			r.exchange(pins)
			r.mustRun("savepoint a")
			r.expectErrorAndStatus(query("select 1/0"), "22012", "E")
			resume := stopReplayFor(t, c.Followers()[0], time.Second)
			want := writer.firstRow("update t set v = v + 1 returning v")
			if got := r.exchange(end); !slices.Contains(got, "DataRow "+want) {
				t.Errorf("%q after %q: %q, want %s", end.bytes(), pins.bytes(), got, want)
			}
			resume()
			_ = r.conn.Close()
		}
	}
}
