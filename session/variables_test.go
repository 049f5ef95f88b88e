package session_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// show returns the result of SHOW for the proxy variable lsnproxy.<name>.
func show(t testing.TB, conn *pgx.Conn, name string) string {
	t.Helper()
	var value string
	if err := conn.QueryRow(t.Context(), "show lsnproxy."+name).Scan(&value); err != nil {
		t.Fatalf("show %s: %v", name, err)
	}
	return value
}

// errorCode runs sql and returns the SQLSTATE of its error, or "" if it succeeds.
func errorCode(t testing.TB, conn *pgx.Conn, sql string) string {
	t.Helper()
	_, err := conn.Exec(t.Context(), sql)
	var e *pgconn.PgError
	switch {
	case err == nil:
		return ""
	case errors.As(err, &e):
		return e.Code
	}
	t.Fatalf("%s: %v", sql, err)
	return ""
}

// TestSetOwnVariables checks that the proxy's variables behave like server settings, and do not
// remain on the server connection.
func TestSetOwnVariables(t *testing.T) {
	t.Parallel()
	cluster := sharedCluster(t)
	for _, mode := range []string{"simple_protocol", "cache_statement", "exec"} {
		t.Run(mode, func(t *testing.T) {
			p := startProxy(t, cluster, func(s *settings) { useLongWait(s); s.pool.Size = 1 })
			p.awaitFollowers(t, 2)
			conn := p.connect(t, "default_query_exec_mode="+mode)
			other := p.connect(t, "default_query_exec_mode="+mode)
			for _, c := range []*pgx.Conn{conn, other} { // while one session holds the only leader connection, the other needs a follower
				awaitFollower(t, c, "select 1")
			}
			is := func(name, want string) {
				t.Helper()
				if got := show(t, conn, name); got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
				mustExec(t, other, "select 1")
			}
			is("consistency", "auto")
			mustExec(t, conn, "set lsnproxy.consistency = 'eventual'")
			is("consistency", "eventual")
			mustExec(t, conn, "set lsnproxy.wait to '1.5s'", "set lsnproxy.staleness = '500ms, 16MB'")
			is("wait", "1.5s")
			is("staleness", "500ms, 16MB")
			is("consistency", "eventual")

			if got := errorCode(t, conn, "set lsnproxy.consistency = 'sesion'"); got != "22023" {
				t.Errorf("an unknown level: %q", got)
			}
			if got := errorCode(t, conn, "set lsnproxy.node = 'x'"); got != "55P02" {
				t.Errorf("a variable that cannot be set: %q", got)
			}
			is("consistency", "eventual")

			mustExec(t, conn, "begin", "set lsnproxy.consistency = 'strong'")
			is("consistency", "strong")
			mustExec(t, conn, "rollback")
			is("consistency", "eventual")
			mustExec(t, conn, "begin", "savepoint a", "set lsnproxy.consistency = 'strong'", "rollback to a",
				"set lsnproxy.wait = '1s'", "commit")
			is("consistency", "eventual")
			is("wait", "1s")
			mustExec(t, conn, "begin", "set local lsnproxy.consistency = 'leader'", "commit")
			is("consistency", "eventual")
			mustExec(t, conn, "select set_config('lsnproxy.consistency', 'bounded', false)")
			is("consistency", "bounded")
			mustExec(t, conn, "reset lsnproxy.consistency")
			is("consistency", "auto")
			is("wait", "1s")
			mustExec(t, conn, "set lsnproxy.consistency to service", "reset all")
			is("consistency", "auto")
			is("wait", "4s")
			if mode != "cache_statement" { // DISCARD ALL would invalidate pgx's statement cache
				mustExec(t, conn, "set lsnproxy.consistency to service", "discard all")
				is("consistency", "auto")
			}
			if got := show(t, other, "consistency"); got != "auto" {
				t.Errorf("the other session is at %q", got)
			}
			var left string
			if err := other.QueryRow(t.Context(), "select coalesce(current_setting('lsnproxy.consistency', true), '')").Scan(&left); err != nil || left != "" {
				t.Errorf("the server's connection still has %q, %v", left, err)
			}
			if pinned := show(t, conn, "pinned"); pinned != "" {
				t.Errorf("pinned by %s", pinned)
			}
		})
	}
}

