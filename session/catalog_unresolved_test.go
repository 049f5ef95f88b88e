package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A function that was defined a moment ago runs at once. A custom setting that it creates stays
// with the session, although the server reports it only if queried by name. The connection is
// released once the setting is known.
func TestSettingsOfNewFunctions(t *testing.T) {
	pgtest.Long(t)
	cluster := sharedCluster(t)
	const define = `create or replace function doubtful() returns text language plpgsql volatile as
		'begin return set_config(''doubtful.made'', ''mine'', false); end'`
	for name, begin := range map[string][]string{
		"called behind":    {define, "select doubtful()"},
		"in a transaction": {"begin", define, "select doubtful()", "commit"},
		"by a trigger": {
			define, `create function doubtful_trigger() returns trigger language plpgsql as 'begin perform doubtful(); return null; end'`,
			"create trigger t after insert on doubtful execute function doubtful_trigger()", "insert into doubtful values (1)",
		},
		"by a view":      {define, "create view doubtful_view as select doubtful()", "table doubtful_view"},
		"gone meanwhile": {define, "select doubtful(), set_config('doubtful.made', 'mine', false)", "drop function doubtful"},
		"discarded":      {define, "select doubtful()", "discard all", "set doubtful.made = 'mine'"},
	} {
		t.Run(name, func(t *testing.T) {
			admin := connectDirect(t, cluster.Leader())
			mustExec(t, admin, "drop table if exists doubtful", "create table doubtful(i int)")
			defer mustExec(t, admin, "drop table doubtful", "drop function if exists doubtful_trigger", "drop view if exists doubtful_view", "drop function if exists doubtful")
			p := startSingleConnProxy(t)
			one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
			for _, sql := range begin {
				one.exchange(query(sql))
			}
			two.expect(query("select coalesce(current_setting('doubtful.made', true), '')"), "RowDescription", "DataRow ", "CommandComplete SELECT 1", "ReadyForQuery I")
			one.expect(query("select current_setting('doubtful.made', true)"), "RowDescription", "DataRow mine", "CommandComplete SELECT 1", "ReadyForQuery I")
			if got := one.showVariable("pinned"); got != "" {
				t.Errorf("pinned by %q", got)
			}
		})
	}
}

// Both the session that runs DDL continuously and a session that only reads are served.
func TestContinuousDDL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for range 200 {
		one.expect(query("create table changing(i int)"), "CommandComplete CREATE TABLE", "ReadyForQuery I")
		one.expect(query("insert into changing values (1)"), "CommandComplete INSERT 0 1", "ReadyForQuery I")
		two.expect(query("select i from changing"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
		one.expect(query("drop table changing"), "CommandComplete DROP TABLE", "ReadyForQuery I")
	}
	eventually(t, "nothing is in doubt", func() bool { return one.showVariable("pinned")+two.showVariable("pinned") == "" })
}

// When a connection with unresolved statements is lost, the session ends if they created session
// state, and continues otherwise.
func TestConnLossWithUnresolvedStatements(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	admin, locker := connectDirect(t, sharedCluster(t).Leader()), connectDirect(t, sharedCluster(t).Leader())
	defer mustExec(t, admin, "drop function if exists lost_in_doubt", "drop table if exists lost_in_doubt")
	const define = `create function lost_in_doubt() returns text language plpgsql as 'begin return set_config(''lost.made'', ''mine'', false); end'`
	table := []string{"create table lost_in_doubt(i int)", "insert into lost_in_doubt values (1)"}
	for name, c := range map[string]struct {
		before []string
		last   string
		want   string
	}{
		"setting, at rest":          {[]string{define, "select lost_in_doubt()"}, "", "FATAL 08006"},
		"setting, under a query":    {[]string{define, "select lost_in_doubt()"}, "select pg_sleep(30)", "ERROR 08006; FATAL 08006"},
		"discarded, at rest":        {[]string{define, "select lost_in_doubt()", "discard all"}, "", "SELECT 1"},
		"nothing, at rest":          {table, "", "SELECT 1"},
		"nothing, under a query":    {table, "select pg_sleep(30)", "ERROR 08006; SELECT 1"},
		"in a transaction, at rest": {append(table, "begin"), "", "ERROR 08006"},
	} {
		t.Run(name, func(t *testing.T) {
			mustExec(t, admin, "drop function if exists lost_in_doubt", "drop table if exists lost_in_doubt")
			// The lock on pg_policy must block catalog loads and nothing else. The first login
			// after the relation cache file is invalidated opens most system catalogs too
			// (RelationCacheInitializePhase3 in relcache.c), so the VACUUM makes sure that the test
			// covers that case.
			mustExec(t, admin, "vacuum analyze pg_catalog.pg_class")
			mustExec(t, locker, "begin", "lock table pg_catalog.pg_policy")
			doubted := p.server.Stat().Pins["definitions"]
			one := p.dialRaw(t, map[string]string{"application_name": "in doubt"})
			for _, sql := range c.before {
				if got := one.exchange(query(sql)); strings.HasPrefix(got[0], "ErrorResponse") {
					t.Fatal(sql, got)
				}
			}
			if p.awaitIdleSessions(t); p.server.Stat().Pins["definitions"] == doubted {
				t.Fatal("not in doubt")
			}
			if c.last != "" {
				one.SendQuery(&pgproto3.Query{String: c.last})
				one.flush()
				awaitRunning(t, sharedCluster(t), "in doubt")
			}
			p.resetLink(0)
			mustExec(t, locker, "rollback")
			got := ""
			if c.last != "" {
				got = one.readOutcome() + "; "
			}
			one.SendQuery(&pgproto3.Query{String: "select 1"})
			one.flush()
			if got += one.readOutcome(); got != c.want {
				t.Errorf("%s, want %s", got, c.want)
			}
		})
	}
}

// readOutcome reads the response to a Query, and returns its command tag, or the severity and SQLSTATE of
// its error.
func (r *rawClient) readOutcome() (fate string) {
	_ = r.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	for {
		msg, err := r.Receive()
		switch m := msg.(type) {
		case *pgproto3.CommandComplete:
			fate = string(m.CommandTag)
		case *pgproto3.ErrorResponse:
			fate = m.Severity + " " + m.Code
		case *pgproto3.ReadyForQuery:
			return fate
		}
		if err != nil {
			return fate
		}
	}
}
