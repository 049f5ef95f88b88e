package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestParameterTypesAreKept changes a column's type after a statement was described. The client still sends
// its parameter in the binary format of the first type, which the new type would read as another number.
func TestParameterTypesAreKept(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "select", withOneConnection)
	direct := dialRaw(t, c.Leader().Addr(), nil)
	for _, tc := range []struct {
		name, statement, set string
		migrate              *rawClient
	}{
		{"named", "s", "", p.dialRaw(t, nil)},
		{"unnamed", "", "", p.dialRaw(t, nil)},
		{"DDL on the leader", "s", "", direct},
		{"other path", "s", "set search_path = public, pg_catalog", p.dialRaw(t, nil)},
	} {
		r := p.dialRaw(t, nil)
		r.mustRun("drop table if exists amounts; create table amounts (v int)")
		r.sendBatch(parse(tc.statement, "insert into amounts values ($1)"), describeMsg('S', tc.statement))
		if tc.set != "" {
			r.mustRun(tc.set)
		}
		tc.migrate.mustRun("alter table amounts alter v type real")
		p.dialRaw(t, nil).mustRun("begin", holdLeaderConn, "deallocate all", "commit")
		got := r.sendBatch(&pgproto3.Bind{PreparedStatement: tc.statement, ParameterFormatCodes: []int16{1}, Parameters: [][]byte{{0, 0, 0, 5}}}, execute("", 0))
		if row := direct.firstRow("table amounts"); row != "5" {
			t.Errorf("%s: stored %s after %q", tc.name, row, got)
		}
	}
}

// TestResultTypeIsKeptAcrossPaths runs a statement under paths whose tables have the same and other columns.
func TestResultTypeIsKeptAcrossPaths(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create schema a; create schema b; create schema c;
		create table a.t as select 1 v; create table b.t as select 2 v; create table c.t as select 3::real v`, withOneConnection)
	run := messageTurn(bind("", "s"), execute("", 0), sync)
	prepareUnder := func(path string) []turn {
		return []turn{query("set search_path = " + path), messageTurn(parse("s", "table t"), sync), run}
	}
	turns := slices.Concat(prepareUnder("a"), []turn{query("set search_path = b"), run, query("set search_path = c"), run, run, query("set search_path = a"), run})
	want := dialRaw(t, c.Leader().Addr(), nil).runConversation(turns)
	if n := strings.Count(strings.Join(want, "\n"), "0A000"); n != 2 {
		t.Fatalf("control: %q", want)
	}
	for range 2 { // the second time, another client already has the statement under the last path
		if got := p.dialRaw(t, nil).runConversation(turns); !slices.Equal(got, want) {
			t.Errorf("direct %q\nproxy  %q", want, got)
		}
		if got := p.dialRaw(t, nil).runConversation(prepareUnder("c")); !slices.Contains(got, "2 DataRow 3") {
			t.Errorf("other client: %q", got)
		}
	}
}

// TestResultOfFetchMayChange runs a prepared FETCH, whose result type is that of the current cursor.
func TestResultOfFetchMayChange(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "select", withOneConnection)
	r := p.dialRaw(t, nil)
	r.mustRun("begin", holdLeaderConn, "declare c cursor for select 1")
	r.sendBatch(parse("s", "fetch c"))
	r.mustRun("commit")
	p.dialRaw(t, nil).mustRun("begin", "create table unrelated ()", "deallocate all", "commit")
	r.mustRun("begin", holdLeaderConn, "declare c cursor for select 'text'")
	r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow text", "CommandComplete FETCH 1", "ReadyForQuery T")
}
