package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestStatementIsPreparedAtItsPlace runs a statement that its connection lacks behind other messages, after
// each event that makes the proxy do more than a Parse. A direct connection gives the expected responses.
func TestStatementIsPreparedAtItsPlace(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create schema tenant; create table tenant.own as select 1 i; create table placed as select 1 i", withOneConnection)
	const read = "select i, extract(epoch from timestamptz '2024-01-01 00:00'), ('{NULL}'::text[])[1] from placed where length($1) > 0 for share"
	run, end := wireBytes(bind("", "s", "x"), execute("", 0)), wireBytes(sync)
	after := rawTurn(runExtended("select current_setting('timezone'), current_setting('array_nulls'), current_user"), end)
	inTxn := func(parts ...[]byte) []turn {
		return []turn{query("begin"), rawTurn(append(parts, end)...), after, query("commit"), after}
	}
	changedType := false
	for name, turns := range map[string][]turn{
		"alone":           {rawTurn(run, end), after},
		"SET TRANSACTION": inTxn(runExtended("set transaction isolation level repeatable read"), run),
		"LOCK":            inTxn(runExtended("lock placed"), run, run),
		"SET LOCAL":       inTxn(runExtended("set local time zone 'America/Lima'", "set local array_nulls = off"), run),
		"SET LOCAL ROLE":  inTxn(runExtended("set local role postgres"), run),
		"SET":             inTxn(runExtended("set time zone 'America/Lima'"), run),
		"computed name":   {rawTurn(runExtended("select set_config('time' || 'zone', 'America/Lima', true)"), run, end), after},
		"other path":      inTxn(runExtended("set local search_path = tenant, public", "set local time zone 'America/Lima'"), run),
		"Flush":           inTxn(runExtended("select txid_current() > 0"), wireBytes(flushMsg), runExtended("set local time zone 'America/Lima'"), run),
		"long Bind":       inTxn(runExtended("lock placed"), wireBytes(bind("", "s", strings.Repeat("x", 300_000)), execute("", 0))),
		"Describe":        inTxn(runExtended("lock placed"), wireBytes(describeMsg('S', "s")), run),
		"earlier error":   inTxn(runExtended("select 1 / (txid_current() * 0)"), run),
		"write behind it": {rawTurn(runExtended("begin"), run, runExtended("update tenant.own set i = 2", "commit"), end), query("rollback"), query("table tenant.own")},
		"after rollback":  {query("begin; savepoint a; select 1 / (txid_current() * 0)"), rawTurn(runExtended("rollback to a"), run, end), query("commit")},
	} {
		for event, sql := range map[string][2]string{ // the client's own statement, and another client's
			"nothing":   {"select", "select"},
			"time zone": {"set time zone 'Asia/Tokyo'", "select"},
			"role":      {"set role postgres", "select"},
			"DDL":       {"select", "create table unrelated (); drop table unrelated"},
			"new type":  {"select", "alter table placed alter i type real"},
		} {
			var got [2][]string
			for i, dial := range []func() *rawClient{func() *rawClient { return dialRaw(t, c.Leader().Addr(), nil) }, func() *rawClient { return p.dialRaw(t, nil) }} {
				r, other := dial(), dial()
				if other.mustRun("update tenant.own set i = 1"); changedType {
					other.mustRun("alter table placed alter i type int")
				}
				changedType = event == "new type"
				r.sendBatch(parse("s", read))
				r.mustRun(sql[0])
				other.mustRun("begin", holdLeaderConn, sql[1], "deallocate all", "commit")
				// A server describes the parameters before it reports a changed result type.
				got[i] = slices.DeleteFunc(r.runConversation(turns), func(line string) bool { return changedType && strings.HasSuffix(line, "ParameterDescription") })
				_, _ = r.conn.Close(), other.conn.Close()
			}
			if !slices.Equal(got[0], got[1]) {
				t.Errorf("%s after %s:\ndirect %q\nproxy  %q", name, event, got[0], got[1])
			}
		}
	}
}

// TestPipelineSetsSearchPathBeforeParse runs a statement that is valid only under its transaction's path.
func TestPipelineSetsSearchPathBeforeParse(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create schema tenant; create table tenant.doc as select 'open' state", withOneConnection)
	r := p.dialRaw(t, nil)
	for _, prepare := range [][]byte{wireBytes(parse("s", "update doc set state = 'open'")), nil} {
		r.mustRun("begin", holdLeaderConn)
		if got := r.exchange(rawTurn(runExtended("set local search_path = tenant"), prepare, wireBytes(bind("", "s"), execute("", 0), sync))); !slices.Contains(got, "CommandComplete UPDATE 1") {
			t.Errorf("%q", got)
		}
		r.mustRun("commit")
		p.dialRaw(t, nil).mustRun("begin", "create table unrelated (); drop table unrelated", "deallocate all", "commit")
	}
}

