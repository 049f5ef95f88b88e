package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestChangedResult checks that a prepared statement whose result type has changed fails as on a
// direct connection, even on a server connection that never prepared it.
func TestChangedResult(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	for _, inBlock := range []bool{false, true} {
		for _, change := range []string{
			"ALTER TABLE changed ADD more int",
			"ALTER TABLE changed ALTER v TYPE varchar(10)",
			"ALTER TABLE changed RENAME v TO w; ALTER TABLE changed RENAME w TO v", // the result type ends up unchanged
			"DROP TABLE changed; CREATE TABLE changed (id int, v text); INSERT INTO changed VALUES (1, 'x')",
			"DROP TABLE changed",
		} {
			t.Run(fmt.Sprint(change, inBlock), func(t *testing.T) {
				direct := runAcrossSchemaChange(t, sharedCluster(t).Leader().Addr(), change, inBlock)
				proxied := runAcrossSchemaChange(t, p.addr, change, inBlock)
				if !slices.Equal(direct, proxied) {
					t.Errorf("directly\n%q\nthrough the proxy\n%q", direct, proxied)
				}
			})
		}
	}
}

// runAcrossSchemaChange runs prepared statements before and after the DDL in change, and returns
// the responses. Through the proxy, the later runs use another server connection.
func runAcrossSchemaChange(t *testing.T, addr, change string, inBlock bool) (seen []string) {
	params := map[string]string{"user": "postgres", "database": "postgres"}
	r, other := dialRaw(t, addr, params), dialRaw(t, addr, params)
	simple := func(r *rawClient, sql string) []string {
		r.Send(&pgproto3.Query{String: sql})
		r.flush()
		return r.untilReady()
	}
	run := func() {
		for _, name := range []string{"read", "write"} {
			r.Send(&pgproto3.Bind{PreparedStatement: name})
			r.Send(&pgproto3.Describe{ObjectType: 'P'})
			r.Send(&pgproto3.Execute{})
			r.Send(&pgproto3.Sync{})
			r.flush()
			seen = append(seen, r.untilReady()...)
		}
	}
	simple(r, "DROP TABLE IF EXISTS changed; CREATE TABLE changed (id int, v text); INSERT INTO changed VALUES (1, 'x')")
	for name, sql := range map[string]string{"read": "SELECT * FROM changed ORDER BY id", "write": "UPDATE changed SET id = 2 RETURNING *"} {
		r.Send(&pgproto3.Parse{Name: name, Query: sql})
		r.Send(&pgproto3.Sync{})
		r.flush()
		r.untilReady()
	}
	run()
	simple(r, change)
	simple(other, "BEGIN") // occupies the server connection that r has used so far
	if inBlock {
		seen = append(seen, simple(r, "BEGIN")...)
		run()
		seen = append(seen, simple(r, "ROLLBACK")...)
	} else {
		run()
		run()
	}
	simple(other, "ROLLBACK")
	seen = append(seen, simple(r, "SELECT count(*) FROM changed WHERE id = 2")...)
	return seen
}

// TestResultCheckKeepsConstants checks that the comparison of result types after DDL does not prepare a
// statement under later settings.
func TestResultCheckKeepsConstants(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "SELECT", nil)
	r := p.dialRaw(t, map[string]string{"TimeZone": "Asia/Tokyo"})
	r.mustRun("begin", holdLeaderConn)
	r.sendBatch(parse("s", "select timestamptz '2020-01-01 00:00'"))
	r.mustRun("commit", "set time zone 'UTC'", "create table unrelated ()")
	p.awaitCatalog(t)
	r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 2019-12-31 15:00:00+00", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestConstantsFollowTheSettingsAtParse prepares a statement before the proxy has stored a new time zone,
