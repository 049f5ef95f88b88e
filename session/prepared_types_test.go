package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// deallocateOnLeader drops the statements of a leader connection, so that the proxy must prepare them again.
func (r *rawClient) deallocateOnLeader() {
	r.t.Helper()
	r.mustRun("begin", holdLeaderConn, "deallocate all", "commit")
}

// TestParameterTypesAreKept changes a column's type after a statement was described. The client still sends
// its parameter in the binary format of the first type, which the new type would read as another number.
func TestParameterTypesAreKept(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "select", withOneConnection)
	direct := dialRaw(t, c.Leader().Addr(), nil)
	for _, tc := range []struct {
		name, statement, set string // set runs after the Parse
		migrate              *rawClient
	}{
		{"named", "s", "", p.dialRaw(t, nil)},
		{"unnamed", "", "", p.dialRaw(t, nil)},
		{"DDL on the leader", "s", "", direct},
		{"client's names", "s", "deallocate other", p.dialRaw(t, nil)},
		{"other path", "s", "set search_path = public, pg_catalog", p.dialRaw(t, nil)},
	} {
		r := p.dialRaw(t, nil)
		r.mustRun("drop table if exists amounts; create table amounts (v int)")
		if tc.name == "client's names" {
			r.mustRun("prepare other as select")
		}
		r.sendBatch(parse(tc.statement, "insert into amounts values ($1)"), describeMsg('S', tc.statement))
		if tc.set != "" {
			r.mustRun(tc.set)
		}
		tc.migrate.mustRun("alter table amounts alter v type real")
		p.dialRaw(t, nil).deallocateOnLeader()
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
	pgtest.Long(t)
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

// TestResultTypeIsKeptUnderClientNames changes a result type before SQL makes the proxy prepare the session's
// statements under the client's names.
func TestResultTypeIsKeptUnderClientNames(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "select", withOneConnection)
	run := messageTurn(bind("", "s"), execute("", 0), sync)
	for _, middle := range [][]turn{
		{query("prepare other as select 1")},
		{query("begin"), query(holdLeaderConn), query("prepare other as select 1"), query("commit")},
		{query("prepare other as select 1"), run, query("rollback; deallocate same"), messageTurn(parse("same", "select 1"), sync)},
		{rawTurn(runExtended("update t set v = 100"), wireBytes(flushMsg), runExtended("prepare other as select 1"), wireBytes(sync))},
		{rawTurn(runExtended("deallocate same"), wireBytes(parse("same", "select 1, 2"), bind("", "same"), execute("", 0), sync))},
		{query("deallocate all; select"), messageTurn(parse("s", "table t"), parse("same", "select 1"), sync), query("alter table t add w int")},
	} {
		turns := slices.Concat([]turn{
			query("drop table if exists t; create table t as select 100 v"),
			messageTurn(parse("s", "table t"), parse("same", "select 1"), sync), run, query("alter table t alter v type real"),
		}, middle, []turn{run, run, messageTurn(bind("", "same"), execute("", 0), sync), query("rollback; deallocate s"), run})
		answers := func(addr string) []string {
			r := dialRaw(t, addr, nil)
			defer r.conn.Close()
			return slices.DeleteFunc(r.runConversation(turns), func(line string) bool { // the transaction IDs differ
				return strings.Contains(line, "DataRow") && !strings.HasSuffix(line, " 100") || strings.Contains(line, "Notice")
			})
		}
		if want, got := answers(c.Leader().Addr()), answers(p.addr); !slices.Equal(got, want) || !strings.Contains(strings.Join(want, ""), "0A000") {
			t.Errorf("direct %q\nproxy  %q", want, got)
		}
	}
}

// TestParameterTypesAfterDatabaseSwap replaces a database by one in which an enum has another OID.
func TestParameterTypesAfterDatabaseSwap(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "select", withOneConnection)
	admin := p.dialRaw(t, nil)
	for _, name := range []string{"app", "restored"} {
		admin.mustRun("create database " + name)
		r := dialRaw(t, c.Leader().Addr(), map[string]string{"database": name})
		r.mustRun("create type state as enum ('open'); create table jobs (s state, n int)")
		r.conn.Close()
	}
	var clients []*rawClient
	for _, set := range []string{"select", "set search_path = public"} {
		r := p.dialRaw(t, map[string]string{"database": "app"})
		r.sendBatch(parse("s", "insert into jobs values ($1, $2) returning n"), describeMsg('S', "s"))
		r.mustRun(set)
		clients = append(clients, r)
	}
	admin.mustRun("alter database app rename to old", "alter database restored rename to app")
	for _, r := range clients {
		r.expect(messageTurn(&pgproto3.Bind{PreparedStatement: "s", Parameters: [][]byte{[]byte("open"), []byte("7")}}, execute("", 0), sync),
			"BindComplete", "DataRow 7", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	}
}
