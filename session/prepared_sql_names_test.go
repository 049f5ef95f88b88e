package session_test

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// preparedStatements returns a query that lists the session's prepared statements, without their
// prepare_time.
func preparedStatements() turn {
	return query("select name, statement, parameter_types, from_sql from pg_prepared_statements order by name collate \"C\"")
}

// run returns a request that binds and executes the named prepared statement.
func run(name string, params ...string) turn {
	return messageTurn(bind("", name, params...), execute("", 0), sync)
}

// nameConversations mix protocol-level prepared statements with PREPARE, EXECUTE and DEALLOCATE.
var nameConversations = map[string][]turn{
	"execute a statement of the protocol": {
		messageTurn(parse("k", "select $1::int + 1"), sync), query("execute k(1)"), run("k", "5"), query("execute k('x')"), query("execute k"), run("k", "5"),
		query("explain (costs off) execute k(1)"), query("create temp table made as execute k(1)"), query("select * from made"), query("drop table made"), run("k", "7"),
	},
	"deallocate a statement of the protocol": {
		messageTurn(parse("k", "select 1"), parse("l", "select 2"), parse("Q q", "select 3"), sync), query("deallocate k"), run("k"), run("l"),
		query("deallocate k"), query("deallocate \"q q\""), query("deallocate prepare \"Q q\""), run("Q q"), run("l"),
		messageTurn(parse("k", "select 4"), sync), run("k"), query("deallocate L"), run("l"), preparedStatements(), run("k"),
	},
	"deallocate all": {
		messageTurn(parse("k", "select 1"), parse("l", "select 2"), sync), query("deallocate all"), run("k"), run("l"), preparedStatements(),
		messageTurn(parse("k", "select 3"), sync), run("k"), query("discard plans"), run("k"), query("discard all"), run("k"), preparedStatements(),
		messageTurn(parse("k", "select 3"), sync), query("do 'begin deallocate all; end'"), run("k"), preparedStatements(),
		messageTurn(parse("k", "select 3"), sync), query("begin"), query("discard all"), query("rollback"), run("k"),
		query("begin"), query("deallocate k"), query("rollback"), run("k"),
	},
	"deallocate by the extended protocol": {
		messageTurn(parse("k", "select 1"), parse("d", "deallocate k"), describeMsg('S', "d"), sync), run("k"), run("d"), run("k"), run("d"),
		messageTurn(parse("k", "select 1"), parse("a", "deallocate all"), describeMsg('S', "a"), sync), run("k"), run("a"), run("k"), run("a"),
		messageTurn(parse("k", "select 2"), parse("", "deallocate k"), bind("", ""), execute("", 0), parse("k", "select 3"), bind("", "k"), execute("", 0), sync), run("k"),
		messageTurn(parse("", "deallocate all"), bind("", ""), execute("", 0), parse("k", "select 4"), bind("", "k"), execute("", 0), sync), run("k"),
		messageTurn(closeMsg('S', "k"), sync), run("k"),
		messageTurn(parse("k", "select 5"), sync), messageTurn(parse("", "deallocate k"), bind("", ""), execute("", 0), execute("", 0), sync), messageTurn(parse("k", "select 6"), sync), run("k"),
	},
	"list": {
		preparedStatements(), messageTurn(parse("k", "select $1::int + $2::text::int"), parse("l", "select 2"), sync), preparedStatements(),
		messageTurn(closeMsg('S', "k"), sync), preparedStatements(), query("select count(*) from pg_prepared_statements where name like 'lsnproxy%'"),
		messageTurn(parse("count", "select count(*) from pg_prepared_statements"), bind("", "count"), execute("", 0), sync), run("count"), preparedStatements(), run("l"),
	},
	"prepare by SQL": {
		query("prepare p as select 1"), run("p"), query("execute p"), messageTurn(describeMsg('S', "p"), sync), messageTurn(parse("p", "select 2"), sync),
		messageTurn(parse("k", "select 3"), sync), query("prepare k as select 4"), run("k"), query("execute k"), preparedStatements(),
		messageTurn(closeMsg('S', "p"), sync), query("execute p"), preparedStatements(), query("deallocate k"), run("k"), query("prepare k as select 5"), run("k"), query("deallocate all"), run("k"),
	},
	"prepare with parameters": {
		query("prepare p(int, text) as select $1, $2"), query("execute p(1, 'x')"), messageTurn(describeMsg('S', "p"), sync),
		messageTurn(bind("", "p", "1", "y"), describeMsg('P', ""), execute("", 0), sync), query("deallocate p"), query("execute p(1, 'x')"),
	},
	"in a transaction": {
		messageTurn(parse("k", "select 1"), sync), query("begin"), query("execute k"), run("k"), query("prepare p as select 2"), run("p"), preparedStatements(), query("deallocate k"), run("k"),
		query("rollback"), run("k"), run("p"), preparedStatements(), query("deallocate p"), run("p"),
		query("begin"), query("execute nothing"), query("execute p"), query("rollback"),
	},
	"out of date": {
		query("create temp table gone(i int)"), messageTurn(parse("g", "select * from gone"), parse("k", "select 1"), sync), query("drop table gone"),
		query("execute k"), run("g"), run("k"), query("begin"), run("g"), query("rollback"), run("k"),
		query("deallocate g"), run("g"), run("k"),
	},
	"out of date in a transaction": {
		query("create temp table gone(i int)"), messageTurn(parse("g", "select * from gone"), parse("k", "select 1"), sync), query("drop table gone"),
		query("begin"), query("execute k"), run("k"), query("deallocate g"), run("k"), query("commit"), run("g"), run("k"),
	},
	"describe what the connection lacks in a failed transaction": {
		messageTurn(parse("k", "update pg_description set description = $1 where false"), parse("l", "select 1"), sync), messageTurn(parse("m", "select"), parse("n", "select 3"), parse("o", "select 4"), sync),
		query("begin"), query("select 1/0"), messageTurn(describeMsg('S', "k"), closeMsg('S', "l"), sync), messageTurn(describeMsg('S', "m"), closeMsg('S', "n"), sync), query("rollback"), run("l"), run("n"),
	},
	"the unnamed statement": {
		messageTurn(parse("", "discard all"), bind("", ""), execute("", 0), sync), messageTurn(bind("", ""), execute("", 0), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "deallocate all"), bind("", ""), execute("", 0), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select $1::int"), sync), messageTurn(parse("k", "select 1"), sync),
		messageTurn(bind("", "", "1"), execute("", 0), sync), messageTurn(bind("", "", "2"), execute("", 0), sync),
		messageTurn(parse("", "execute k"), bind("", ""), execute("", 0), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(closeMsg('S', ""), sync), messageTurn(bind("", ""), execute("", 0), sync),
	},
	"several statements": {
		query("prepare p as select 1; execute p; deallocate p"), query("execute p"), query("prepare p as select 1; select 1/0"), query("execute p"),
		messageTurn(parse("k", "select 1"), sync), query("select 1; execute k; deallocate all; select 2"), run("k"), preparedStatements(),
	},
	"execute any command of the protocol's": {
		query("create temp table filled(i int)"), messageTurn(parse("k", "copy filled from stdin"), sync),
		query("execute k").readUntil("CopyInResponse"), messageTurn(&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}), query("table filled"), query("drop table filled"),
		messageTurn(parse("s", "set work_mem = '7MB'"), parse("r", "reset all"), parse("t", "create temp table left_by_execute(i int)"), parse("again", "execute s"), sync),
		query("execute s"), query("show work_mem"), query("execute r"), query("show work_mem"), query("execute again"), query("show work_mem"), query("deallocate all"), query("show work_mem"), query("reset work_mem"),
		messageTurn(parse("t", "create temp table left_by_execute(i int)"), sync), query("execute t"), query("deallocate all"), query("table left_by_execute"), query("drop table left_by_execute"),
	},
	"in an encoding that cannot be read": {
		query("set client_encoding = 'SJIS'"), messageTurn(parse("k", "select 1"), sync), query("prepare k as select 2"), run("k"), query("execute k"),
		query("prepare k as select '\xb1'"), query("prepare p as select '\xb1'"), run("p"), query("execute p"), query("deallocate k --\xb1"), run("k"), query("reset client_encoding"), run("p"), query("discard all"),
	},
	"a pipeline that goes on": {
		messageTurn(parse("k", "select 1"), sync), messageTurn(parse("", "select 2"), bind("", ""), execute("", 0), flushMsg).readUntil("CommandComplete"),
		messageTurn(parse("", "execute k"), bind("", ""), execute("", 0), bind("", "k"), execute("", 0), sync), run("k"),
		messageTurn(parse("", "select 2"), bind("", ""), execute("", 0), flushMsg).readUntil("CommandComplete"),
		messageTurn(parse("", "deallocate k"), bind("", ""), execute("", 0), bind("", "k"), execute("", 0), sync), run("k"), preparedStatements(),
	},
	"odd names": {
		messageTurn(parse("ä '\"", "select 1"), sync), preparedStatements(), run("ä '\""), query(`execute "ä '"""`), query(`deallocate "ä '"""`), run("ä '\""),
		query(`execute "lsnproxy:1"`), query(`deallocate "lsnproxy:1"`), messageTurn(parse("lsnproxy:1", "select 5"), sync), run("lsnproxy:1"), query(`execute "lsnproxy:1"`), query(`deallocate "lsnproxy:1"`), run("lsnproxy:1"),
	},
	"savepoint": {
		query("begin"), query("select 1/0"), query("execute k"), query("deallocate all"), preparedStatements(), query("rollback"),
		messageTurn(parse("k", "select 1"), sync), query("begin"), query("savepoint a"), query("deallocate k"), query("rollback to a"), run("k"), query("rollback"),
	},
}