// TestSetAmongOthers checks that a SET of a proxy variable in a multi-statement query takes effect,
// and is validated before any statement runs.
func TestSetAmongOthers(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	conn := p.connectWithVars(t, "")
	is := func(want string) {
		t.Helper()
		if got := show(t, conn, "consistency") + " " + show(t, conn, "wait") + " " + show(t, conn, "pinned"); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	mustExec(t, conn, "set lsnproxy.consistency = 'eventual'; set lsnproxy.wait = '1s'; select 1")
	is("eventual 1s ")
	awaitFollower(t, conn, "select 1")
	mustExec(t, conn, "select 1; reset lsnproxy.consistency")
	is("auto 1s ")
	mustExec(t, conn, "begin; set local lsnproxy.consistency = 'strong'; select 1")
	is("strong 1s ")
	mustExec(t, conn, "commit")
	is("auto 1s ")
	for _, bad := range []string{"consistency = 'sesion'", "token = 'nonsense'"} {
		if got := errorCode(t, conn, "set lsnproxy.wait = '2s'; set lsnproxy."+bad+"; select 1"); got != "22023" {
			t.Errorf("%s: %q", bad, got)
		}
		is("auto 1s ")
	}
}

// TestShowKeepsSetOfItsPipeline checks that the proxy's commands around a SHOW do not undo a SET, or make a local one last.
func TestShowKeepsSetOfItsPipeline(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	const show = "show lsnproxy.consistency"
	for _, x := range []struct {
		statements []string
		after      string
	}{
		{[]string{"set lsnproxy.consistency = strong", show}, "strong"},
		{[]string{"begin", "set lsnproxy.consistency = strong", show, "commit"}, "strong"},
		{[]string{"select set_config('lsnproxy.consistency', 'strong', false)", show}, "strong"},
		{[]string{"begin", "set local lsnproxy.consistency = strong", show, "commit"}, "auto"},
	} {
		r := p.dialRaw(t, nil)
		if got := strings.Join(r.exchange(pipelineTurn(x.statements...)), "; "); !strings.Contains(got, "DataRow strong; CommandComplete SHOW") {
			t.Errorf("%q: %s", x.statements, got)
		}
		if got := r.showVariable("consistency"); got != x.after {
			t.Errorf("after %q: %q", x.statements, got)
		}
	}
}

// TestUndoneLevelGivesNoStaleRead undoes the level eventual in a transaction on a follower. The control keeps it.
func TestUndoneLevelGivesNoStaleRead(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t as select 0 v", nil)
	const weak = "set local lsnproxy.consistency = eventual"
	writer := p.dialRaw(t, nil)
	for name, x := range map[string]struct {
		requests []turn
		stale    bool
	}{
		"control":     {[]turn{query(weak)}, true},
		"RESET ALL":   {[]turn{query(weak), query("reset all")}, false},
		"ROLLBACK TO": {[]turn{pipelineTurn("savepoint a", weak, "rollback to a")}, false},
	} {
		r := p.dialRaw(t, nil)
		before := writer.firstRow("select v from t, txid_current()")
		r.expectOnFollower("select v from t", before)
		startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
		for _, request := range x.requests {
			r.exchange(request)
		}
		resume := stopReplayFor(t, c.Followers()[0], time.Minute)
		writer.mustRun("update t set v = v + 1")
		if got := r.exchange(query("select v from t")); slices.Contains(got, "DataRow "+before) != x.stale {
			t.Errorf("%s: %q", name, got)
		}
		resume()
		r.mustRun("rollback")
	}
}

// TestBoundedWithoutBound checks that level bounded without a staleness limit is rejected in SET,
// hints and startup options.
func TestBoundedWithoutBound(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.session.Policy.MaxAge = 0 })
	p.awaitFollowers(t, 2)
	conn := p.connectWithVars(t, "")
	for _, sql := range []string{"set lsnproxy.consistency = bounded", "select 1 /*lsnproxy_consistency='bounded'*/"} {
		if got := errorCode(t, conn, sql); got != "22023" {
			t.Errorf("%s: %q", sql, got)
		}
	}
	if _, err := pgx.Connect(t.Context(), p.url("options="+escapeURLParam("-c lsnproxy.consistency=bounded"))); err == nil {
		t.Error("login with level bounded and no staleness limit succeeded")
	}
	mustExec(t, conn, "set lsnproxy.staleness = '1s'", "set lsnproxy.consistency = bounded")
	if got := errorCode(t, conn, "reset lsnproxy.staleness"); got != "22023" {
		t.Errorf("RESET of the staleness limit: SQLSTATE %q", got)
	}
	mustExec(t, conn, "begin", "reset lsnproxy.consistency", "reset lsnproxy.staleness", "commit")
	mustExec(t, p.connectWithVars(t, "consistency=bounded staleness=1MB"), "select 1")
}

