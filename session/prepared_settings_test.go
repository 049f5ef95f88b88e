package session_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestStatementKeepsRoleWithoutPgRoles prepares a statement again under its first role, where pg_roles is hidden.
func TestStatementKeepsRoleWithoutPgRoles(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create role "A ""b"; create role other; create role app login in role "A ""b", other;
		create schema own authorization "A ""b"; create table own.t as select 1; grant select on own.t to public;
		revoke select on pg_roles from public`, withOneConnection)
	r := p.dialRaw(t, map[string]string{"user": "app"})
	r.mustRun(`set role "A ""b"`)
	r.sendBatch(parse("s", "select * from own.t where txid_current() > 0"))
	r.mustRun("set role other")
	p.dialRaw(t, map[string]string{"user": "app"}).deallocateOnLeader()
	r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")

	for _, begin := range [][]string{{"begin"}, {"begin read only"}, {"begin", holdLeaderConn}} {
		for _, level := range []string{"auto", "leader"} {
			r := p.dialRaw(t, map[string]string{"user": "app", "lsnproxy.consistency": level})
			r.mustRun(`set role "A ""b"`)
			r.sendBatch(parse("read", "table own.t"))
			r.mustRun("set role other")
			p.dialRaw(t, map[string]string{"user": "app"}).deallocateOnLeader()
			r.mustRun(begin...)
			r.expect(messageTurn(bind("", "read"), execute("", 0), sync), "BindComplete", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery T")
			r.expectRow("select current_user", "other")
			r.mustRun("commit")
		}
	}
}

// TestStatementKeepsItsEncoding runs statements after a change of client_encoding, and after a client with
// another encoding has prepared the same bytes.
func TestStatementKeepsItsEncoding(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create table named as select 1 as "é"`, withOneConnection)
	const length = "select length('é') from pg_current_xact_id()"
	run := func(r *rawClient, name string) {
		t.Helper()
		r.expect(messageTurn(bind("", name), execute("", 0), sync), "BindComplete", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
	r := p.dialRaw(t, map[string]string{"client_encoding": "UTF8"})
	r.sendBatch(parse("text", length), parse("names", "table named for share"))
	p.dialRaw(t, map[string]string{"client_encoding": "LATIN1"}).sendBatch(parse("text", length))
	run(r, "text")
	r.mustRun("set client_encoding = LATIN1")
	p.dialRaw(t, nil).deallocateOnLeader()
	run(r, "text")
	run(r, "names")
	r.expectRow("show client_encoding", "LATIN1")

	r.exchange(rawTurn(runExtended("set client_encoding = UTF8"), wireBytes(parse("pipelined", length), sync)))
	p.dialRaw(t, nil).deallocateOnLeader()
	if got := r.exchange(rawTurn(runExtended("set client_encoding = LATIN1"), wireBytes(bind("", "pipelined"), execute("", 0), sync))); !slices.Contains(got, "DataRow 1") {
		t.Errorf("in pipelines: %q", got)
	}
}

// TestEncodingOfOtherClientIsNotShared changes the encoding in the pipeline that makes a connection prepare a
// shared statement.
func TestEncodingOfOtherClientIsNotShared(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "select", withOneConnection)
	run, utf8 := wireBytes(bind("", "s"), execute("", 0), sync), map[string]string{"client_encoding": "UTF8"}
	for _, c := range []struct {
		before []string
		change string
	}{
		{nil, "set local client_encoding = LATIN1"},
		{nil, "select set_config('client_encoding', 'LATIN1', true)"},
		{nil, "select set_config('client_' || 'encoding', 'LATIN1', true)"},
		{nil, "do 'begin set local client_encoding = LATIN1; end'"},
		{[]string{"begin", "set client_encoding = LATIN1", "savepoint a", "set client_encoding = UTF8"}, "rollback to a"},
		{[]string{"begin", "set client_encoding = LATIN1", "set local client_encoding = UTF8"}, "commit"},
	} {
		changer, other := p.dialRaw(t, utf8), p.dialRaw(t, utf8)
		for _, r := range []*rawClient{changer, other} {
			r.sendBatch(parse("s", "select length('é') from pg_current_xact_id()"))
		}
		p.dialRaw(t, nil).deallocateOnLeader()
		changer.mustRun(c.before...)
		got := changer.exchange(rawTurn(runExtended(c.change), run))
		changer.mustRun("rollback")
		if ofOther := other.exchange(rawTurn(run)); !slices.Contains(got, "DataRow 1") || !slices.Contains(ofOther, "DataRow 1") {
			t.Errorf("%s: %q; the other client: %q", c.change, got, ofOther)
		}
	}
}

// TestSameTextUnderLocalPaths prepares one text under two names, for tables whose columns differ.
func TestSameTextUnderLocalPaths(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create schema a; create schema b; create table a.t (v int); create table b.t (v real)", withOneConnection)
	const insert = "insert into t values ($1) returning v::text"
	for _, addr := range []string{c.Leader().Addr(), p.addr} {
		r := dialRaw(t, addr, nil)
		r.mustRun("begin", "set local search_path = a")
		r.sendBatch(parse("first", insert))
		r.mustRun("set local search_path = b")
		seven := &pgproto3.Bind{PreparedStatement: "first", ParameterFormatCodes: []int16{1}, Parameters: [][]byte{{0, 0, 0, 7}}}
		if got := r.sendBatch(parse("second", insert), seven, execute("", 0)); !slices.Contains(got, "DataRow 7") {
			t.Errorf("through the proxy: %t: %q", addr == p.addr, got)
		}
	}
}

