package session_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// createSerialTable creates a table with a serial column on the shared leader, and drops it when the test
// ends.
func createSerialTable(t *testing.T, name string) {
	t.Helper()
	conn := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, conn, "drop table if exists "+name, "create table "+name+"(id serial, a text)")
	t.Cleanup(func() { _, _ = conn.Exec(context.Background(), "drop table "+name) })
}

// showPinsAfterCatalogLoad returns why the session is pinned, once it no longer waits for the catalog.
func showPinsAfterCatalogLoad(t *testing.T, r *rawClient) (pins string) {
	t.Helper()
	eventually(t, "the catalog is loaded", func() bool {
		pins = r.showVariable("pinned")
		return !strings.Contains(pins, "definitions")
	})
	return pins
}

// TestSequenceValueIsolation checks that currval and lastval never return another session's value.
func TestSequenceValueIsolation(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_never")
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	none := "ErrorResponse 55000 lastval is not yet defined in this session"
	one.expect(query("select 1; insert into seq_never(a) values ('x')"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	two.expect(query("select lastval()"), "RowDescription", none, "ReadyForQuery I")
	two.expect(query("select currval('seq_never_id_seq')"), "RowDescription", `ErrorResponse 55000 currval of sequence "seq_never_id_seq" is not yet defined in this session`, "ReadyForQuery I")
	two.expect(query("update seq_never set a = 'y'"), "CommandComplete UPDATE 1", "ReadyForQuery I")
	two.expect(query("begin"), "CommandComplete BEGIN", "ReadyForQuery T")
	two.expect(query("select lastval()"), "RowDescription", none, "ReadyForQuery E")
	two.expect(query("rollback"), "CommandComplete ROLLBACK", "ReadyForQuery I")
}

// TestSequenceValuePinsSession checks that after one session has called lastval, nextval pins sessions until they
// run DISCARD, and that each session gets its own value.
func TestSequenceValuePinsSession(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_own")
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 3 })
	p.awaitFollowers(t, 2)
	first := p.dialRaw(t, nil)
	first.exchange(query("select lastval()"))
	sessions := []*rawClient{p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)}
	for i, r := range sessions {
		r.expect(query(fmt.Sprintf("insert into seq_own(a) values ('%d')", i)), "CommandComplete INSERT 0 1", "ReadyForQuery I")
	}
	for i, r := range sessions {
		if got := showPinsAfterCatalogLoad(t, r); got != "sequence" {
			t.Errorf("pinned by %q", got)
		}
		r.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
		for _, ask := range []string{"lastval()", "currval('seq_own_id_seq')"} {
			r.expect(query(fmt.Sprintf("select a from seq_own where id = %s", ask)), "RowDescription", fmt.Sprint("DataRow ", i), "CommandComplete SELECT 1", "ReadyForQuery I")
		}
	}
	for i, end := range []string{"discard sequences", "discard all"} {
		sessions[i].exchange(query(end))
		if got := showPinsAfterCatalogLoad(t, sessions[i]); got != "" {
			t.Errorf("pinned by %q after %s", got, end)
		}
		sessions[i].expect(query("select lastval()"), "RowDescription", "ErrorResponse 55000 lastval is not yet defined in this session", "ReadyForQuery I")
	}
}