// TestStatementOutlivesItsRole runs a statement whose Parse ran under a role that no longer exists.
func TestStatementOutlivesItsRole(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create role brief", withOneConnection)
	r := p.dialRaw(t, nil)
	r.mustRun("set role brief")
	r.sendBatch(parse("s", "select current_user"))
	r.mustRun("reset role")
	mustExec(t, connectDirect(t, c.Leader()), "drop role brief")
	p.dialRaw(t, nil).deallocateOnLeader()
	r.mustRun("begin", holdLeaderConn)
	r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow postgres", "CommandComplete SELECT 1", "ReadyForQuery T")
}

// TestPlansOfOtherSettingsAreDiscarded lets clients with different settings take turns on one connection.
// The control shows that a server keeps the first values in its plans.
func TestPlansOfOtherSettingsAreDiscarded(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create function tenant() returns text immutable language sql as $$select current_setting('app.tenant')$$;
		create function cached() returns text stable language plpgsql as
		$$begin return (select tenant() || ' ' || extract(epoch from timestamptz '1970-01-01 12:00')::int); end$$`, withOneConnection)
	const first, second = "set app.tenant = a; set time zone 'UTC'", "set app.tenant = b; set time zone 'Asia/Tokyo'"
	call := func(r *rawClient) string { return r.exchange(query("select cached()"))[1] }
	direct := dialRaw(t, c.Leader().Addr(), nil)
	direct.mustRun(first, "select cached()", second)
	if got := call(direct); got != "DataRow a 43200" {
		t.Fatalf("control: %q", got)
	}
	for _, level := range []string{"leader", "session"} {
		params := map[string]string{"lsnproxy.consistency": level}
		a, b, plain := p.dialRaw(t, params), p.dialRaw(t, params), p.dialRaw(t, params)
		a.mustRun(first)
		b.mustRun(second)
		for range 3 {
			got := []string{call(a), call(a), call(b)}
			plain.mustRun(second, "select 1") // this resets the connection, and may keep the plans
			plain.mustRun(first)
			got = append(got, call(plain))
			if want := []string{"DataRow a 43200", "DataRow a 43200", "DataRow b 10800", "DataRow a 43200"}; !slices.Equal(got, want) {
				t.Errorf("%s: %q", level, got)
			}
		}
	}
	var clients []*rawClient
	for _, zone := range []string{"UTC", "Asia/Tokyo"} {
		p.dialRaw(t, nil).mustRun("alter role postgres set timezone = '" + zone + "'")
		r := p.dialRaw(t, map[string]string{"app.tenant": "a"})
		r.expectRow("show timezone", zone)
		clients = append(clients, r)
	}
	for range 2 {
		if got := call(clients[0]) + ", " + call(clients[1]); got != "DataRow a 43200, DataRow a 10800" {
			t.Errorf("with different defaults: %s", got)
		}
	}
}

// TestPlansOfTransactionSettingsAreDiscarded lets a trigger make its plan under a setting of its transaction.
func TestPlansOfTransactionSettingsAreDiscarded(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create table events (i int); create table noted (at int);
		create function note() returns trigger language plpgsql as
		$$begin insert into noted values (extract(epoch from timestamptz '1970-01-01 12:00')); return null; end$$;
		create constraint trigger note after insert on events initially deferred for each row execute function note()`, withOneConnection)
	const insert = "insert into events values (1)"
	utc := map[string]string{"TimeZone": "UTC"}
	for _, statements := range [][]string{
		{"set time zone 'Asia/Tokyo'", insert},
		{"select set_config('time' || 'zone', 'Asia/Tokyo', true)", insert},
		{insert, "set local time zone 'Asia/Tokyo'"},
	} {
		first, second := p.dialRaw(t, utc), p.dialRaw(t, utc)
		first.mustRun(slices.Concat([]string{"begin", "delete from noted", "discard plans"}, statements, []string{"commit"})...)
		second.mustRun(insert)
		if got := second.firstRow("select array_agg(at order by at) from noted"); got != "{10800,43200}" {
			t.Errorf("%q: %s", statements, got)
		}
	}
}

// TestTempObjectCausesOneParse runs a statement many times behind a temporary table that hides its table.
func TestTempObjectCausesOneParse(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table hidden as select 'public' place", withOneConnection)
	r := p.dialRaw(t, nil)
	r.sendBatch(parse("s", "select place, (select max(prepare_time) from pg_prepared_statements) from hidden"))
	run := wireBytes(bind("", "s"), execute("", 0))
	rows := slices.DeleteFunc(r.exchange(rawTurn(run, runExtended("create temp table hidden as select 'temp' place"), run, run, run, wireBytes(sync))),
		func(line string) bool { return !strings.HasPrefix(line, "DataRow ") })
	if len(rows) != 4 || !strings.HasPrefix(rows[0], "DataRow public") || !strings.HasPrefix(rows[1], "DataRow temp") || rows[1] != rows[3] {
		t.Errorf("%q", rows)
	}
}