// and runs it later on a follower.
func TestConstantsFollowTheSettingsAtParse(t *testing.T) {
	t.Parallel()
	prepare, run := wireBytes(parse("s", "select extract(epoch from timestamptz '2024-01-01 00:00')"), sync), messageTurn(bind("", "s"), execute("", 0), sync)
	const set, local = "set time zone 'Asia/Tokyo'", "set local time zone 'Asia/Tokyo'"
	expectSameAsDirect(t, map[string][]turn{
		"same batch":          {rawTurn(runExtended(set), prepare), run, query("reset time zone"), run},
		"transaction":         {query("begin"), query(set), rawTurn(prepare), query("commit"), run},
		"local":               {query("begin"), query(local), rawTurn(prepare), query("commit"), run},
		"local in same batch": {query("begin"), rawTurn(runExtended(local), prepare), query("commit"), run},
		"after rollback":      {query("begin"), query(set), rawTurn(runExtended("rollback"), prepare), run},
		"undone in its batch": {rawTurn(runExtended(set), prepare[:len(prepare)-5], runExtended("reset time zone"), wireBytes(sync)), run},
		"computed name":       {rawTurn(runExtended("select set_config('time' || 'zone', 'Asia/Tokyo', true)"), prepare), run},
		"RESET ALL":           {query(set), rawTurn(runExtended("reset all"), prepare), query(set), run},
		"similar name":        {rawTurn(runExtended("set app.timezone = 1"), prepare[:len(prepare)-5], runExtended(set), wireBytes(sync)), run},
	})
}

