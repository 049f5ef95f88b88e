package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// extended returns the extended-protocol request that libpq sends for a statement with parameters.
func extended(sql string, params ...string) turn {
	return messageTurn(parse("", sql), bind("", "", params...), describeMsg('P', ""), execute("", 0), sync)
}

const declareNumbers = "declare c no scroll cursor with hold for select generate_series(1, 5) as n"

// TestBufferedCursorsSameAsDirect checks that buffered cursors behave as on a direct connection,
// before and after they move to the leader.
func TestBufferedCursorsSameAsDirect(t *testing.T) {
	t.Parallel()
	const values = `select i, E'it''s \\ "x"\n' as "a ""b", null::int as n, '' as n, 'a'::char(3), 1.10::numeric(5, 2), 0.1::float8 * i, b'101',
		'\x00ff'::bytea, '2020-01-01 12:00+02'::timestamptz, '-1 day 2s'::interval, '{"a":  1}'::json, array['a,b', null], 'é' from generate_series(1, 4) i`
	binary := messageTurn(parse("", "fetch 1 from c"), &pgproto3.Bind{ResultFormatCodes: []int16{1}}, execute("", 0), sync)
	declare, fetch := query(declareNumbers), query("fetch forward 2 from c")
	conversations := map[string][]turn{
		"to the end":     {declare, fetch, query("select 1"), fetch, fetch, fetch, query("close c"), fetch, query("close c")},
		"declared twice": {declare, fetch, declare, fetch},
		"extended": {
			extended(`declare "C d" cursor with hold for select generate_series(1, $1::int)`, "3"), messageTurn(describeMsg('P', "C d"), sync),
			extended(`fetch next from "C d"`), messageTurn(bind("", ""), execute("", 0), sync), extended(`fetch all from "C d"`), extended(`close "C d"`),
		},
		"extended to the end": {extended(declareNumbers), extended("fetch 9 from c"), extended("close c"), extended("fetch 9 from c")},
		"values":              {query("declare c cursor with hold for " + values), fetch, query("set timezone = 'Asia/Tokyo'"), query("fetch all from c")},
		"binary":              {query("declare c cursor with hold for " + values), fetch, binary, fetch},
		"no rows":             {query("declare c cursor with hold for select 1 where false"), fetch, query("move 1 in c"), fetch},
		"scroll": {
			query("declare c scroll cursor with hold for select generate_series(1, 3)"), fetch, fetch, query("fetch prior from c"), query("fetch first from c"),
		},
		"last row":          {declare, query("fetch 5 from c"), query("fetch absolute 5 from c"), fetch},
		"transaction":       {declare, fetch, query("begin"), fetch, query("select 1/0"), fetch, query("rollback"), fetch, query("close c")},
		"portal":            {declare, messageTurn(execute("c", 2), sync), messageTurn(closeMsg('P', "c"), sync), fetch},
		"listed":            {declare, query("declare d cursor with hold for select 1"), query("select name, is_holdable from pg_cursors order by 1"), query("close all"), fetch},
		"discarded":         {declare, query("discard all"), fetch},
		"in a function":     {declare, fetch, query("do $$ declare r refcursor = 'c'; n int; begin fetch r into n; raise notice '%', n; end $$"), fetch},
		"unnamed statement": {declare, messageTurn(parse("", "select 7"), sync), messageTurn(bind("p", ""), execute("p", 0), sync), fetch},
		"errors": {
			query("declare c cursor with hold for select 1 / (3 - i) from generate_series(1, 5) i"), fetch,
			query("declare c cursor with hold for select $1"), query("declare c cursor with hold for select nonsense"), fetch,
			query("set statement_timeout = 200"), query("declare c cursor with hold for select 1 from pg_sleep(0.3)"), query("reset statement_timeout"), fetch,
		},
		"many rows":  {query("declare c cursor with hold for select generate_series(1, 20000)"), query("move 19999 in c"), fetch},
		"large rows": {query("declare c cursor with hold for select repeat('x', 400000) from generate_series(1, 3)"), fetch, fetch},
		"records":    {query("declare c cursor with hold for select (1, 2)"), query("move 0 in c"), fetch},
	}
	expectSameAsDirect(t, conversations)
}

// TestBufferedCursor checks where a cursor's query runs, and that the cursor keeps its rows through
// the loss of the followers and the session's own writes.
func TestBufferedCursor(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	r.exchange(query("create table iterated as select generate_series(1, 3) as i"))
	defer r.exchange(query("drop table iterated"))
	eventually(t, "a follower serves the table", func() bool {
		r.exchange(query("table iterated"))
		return strings.Contains(r.showVariable("node"), "follower")
	})
	r.expect(query("declare c no scroll cursor with hold for select i from iterated order by i"), "CommandComplete DECLARE CURSOR", "ReadyForQuery I")
	if node, pinned := r.showVariable("node"), r.showVariable("pinned"); !strings.Contains(node, "follower") || pinned != "" {
		t.Errorf("the cursor is on %s, and the session is pinned by %q", node, pinned)
	}
	p.resetLink(1)
	p.resetLink(2)
	r.expect(query("fetch 1 from c"), "RowDescription", "DataRow 1", "CommandComplete FETCH 1", "ReadyForQuery I")
	r.exchange(query("update iterated set i = 10 * i"))
	r.expect(query("select sum(i) from iterated"), "RowDescription", "DataRow 60", "CommandComplete SELECT 1", "ReadyForQuery I")
	r.expect(query("fetch 9 from c"), "RowDescription", "DataRow 2", "DataRow 3", "CommandComplete FETCH 2", "ReadyForQuery I")
	r.exchange(query("close c"))
	if pinned := r.showVariable("pinned"); pinned != "" {
		t.Errorf("after CLOSE the session is pinned by %q", pinned)
	}
	r.exchange(query("declare c cursor with hold for select sum(i) from iterated"))
	r.expect(query("fetch 1 from c"), "RowDescription", "DataRow 60", "CommandComplete FETCH 1", "ReadyForQuery I")
}

// TestSettingsAndCursorsAreNoCommits checks that the proxy fetches no commit LSN after statements
// that only change settings or use cursors.
func TestSettingsAndCursorsAreNoCommits(t *testing.T) {
	t.Parallel()
	p := startSingleConnProxy(t)
	r := p.dialRaw(t, nil)
	for _, c := range []struct {
		sql, node string
		commits   bool
	}{
		{"select set_config('TimeZone', 'Asia/Tokyo', false)", "follower", false},
		{"select set_config('work_mem', '5MB', false)", "follower", false},
		{"select set_config('app.tenant', 'a', false)", "leader", false},
		{"declare c binary cursor with hold for select 1", "leader", false},
		{"fetch c", "leader", false},
		{"close c", "leader", false},
		{"select set_config('app.tenant', txid_current()::text, false)", "leader", true},
	} {
		probes := p.server.Stat().Probes
		answer := strings.Join(r.exchange(query(c.sql)), "; ")
		if node := r.showVariable("node"); !strings.Contains(node, c.node) || strings.Contains(answer, "Error") || (p.server.Stat().Probes > probes) != c.commits {
			t.Errorf("%s ran on %s: %s", c.sql, node, answer)
		}
	}
	r.expect(query("select current_setting('timezone'), current_setting('work_mem'), pg_is_in_recovery()"),
		"RowDescription", "DataRow Asia/Tokyo 5MB f", "CommandComplete SELECT 1", "ReadyForQuery I")
}