// TestSequenceValueWithinTransaction checks that calling lastval in the same transaction as nextval pins no
// session.
func TestSequenceValueWithinTransaction(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_within")
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for _, r := range []*rawClient{one, two, one} {
		r.exchange(query("begin"))
		r.exchange(query("insert into seq_within(a) values ('x') returning id"))
		got := r.exchange(query("select count(*) from seq_within where id = lastval()"))
		if r.exchange(query("commit")); len(got) < 2 || got[1] != "DataRow 1" {
			t.Errorf("within a transaction: %q", got)
		}
		r.expect(query("insert into seq_within(a) values ('y'); select count(*) from seq_within where id = lastval()"),
			"CommandComplete INSERT 0 1", "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
		if got := r.showVariable("pinned"); got != "" {
			t.Errorf("pinned by %q", got)
		}
	}
}

// TestPreparedStatementAfterDiscardSequences checks that the responses for an already prepared statement
// arrive in order when DISCARD SEQUENCES precedes the batch.
func TestPreparedStatementAfterDiscardSequences(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_known")
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for range 2 {
		for _, r := range []*rawClient{one, two} {
			r.expect(messageTurn(parse("i", "insert into seq_known(a) values ('x')"), bind("", "i"), execute("", 0), closeMsg('S', "i"), sync),
				"ParseComplete", "BindComplete", "CommandComplete INSERT 0 1", "CloseComplete", "ReadyForQuery I")
		}
	}
}

// TestSequenceValueIsolationAfterFailure checks that another session's sequence value is not visible
// in a multi-statement query that starts by ending a failed transaction.
func TestSequenceValueIsolationAfterFailure(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_one")
	createSerialTable(t, "seq_two")
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for _, exit := range []string{"rollback", "commit", "rollback and chain", "rollback to a", "select 1"} {
		one.expect(query("insert into seq_one(a) values ('x')"), "CommandComplete INSERT 0 1", "ReadyForQuery I")
		two.exchange(query("begin"))
		two.exchange(query("savepoint a"))
		two.exchange(query("select 1/0"))
		if exit != "select 1" {
			got := two.exchange(query(exit + "; insert into seq_two(a) values ('x'); select count(*) from seq_two where id = lastval(); select currval('seq_one_id_seq')"))
			if len(got) < 6 || got[1] != "CommandComplete INSERT 0 1" || got[3] != "DataRow 1" || !strings.Contains(got[len(got)-2], "55000 currval") {
				t.Errorf("%s: %q", exit, got)
			}
		} else {
			two.expect(query(exit+"; select nextval('seq_two_id_seq')"), "ErrorResponse 25P02 current transaction is aborted, commands ignored until end of transaction block", "ReadyForQuery E")
		}
		two.exchange(query("rollback"))
		two.expect(query("begin; select currval('seq_one_id_seq')"), "CommandComplete BEGIN", "RowDescription",
			`ErrorResponse 55000 currval of sequence "seq_one_id_seq" is not yet defined in this session`, "ReadyForQuery E")
		two.exchange(query("rollback"))
	}
}

// TestSequenceValueIsolationAfterFlush checks that another session's sequence value is not visible
// after a ROLLBACK that was followed by Flush instead of Sync.
func TestSequenceValueIsolationAfterFlush(t *testing.T) {
	t.Parallel()
	createSerialTable(t, "seq_flushed")
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	one.expect(query("insert into seq_flushed(a) values ('x')"), "CommandComplete INSERT 0 1", "ReadyForQuery I")
	two.exchange(query("begin"))
	two.exchange(query("select 1/0"))
	two.exchange(messageTurn(parse("", "rollback"), bind("", ""), execute("", 0), flushMsg).readUntil("CommandComplete"))
	two.expect(messageTurn(parse("", "select lastval()"), bind("", ""), execute("", 0), sync),
		"ParseComplete", "BindComplete", "ErrorResponse 55000 lastval is not yet defined in this session", "ReadyForQuery I")
}

// TestSequenceStateIsClearedBeforeTxn uses a connection on which another session has called nextval, in a
// view. Clearing that state must not take the transaction's snapshot, after which SET TRANSACTION fails.
func TestSequenceStateIsClearedBeforeTxn(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create sequence numbers; create view drawn as select nextval('numbers')", withOneConnection)
	const level = "set transaction isolation level repeatable read"
	end := wireBytes(sync)
	for _, begin := range []string{"begin", "begin isolation level serializable", "begin; set local work_mem = 1000", "begin\nselect 1\ncommit and chain"} {
		for name, request := range map[string]turn{
			"query string": query(level + "; select lastval()"),
			"pipeline":     rawTurn(runExtended(level, "select lastval()"), end),
			"Flush":        rawTurn(runExtended(level), wireBytes(&pgproto3.Flush{}), runExtended("select lastval()"), end),
		} {
			r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
			other.mustRun("table drawn")
			r.mustRun(strings.Split(begin, "\n")...)
			if got := strings.Join(r.exchange(request), "; "); !strings.Contains(got, "CommandComplete SET") || !strings.Contains(got, "ErrorResponse 55000") {
				t.Errorf("%s, %s: %s", begin, name, got)
			}
			r.mustRun("rollback")
			_, _ = r.conn.Close(), other.conn.Close()
		}
	}
}

// TestReadsDoNotPinForSequences reads through views, policies and functions, in a role whose sessions are
// pinned by nextval. Another client must not get a value that such a read has drawn.
func TestReadsDoNotPinForSequences(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create sequence numbers; create table members (id serial, comment text); create table checked (v int check (nextval('numbers') > 0));
		create schema other; create view other.orders as select nextval('numbers'); create table orders (v int);
		create function is_member() returns bool language plpgsql as 'begin return exists (select comment from members); end';
		create function enroll() returns void language plpgsql as 'begin insert into members default values; end';
		create table guarded (); create policy p on guarded using (is_member())`, withOneConnection)
	p.dialRaw(t, nil).exchange(query("select lastval()"))
	for sql, want := range map[string]string{
		"table orders": "", "table other.orders": "", "table guarded": "", "select is_member()": "", "select is_member() from members": "",
		"select enroll()": "sequence", "insert into checked values (1)": "sequence", "do 'begin perform enroll(); end'": "sequence",
	} {
		r := p.dialRaw(t, nil)
		r.mustRun(sql)
		if got := r.showVariable("pinned"); got != want {
			t.Errorf("%s: pinned by %q, want %q", sql, got, want)
		}
		_ = r.conn.Close()
		if got := p.dialRaw(t, nil).firstRow("select lastval()"); !strings.Contains(got, "ErrorResponse 55000") {
			t.Errorf("after %s, another client gets %s", sql, got)
		}
	}
}

// While the catalog is reloaded, as after DDL or a leader change, no table is known to lack a sequence.
func TestCatalogReloadPinsOnlyForRealSequences(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table plain (n int); create table numbered (id serial)", func(s *settings) { s.pool.Size = 12 })
	p.dialRaw(t, nil).exchange(query("select lastval()"))
	const plain, numbered = "insert into plain values (1)", "insert into numbered default values"
	cases := []struct {
		requests [][]string // the statements before each Sync
		want     string
	}{
		{[][]string{{plain}}, ""},
		{[][]string{{plain, plain}}, ""},
		{[][]string{{"begin", plain}, {"commit"}}, ""},
		{[][]string{{numbered}, {"discard sequences"}}, ""},
		{[][]string{{numbered}}, "sequence"},
		{[][]string{{plain, numbered}}, "sequence"},
		{[][]string{{plain, "select nextval('numbered_id_seq')"}}, "sequence"},
		{[][]string{{"discard sequences"}, {"begin", numbered}, {"commit"}}, "sequence"},
	}
	locker := connectDirect(t, c.Leader())
	mustExec(t, locker, "begin", "lock table pg_catalog.pg_policy") // blocks catalog loads
	p.dialRaw(t, nil).mustRun("create table other (n int)")
	var clients []*rawClient
	for _, c := range cases {
		r := p.dialRaw(t, nil)
		clients = append(clients, r)
		for _, statements := range c.requests {
			if got := fmt.Sprint(r.exchange(pipelineTurn(statements...))); strings.Contains(got, "ErrorResponse") {
				t.Fatal(statements, got)
			}
		}
	}
	mustExec(t, locker, "rollback")
	for i, c := range cases {
		if got := showPinsAfterCatalogLoad(t, clients[i]); got != c.want {
			t.Errorf("%q: pinned by %q, want %q", c.requests, got, c.want)
		}
		if got := clients[i].firstRow("select lastval()"); strings.Contains(got, "55000") != (c.want == "") {
			t.Errorf("%q: lastval gives %s", c.requests, got)
		}
	}
}

func TestOutdatedCatalogDecidesNoSequencePin(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed (id int); create table plain (id int); create sequence numbers", nil)
	changed, plain := p.dialRaw(t, nil), p.dialRaw(t, nil)
	changed.mustRun("insert into changed values (0)")
	changed.exchange(query("select lastval()"))
	locker := connectDirect(t, c.Leader())
	mustExec(t, locker, "begin", "lock table pg_catalog.pg_policy") // blocks catalog loads
	p.dialRaw(t, nil).mustRun("alter table changed alter id set default nextval('numbers')")
	changed.mustRun("insert into changed default values")
	plain.mustRun("insert into plain default values")
	time.Sleep(6 * time.Second) // longer than other statements wait for the catalog
	mustExec(t, locker, "rollback")
	for r, want := range map[*rawClient]string{changed: "sequence", plain: ""} {
		if got := showPinsAfterCatalogLoad(t, r); got != want {
			t.Errorf("pinned by %q, want %q", got, want)
		}
	}
}

// After a session has used a second connection, currval on the first must not return an outdated value.
func TestCurrvalNeverReturnsAnEarlierValue(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const insert, view = "insert into numbered default values", "select * from next"
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	mustExec(t, connectDirect(t, c.Leader()), "create table numbered (id serial); create table plain (id int); create view next as select nextval('numbered_id_seq')")
	for _, statements := range [][2]string{{insert, insert}, {insert, view}, {view, insert}, {insert, "discard all"}, {insert, "select 1; discard sequences"}} {
		t.Run(strings.Join(statements[:], ", then "), func(t *testing.T) {
			p := startProxy(t, c, func(s *settings) { s.pool.Size = 2 })
			p.awaitFollowers(t, 1)
			p.awaitCatalog(t)
			p.awaitRelationMap(t, "postgres") // a reload of the catalog would keep the session on its connection
			p.awaitCatalog(t)
			// A connection is reserved for the client that got its process ID, until that client leaves.
			reserving := []*rawClient{p.dialRaw(t, nil), p.dialRaw(t, nil)}
			r, others := p.dialRaw(t, nil), []*rawClient{p.dialRaw(t, nil), p.dialRaw(t, nil)}
			for _, client := range reserving {
				client.Send(&pgproto3.Terminate{})
				client.flush()
				_, _ = client.Receive() // returns when the proxy has closed the connection
			}
			locker := connectDirect(t, c.Leader())
			mustExec(t, locker, "select pg_advisory_lock(0), pg_advisory_lock(1)")
			for i, other := range others {
				r.mustRun(statements[i])
				// The other session occupies that connection without calling nextval.
				other.Send(&pgproto3.Query{String: fmt.Sprintf("insert into plain select 1 from pg_advisory_xact_lock(%d)", i)})
				other.flush()
				eventually(t, "the other session waits", func() bool {
					return queryInt(t, locker, "select count(*) from pg_stat_activity where wait_event = 'advisory'") == i+1
				})
			}
			mustExec(t, locker, "select pg_advisory_unlock(0)")
			others[0].untilReady()
			r.expect(query("select currval('numbered_id_seq')"), "RowDescription",
				`ErrorResponse 55000 currval of sequence "numbered_id_seq" is not yet defined in this session`, "ReadyForQuery I")
			mustExec(t, locker, "select pg_advisory_unlock(1)")
			others[1].untilReady()
		})
	}
}
