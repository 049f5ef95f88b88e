package session_test

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestFailedDeallocateLeavesNothing fails a DEALLOCATE inside a transaction. Its client and the connection's next client
// then use the same name, as all PHP PDO processes do. The direct connection is the control.
func TestFailedDeallocateLeavesNothing(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	badBind := messageTurn(parse("", "deallocate m"), &pgproto3.Bind{Parameters: [][]byte{nil}}, execute("", 0), sync)
	for name, dial := range map[string]func() *rawClient{
		"direct": func() *rawClient { return dialRaw(t, c.Leader().Addr(), nil) },
		"proxy":  func() *rawClient { return p.dialRaw(t, nil) },
	} {
		for _, failing := range []turn{query("deallocate m()"), badBind} {
			for _, afterwards := range []string{"select 'first'", "execute m", "deallocate m", "deallocate n"} {
				first, next := dial(), dial()
				first.sendBatch(parse("m", "select 'first'"), parse("n", "select 1"))
				first.mustRun("begin", "insert into t values (1)", "savepoint s")
				first.exchange(failing)
				first.mustRun("rollback to s")
				if afterwards == "execute m" {
					first.expectRow(afterwards, "first")
				}
				first.mustRun(afterwards, "commit")

				next.mustRun("begin", "insert into t values (2)", "savepoint s")
				next.expectErrorAndStatus(query("execute m"), "26000", "E")
				next.mustRun("rollback to s")
				next.sendBatch(parse("m", "select 'next'"))
				next.mustRun("deallocate m")
				if got := next.exchange(query("commit")); !slices.Contains(got, "CommandComplete COMMIT") {
					t.Errorf("%s, after %s: %q", name, afterwards, got)
				}
				_, _ = first.conn.Close(), next.conn.Close()
			}
		}
	}
}

// TestDeallocateKeepsConn checks that the connection is closed only if the DEALLOCATE fails.
func TestDeallocateKeepsConn(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	r := p.dialRaw(t, nil)
	beginAndFindBackend := func() string { // pg_backend_pid would pin the session
		r.mustRun("begin", "insert into t values (1)")
		return r.firstRow("select pid from pg_locks where relation = 't'::regclass and mode = 'RowExclusiveLock'")
	}
	for sql, kept := range map[string]bool{"deallocate m": true, "deallocate all": true, "deallocate m()": false} {
		r.mustRun("rollback", "deallocate all")
		r.sendBatch(parse("m", "select 1"))
		before := beginAndFindBackend()
		r.exchange(query(sql))
		r.mustRun("rollback")
		if (beginAndFindBackend() == before) != kept {
			t.Errorf("%s: want the connection kept: %v", sql, kept)
		}
	}
}

// TestConnWithoutSharedStatementIsClosed drops a shared statement without the proxy's knowledge. The error that this causes
// in a transaction must be the last one.
func TestConnWithoutSharedStatementIsClosed(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create table t (v int);
		create function drops() returns void language plpgsql as $$ declare n text; begin
			execute 'select name from pg_prep' || 'ared_statements where statement like ''%victim%''' into n;
			execute format('deal' || 'locate %I', n);
		end $$`, withOneConnection)
	r := p.dialRaw(t, nil)
	run := messageTurn(bind("", "m"), execute("", 0), sync)
	r.sendBatch(parse("m", "insert into t values (1) returning 'victim'"))
	r.mustRun("begin")
	r.exchange(run)
	r.mustRun("select drops()")
	r.expectErrorAndStatus(run, "26000", "E")
	r.mustRun("rollback", "begin")
	if got := r.exchange(run); !slices.Contains(got, "DataRow victim") {
		t.Errorf("the next transaction: %q", got)
	}
}