// TestConstantsIgnoreOtherClients lets one client run a shared statement under settings of its own, when
// the server must analyze it. Another client must still get the constants that it prepared.
func TestConstantsIgnoreOtherClients(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table analyzed as select 1 i;
		create function in_tokyo() returns void language plpgsql as $$begin set local time zone 'Asia/Tokyo'; end$$;
		create function in_tokyo(int, int) returns text language sql as $$select set_config('timezone', 'Asia/Tokyo', true)$$;
		create operator <=> (function = in_tokyo, leftarg = int, rightarg = int)`,
		func(s *settings) { withOneConnection(s); withoutWALStream(s) }) // a reported change would reset the connection
	direct := connectDirect(t, c.Leader())
	const (
		read = "select timestamptz $t$2024-01-01 00:00$t$ = timestamptz $t$2024-01-01 00:00+00$t$, ($t${NULL}$t$::text[])[1] is null" +
			" from analyzed where length($1) > 0 limit 1"
		set, local = "set time zone 'Asia/Tokyo'", "set local time zone 'Asia/Tokyo'"
	)
	run, end := wireBytes(bind("", "s", "x"), execute("", 0)), wireBytes(sync)
	longRun := wireBytes(bind("", "s", strings.Repeat("x", 300_000)), execute("", 0))
	for name, turns := range map[string][]turn{
		"session":         {query(set), rawTurn(run, end), rawTurn(run, end)},
		"Describe":        {query(set), messageTurn(describeMsg('S', "s"), sync)},
		"one batch":       {rawTurn(runExtended("begin", local), run, runExtended("commit"), end)},
		"SET in batch":    {rawTurn(runExtended(set), run, end)},
		"set_config":      {rawTurn(runExtended("select set_config('TimeZone', 'Asia/Tokyo', true)"), run, end)},
		"operator":        {rawTurn(runExtended("select 1 <=> 2"), run, end)},
		"function":        {rawTurn(runExtended("select in_tokyo()"), run, end)},
		"DO block":        {rawTurn(runExtended("do $$begin perform set_config('timezone', 'Asia/Tokyo', true); end$$"), run, end)},
		"two settings":    {query(set), query("begin"), query("set local array_nulls = off"), rawTurn(run, end), query("commit")},
		"transaction":     {query("begin"), query(local), rawTurn(run, end), query("commit")},
		"long Bind":       {query(set), rawTurn(longRun, end)},
		"long after SET":  {rawTurn(runExtended(local), longRun, end)},
		"unreported name": {query("begin; set local array_nulls = off"), rawTurn(run, end), query("commit")},
	} {
		for event, happen := range map[string]func(*rawClient){
			"DEALLOCATE": func(r *rawClient) { r.mustRun("begin", holdLeaderConn, "deallocate all", "commit") },
			"ANALYZE":    func(*rawClient) { mustExec(t, direct, "insert into analyzed values (1)", "analyze analyzed") },
		} {
			params := map[string]string{"TimeZone": "UTC", "lsnproxy.consistency": "leader"}
			first, other, third := p.dialRaw(t, params), p.dialRaw(t, params), p.dialRaw(t, params)
			first.sendBatch(parse("s", read))
			other.sendBatch(parse("s", read))
			other.exchange(rawTurn(run, end)) // the proxy may have answered the Parse without the connection
			happen(third)
			first.runConversation(turns)
			if got := other.exchange(rawTurn(run, end)); !slices.Contains(got, "DataRow t t") {
				t.Errorf("%s after %s: %q", name, event, got)
			}
			for _, r := range []*rawClient{first, other, third} {
				_ = r.conn.Close()
			}
		}
	}
}

// TestNoParseAheadOfLock checks that a pipelined read sees the commit that the LOCK before it waited for,
// although its connection must prepare it first.
func TestNoParseAheadOfLock(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table guarded (i int)", withOneConnection)
	writer, watch := connectDirect(t, c.Leader()), connectDirect(t, c.Leader())
	r := p.dialRaw(t, nil)
	r.sendBatch(parse("s", "select count(*) from guarded"))
	p.dialRaw(t, nil).mustRun("begin", "create table unrelated ()", "deallocate all", "commit")
	mustExec(t, writer, "begin", "insert into guarded values (1)")
	r.mustRun("begin isolation level repeatable read")
	_, err := r.conn.Write(slices.Concat(runExtended("lock guarded"), wireBytes(bind("", "s"), execute("", 0), sync)))
	pgtest.Must(t, err)
	eventually(t, "the LOCK waits", func() bool { return queryInt(t, watch, "select count(*) from pg_locks where not granted") > 0 })
	mustExec(t, writer, "commit")
	if got := r.untilReady(); !slices.Contains(got, "DataRow 1") {
		t.Errorf("%q", got)
	}
}

// TestUncheckedCopyIsNotShared lets one client prepare a statement with a changed result type in the middle
// of a request. Another client must still get the error.
func TestUncheckedCopyIsNotShared(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table typed as select 100 v", withOneConnection)
	first, other, third := p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	run := wireBytes(bind("", "s"), execute("", 0), sync)
	for _, r := range []*rawClient{first, other} {
		r.sendBatch(parse("s", "select v from typed for update"))
	}
	third.mustRun("begin", "alter table typed alter v type real", "deallocate all", "commit")
	first.mustRun("begin")
	first.exchange(rawTurn(runExtended("lock typed"), run))
	first.mustRun("commit")
	if got := other.exchange(rawTurn(run)); !strings.HasPrefix(got[0], "ErrorResponse 0A000") {
		t.Errorf("%q", got)
	}
}

// TestOtherSettingsDoNotCauseParses checks that a client which changes settings in each transaction
// keeps using its connection's copy of a statement.
func TestOtherSettingsDoNotCauseParses(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "select", withOneConnection)
	r := p.dialRaw(t, nil)
	r.sendBatch(parse("s", "select extract(epoch from timestamptz 'now')")) // the time of the Parse
	for _, set := range []string{"set local app.tenant = 1", "set local time zone 'Asia/Tokyo'"} {
		var preparedAt [2]string
		for i := range preparedAt {
			r.mustRun("begin", holdLeaderConn, set)
			preparedAt[i] = r.sendBatch(bind("", "s"), execute("", 0))[1]
			r.mustRun("commit")
		}
		if preparedAt[0] != preparedAt[1] || !strings.HasPrefix(preparedAt[0], "DataRow ") {
			t.Errorf("%s: %q", set, preparedAt)
		}
	}
}