// TestStatementPreparedAfterSetRole prepares statements after a SET ROLE that has not been committed. The
// login role cannot resolve their names.
func TestStatementPreparedAfterSetRole(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create role acme; create role app login noinherit in role acme;
		create schema authorization acme create table t (i int) grant all on t to acme`, withOneConnection)
	prepare := wireBytes(parse("s", "insert into t values (1)"), sync)
	for name, turns := range map[string][]turn{
		"SET":                {query("begin"), query("set role acme"), rawTurn(prepare), query("commit")},
		"SET LOCAL":          {query("begin"), query("set local role acme"), rawTurn(prepare), query("commit")},
		"pipeline":           {rawTurn(runExtended("set role acme"), prepare)},
		"pipeline and LOCAL": {rawTurn(runExtended("begin", "set local role acme"), prepare), query("commit")},
		"set_config":         {rawTurn(runExtended("begin", "select set_config('role', 'acme', true)"), prepare), query("commit")},
	} {
		r := p.dialRaw(t, map[string]string{"user": "app"})
		r.runConversation(append(turns, query("set role acme")))
		p.dialRaw(t, map[string]string{"user": "app"}).deallocateOnLeader()
		if got := r.sendBatch(bind("", "s"), execute("", 0)); !slices.Contains(got, "CommandComplete INSERT 0 1") {
			t.Errorf("%s: %q", name, got)
		}
	}
}

// TestStatementFollowsTenantRole runs one statement for two tenants, while the first one's table is locked.
func TestStatementFollowsTenantRole(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role a; create schema authorization a create table t (v text default 'a') grant all on t to a;
		create role b; create schema authorization b create table t (v text default 'b') grant all on t to b`, withOneConnection)
	migration := dialRaw(t, c.Leader().Addr(), nil)
	for name, enter := range map[string][]string{
		"role":           {"set role ?"},
		"path then role": {"set search_path = ?", "set role ?"},
		"user":           {"set search_path = ?", "set session authorization ?"},
		"transaction":    {"commit", "begin", "set local role ?"},
	} {
		r := p.dialRaw(t, nil)
		for _, tenant := range []string{"a", "b"} {
			for _, sql := range enter {
				if r.mustRun(strings.ReplaceAll(sql, "?", tenant)); sql == "commit" {
					p.dialRaw(t, nil).deallocateOnLeader()
				}
			}
			if tenant == "a" {
				r.sendBatch(parse("s", "insert into t default values returning v"))
				continue
			}
			if name != "transaction" {
				p.dialRaw(t, nil).deallocateOnLeader()
			}
			migration.mustRun("begin", "lock a.t")
			if got := r.sendBatch(bind("", "s"), execute("", 0)); !slices.Contains(got, "DataRow b") {
				t.Errorf("%s: %q", name, got)
			}
			migration.mustRun("commit")
		}
		r.mustRun("commit")
	}
}

// TestCancelOfSeparateParse cancels a statement whose Parse, ahead of its batch, waits for a lock.
func TestCancelOfSeparateParse(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create role other superuser; create table locked ()", withOneConnection)
	migration, observer := dialRaw(t, c.Leader().Addr(), nil), connectDirect(t, c.Leader())
	for status, begin := range map[string][]string{"I": nil, "E": {"begin", holdLeaderConn}} {
		r := p.dialRaw(t, nil)
		r.sendBatch(parse("s", "delete from locked"))
		r.mustRun("set role other")
		p.dialRaw(t, nil).deallocateOnLeader()
		r.mustRun(begin...)
		migration.mustRun("begin", "lock locked")
		_, _ = r.conn.Write(wireBytes(bind("", "s"), execute("", 0), sync))
		eventually(t, "the cancellation", func() bool {
			return queryInt(t, observer, "select count(pg_cancel_backend(pid)) from pg_locks where not granted") == 1
		})
		if got := r.untilReady(); !slices.Equal(got, []string{"ErrorResponse 57014 canceling statement due to user request", "ReadyForQuery " + status}) {
			t.Errorf("%q", got)
		}
		migration.mustRun("commit")
		r.mustRun("rollback")
		r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "CommandComplete DELETE 0", "ReadyForQuery I")
	}
}

// TestLockTimeoutOfSeparateParse checks that a statement whose Parse has timed out does not wait a second time.
func TestLockTimeoutOfSeparateParse(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create role other superuser; create table locked ()", withOneConnection)
	r := p.dialRaw(t, nil)
	r.sendBatch(parse("s", "delete from locked"))
	r.mustRun("set role other", "set lock_timeout = 10")
	p.dialRaw(t, nil).deallocateOnLeader()
	dialRaw(t, c.Leader().Addr(), nil).mustRun("begin", "lock locked")
	got := r.exchange(messageTurn(bind("", "s"), execute("", 0), sync))
	log, err := os.ReadFile(c.Leader().LogFile())
	pgtest.Must(t, err)
	if timeouts := strings.Count(string(log), "delete from locked"); timeouts != 1 || !strings.HasPrefix(got[0], "ErrorResponse 55P03") {
		t.Errorf("%d timeouts; %q", timeouts, got)
	}
}