// TestHintsAtTheEnd checks that an invalid hint does not block COMMIT or ROLLBACK, and that a hint
// applies only to its own statement.
func TestHintsAtTheEnd(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	const bad = " /*lsnproxy_token='1:1:0/1',lsnproxy_wait='soon'*/"
	for _, mode := range []string{"simple_protocol", "exec"} {
		conn := p.connect(t, "default_query_exec_mode="+mode)
		for _, begin := range []string{"begin", "begin read only"} {
			mustExec(t, conn, begin, "savepoint a")
			if got := errorCode(t, conn, "select 1"+bad); got != "22023" {
				t.Errorf("a bad hint: %q", got)
			}
			mustExec(t, conn, "rollback to a"+bad, "select 1", "commit"+bad, begin, "rollback"+bad)
			if status := conn.PgConn().TxStatus(); status != 'I' {
				t.Errorf("%s: %c at the end", begin, status)
			}
		}
		mustExec(t, conn, "set lsnproxy.consistency = 'eventual'", "select 1 /*lsnproxy_consistency='strong'*/")
		if got := show(t, conn, "consistency"); got != "eventual" {
			t.Errorf("after a hint: %s", got)
		}
		mustExec(t, conn, "discard all /*lsnproxy_wait='1ms'*/")
		if got := show(t, conn, "consistency") + " " + show(t, conn, "wait"); got != "auto 4s" {
			t.Errorf("after DISCARD ALL with a hint: %s", got)
		}
	}
}

// TestWarnedOfOwnVariable checks that an invalid value set through set_config causes a warning and
// leaves the variable unchanged.
func TestWarnedOfOwnVariable(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	query := func(sql string) string {
		r.Send(&pgproto3.Query{String: sql})
		r.flush()
		return strings.Join(r.untilReady(), "\n")
	}
	got := query("select set_config('lsnproxy.con' || 'sistency', 'sesion', false); select set_config('lsnproxy.wait', 'soon', false)")
	if !strings.Contains(got, `NoticeResponse invalid value for parameter "lsnproxy.wait"`) {
		t.Errorf("%s", got)
	}
	if got := query("show lsnproxy.wait"); !strings.Contains(got, "DataRow 4s") {
		t.Errorf("%s", got)
	}
}

// TestTokenFromSetConfig passes a token in a transaction on a follower that lacks the write. The control passes none.
func TestTokenFromSetConfig(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t as select 0 v", nil)
	level := map[string]string{"options": "-c lsnproxy.consistency=session"}
	writer, control, r := p.dialRaw(t, nil), p.dialRaw(t, level), p.dialRaw(t, level)
	startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
	defer stopReplayFor(t, c.Followers()[0], time.Minute)()
	writer.mustRun("update t set v = 1")
	r.mustRun("select set_config('lsnproxy.token', '"+writer.showVariable("token")+"', false)", "commit")
	r.expectRow("select v from t", "1")
	control.expectOnFollower("select v from t", "0")
	if got := strings.Join(r.exchange(query("select set_config('lsnproxy.token', 'junk', false)")), "; "); !strings.Contains(got, `invalid value for parameter "lsnproxy.token"`) {
		t.Errorf("an invalid token: %s", got)
	}
}