// TestNamesAsDirect checks that nameConversations give the same responses as on a direct
// connection.
func TestNamesAsDirect(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	expectSameAsDirect(t, nameConversations)
}

// TestNamesAmongOthers runs nameConversations while other sessions, one with statements of the same
// names, occupy the pool's two connections in turn.
func TestNamesAmongOthers(t *testing.T) {
	t.Parallel()
	checkSameAsDirectUnderContention(t, nameConversations)
}

// checkSameAsDirectUnderContention runs each conversation directly on the leader and through a proxy with a pool of two,
// and compares the responses. Other sessions force the session to switch connections between
// requests.
func checkSameAsDirectUnderContention(t *testing.T, conversations map[string][]turn) {
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	for name, turns := range conversations {
		t.Run(name, func(t *testing.T) {
			other, third := p.dialRaw(t, nil), p.dialRaw(t, nil)
			for _, n := range []string{"k", "l", "g", "p"} {
				other.exchange(messageTurn(parse(n, "select 'another''s "+n+"'"), sync))
			}
			want := dialRaw(t, sharedCluster(t).Nodes()[0].Addr(), nil).runConversation(turns)
			r := p.dialRaw(t, nil)
			var got []string
			for i, turn := range turns {
				busy := other
				if i%2 == 1 {
					busy = third
				}
				busy.exchange(query("begin"))
				busy.exchange(run("k"))
				for _, line := range r.exchange(turn) {
					got = append(got, fmt.Sprint(i, " ", line))
				}
				busy.exchange(query("rollback"))
				if turn.until == "" && i%3 == 0 {
					other.expect(run("l"), "BindComplete", "DataRow another's l", "CommandComplete SELECT 1", "ReadyForQuery I")
				}
			}
			for i := range max(len(got), len(want)) {
				if a, b := lineAt(got, i), lineAt(want, i); a != b {
					t.Fatalf("line %d:\nproxy  %.300s\ndirect %.300s", i, a, b)
				}
			}
			for _, n := range []string{"k", "l", "g", "p"} {
				other.expect(run(n), "BindComplete", fmt.Sprintf("DataRow another's %s", n), "CommandComplete SELECT 1", "ReadyForQuery I")
			}
		})
	}
}
