package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestQueryThroughProxy(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	for _, mode := range []string{"simple_protocol", "exec", "cache_statement", "describe_exec", "cache_describe"} {
		t.Run(mode, func(t *testing.T) {
			c := p.connect(t, "default_query_exec_mode="+mode)
			for i := range 3 {
				var got int
				if err := c.QueryRow(t.Context(), "select $1::int + 1", i).Scan(&got); err != nil || got != i+1 {
					t.Fatalf("got %d, %v", got, err)
				}
			}
			table := "q_" + mode
			for _, sql := range []string{"drop table if exists " + table, "create table " + table + "(id int, v text)"} {
				if _, err := c.Exec(t.Context(), sql); err != nil {
					t.Fatal(err)
				}
			}
			for i := range 3 {
				if _, err := c.Exec(t.Context(), "insert into "+table+" values ($1, $2)", i, "x"); err != nil {
					t.Fatal(err)
				}
				var n int
				if err := c.QueryRow(t.Context(), "select count(*) from "+table).Scan(&n); err != nil || n != i+1 {
					t.Fatalf("%d rows, %v", n, err)
				}
			}
			tx, err := c.Begin(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := tx.Exec(t.Context(), "update "+table+" set v = 'y'"); err != nil {
				t.Fatal(err)
			}
			if err := tx.Commit(t.Context()); err != nil {
				t.Fatal(err)
			}
			var v string
			if err := c.QueryRow(t.Context(), "select min(v) from "+table).Scan(&v); err != nil || v != "y" {
				t.Fatalf("%q, %v", v, err)
			}
		})
	}
}

func TestRawProtocol(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	expect := func(want ...string) {
		t.Helper()
		if got := r.untilReady(); !slices.Equal(got, want) {
			t.Fatalf("got  %q\nwant %q", got, want)
		}
	}
	r.SendQuery(&pgproto3.Query{String: "select 1"})
	r.flush()
	expect("RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")

	r.SendParse(&pgproto3.Parse{Name: "a", Query: "select $1::int"})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect("ParseComplete", "ReadyForQuery I")

	r.SendParse(&pgproto3.Parse{Name: "a", Query: "select $1::text"})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect(`ErrorResponse 42P05 prepared statement "a" already exists`, "ReadyForQuery I")

	r.SendBind(&pgproto3.Bind{PreparedStatement: "nope"})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect(`ErrorResponse 26000 prepared statement "nope" does not exist`, "ReadyForQuery I")

	r.SendBind(&pgproto3.Bind{PreparedStatement: "a"})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect(`ErrorResponse 08P01 bind message supplies 0 parameters, but prepared statement "a" requires 1`, "ReadyForQuery I")

	for range 3 {
		r.SendBind(&pgproto3.Bind{PreparedStatement: "a", Parameters: [][]byte{[]byte("7")}})
		r.SendDescribe(&pgproto3.Describe{ObjectType: 'P'})
		r.SendExecute(&pgproto3.Execute{})
		r.SendSync(&pgproto3.Sync{})
		r.flush()
		expect("BindComplete", "RowDescription", "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery I")
	}

	r.SendClose(&pgproto3.Close{ObjectType: 'S', Name: "a"})
	r.SendParse(&pgproto3.Parse{Name: "a", Query: "select 5"})
	r.SendBind(&pgproto3.Bind{PreparedStatement: "a"})
	r.SendExecute(&pgproto3.Execute{})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect("CloseComplete", "ParseComplete", "BindComplete", "DataRow 5", "CommandComplete SELECT 1", "ReadyForQuery I")

	r.SendParse(&pgproto3.Parse{Query: "select 1"})
	r.SendBind(&pgproto3.Bind{})
	r.SendExecute(&pgproto3.Execute{})
	r.SendParse(&pgproto3.Parse{Query: "syntax error here"})
	r.SendBind(&pgproto3.Bind{})
	r.SendExecute(&pgproto3.Execute{})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	expect("ParseComplete", "BindComplete", "DataRow 1", "CommandComplete SELECT 1",
		`ErrorResponse 42601 syntax error at or near "syntax"`, "ReadyForQuery I")

	r.SendQuery(&pgproto3.Query{String: ""})
	r.flush()
	expect("EmptyQueryResponse", "ReadyForQuery I")

	r.SendQuery(&pgproto3.Query{String: "select 1; select 2"})
	r.flush()
	if got := strings.Join(r.untilReady(), ","); !strings.HasPrefix(got, "RowDescription,DataRow 1,CommandComplete SELECT 1,RowDescription,DataRow 2,CommandComplete SELECT 1") {
		t.Fatal(got)
	}
}

// TestToken checks that a write's token arrives before its ReadyForQuery, and that SHOW
// lsnproxy.token returns a token that covers the write.
func TestToken(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	c := p.connect(t, "default_query_exec_mode=simple_protocol")
	leader := connectDirect(t, sharedCluster(t).Leader())
	mustExec(t, c, "drop table if exists tok", "create table tok(i int)", "insert into tok values (1)")
	token := c.PgConn().ParameterStatus("lsnproxy.token")
	told, err := lsn.ParseToken(token)
	pgtest.Must(t, err)
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec, pgx.QueryExecModeCacheStatement} {
		var text, end string
		pgtest.Must(t, c.QueryRow(t.Context(), "show lsnproxy.token", mode).Scan(&text))
		pgtest.Must(t, leader.QueryRow(t.Context(), "select pg_current_wal_insert_lsn()::text").Scan(&end))
		shown, err := lsn.ParseToken(text)
		pgtest.Must(t, err)
		most, err := lsn.Parse(end)
		pgtest.Must(t, err)
		// The shown token may be later: SHOW counts as a read, and servers write WAL in the
		// background.
		if shown.System != told.System || shown.Timeline != told.Timeline || shown.LSN < told.LSN || shown.LSN > most {
			t.Errorf("told %q, shown %q, and the log ends at %s", token, text, end)
		}
	}
	mustExec(t, c, "begin", "insert into tok values (2)")
	if again := c.PgConn().ParameterStatus("lsnproxy.token"); again != token {
		t.Errorf("told %q before the commit", again)
	}
	mustExec(t, c, "commit")
	if later := c.PgConn().ParameterStatus("lsnproxy.token"); later == token {
		t.Error("not told after the commit")
	}
	if _, err := c.Exec(t.Context(), "set lsnproxy.node = 'x'"); sqlState(err) != "55P02" {
		t.Errorf("set of a variable of ours: %v", err)
	}
}

func TestPreparedWhileAllConnectionsAreHeld(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.pool.Size = 1
		s.pool.Wait = 2 * time.Second
	})
	p.awaitFollowers(t, 2)
	holder, other := p.connect(t, ""), p.connect(t, "")
	const sql = "insert into pg_temp.never values ($1)"
	const good = "update pg_class set relname = relname where oid = $1"
	if _, err := holder.Prepare(t.Context(), "good", good); err != nil {
		t.Fatal(err)
	}
	mustExec(t, holder, "begin")
	r := p.dialRaw(t, nil)
	r.SendParse(&pgproto3.Parse{Name: "good", Query: good})
	r.SendSync(&pgproto3.Sync{})
	r.flush()
	if got := r.untilReady(); !slices.Equal(got, []string{"ParseComplete", "ReadyForQuery I"}) {
		t.Errorf("a statement known to be good: %q", got)
	}
	if _, err := other.Prepare(t.Context(), "bad", sql); sqlState(err) != "42P01" {
		t.Errorf("a statement not known: %v", err)
	}
	mustExec(t, holder, "rollback")
}