// TestTokenImport checks that a token makes another session see the write, on the same proxy and on
// another, and that invalid tokens are rejected.
func TestTokenImport(t *testing.T) {
	t.Parallel()
	p, q := startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	q.awaitFollowers(t, 2)
	writer := p.connect(t, "default_query_exec_mode=simple_protocol")
	mustExec(t, writer, "drop table if exists imported", "create table imported(i int)")
	var refusals int
	for i := range 200 {
		mustExec(t, writer, "insert into imported values (1)")
		token := show(t, writer, "token")
		reader := []*proxy{p, q}[i%2].connect(t, "default_query_exec_mode=simple_protocol")
		if i%3 == 0 {
			reader = []*proxy{p, q}[i%2].connect(t, "default_query_exec_mode=simple_protocol&options="+escapeURLParam("-c lsnproxy.token="+token))
		} else {
			mustExec(t, reader, "set lsnproxy.token = '"+token+"'")
		}
		if got := queryInt(t, reader, "select count(*) from imported"); got != i+1 {
			t.Fatalf("with token %s the reader sees %d of %d rows, on %s", token, got, i+1, servingNodeAddr(t, reader))
		}
		if got := show(t, reader, "token"); got < token && len(got) <= len(token) {
			t.Fatalf("token %s became %s", token, got)
		}
		_ = reader.Close(context.Background())
	}
	token := show(t, writer, "token")
	parts := strings.Split(token, ":")
	for bad, want := range map[string]string{
		"1:" + parts[1] + ":" + parts[2]:    "22023", // from another database system
		parts[0] + ":" + parts[1] + ":FF/0": "22023", // ahead of the leader
		parts[0] + ":9:0/1":                 "22023", // an unknown timeline
		"nonsense":                          "22023",
		parts[0] + ":0:0/1":                 "22023",
	} {
		_, err := writer.Exec(t.Context(), "set lsnproxy.token = '"+bad+"'")
		var e *pgconn.PgError
		if !errors.As(err, &e) || e.Code != want || e.Hint == "" {
			t.Errorf("token %q: %v, want %q and a hint", bad, err, want)
		}
		refusals++
	}
	mustExec(t, writer, "set lsnproxy.token = ''", "set lsnproxy.token = '"+token+"'")
	if s := p.server.Stat(); s.TokensRefused != uint64(refusals) || s.TokensImported == 0 {
		t.Errorf("counted: %d imported, %d refused", s.TokensImported, s.TokensRefused)
	}
}

// TestShowRoute checks the output of SHOW lsnproxy.route after a write and after a read.
func TestShowRoute(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	if got := show(t, conn, "route"); got != "nothing routed yet" {
		t.Errorf("at the beginning: %s", got)
	}
	mustExec(t, conn, "drop table if exists routed", "create table routed(i int)")
	p.awaitCatalog(t)
	mustExec(t, conn, "insert into routed values (1)")
	if got := show(t, conn, "route"); !strings.Contains(got, "served by: "+sharedCluster(t).Leader().Addr()+" leader: not provably a read") {
		t.Errorf("of a write:\n%s", got)
	}
	awaitFollower(t, conn, "select i from routed")
	mustExec(t, conn, "select i from routed")
	got := show(t, conn, "route")
	for _, want := range []string{"statement: reads only\n", "level: auto", "served by: ", " follower: ", "needed: ", "node: ", "no lag", "behind"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in\n%s", want, got)
		}
	}
}

// TestShowSeveral checks that each SHOW of a proxy variable in one pipeline returns a value.
func TestShowSeveral(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	conn := p.connect(t, "")
	mustExec(t, conn, "select 1")
	pipeline := conn.PgConn().StartPipeline(t.Context())
	names := []string{"consistency", "node", "wait"}
	for _, name := range names {
		pipeline.SendQueryParams("show lsnproxy."+name, nil, nil, nil, nil)
	}
	if err := pipeline.Sync(); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		results, err := pipeline.GetResults()
		if err != nil {
			t.Fatal(name, err)
		}
		if got := results.(*pgconn.ResultReader).Read(); got.Err != nil || len(got.Rows) != 1 || len(got.Rows[0][0]) == 0 {
			t.Errorf("%s: %q, %v", name, got.Rows, got.Err)
		}
	}
	if err := pipeline.Close(); err != nil {
		t.Error(err)
	}
}
