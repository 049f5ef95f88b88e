package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

const hotAndQuiet = `CREATE TABLE hot (i int); CREATE TABLE quiet AS SELECT 7 AS i; CREATE TABLE probe (i int);
	CREATE VIEW both_tables AS SELECT i FROM hot UNION ALL SELECT i FROM quiet;
	CREATE FUNCTION count_hot() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM hot'`

// queryValueAndNode runs a query, and returns its first value and whether a follower served it.
func (r *rawClient) queryValueAndNode(sql string) (string, bool) {
	value := r.firstRow(sql)
	return value, strings.Contains(r.showVariable("node"), " follower:")
}

// expectValueOnNode checks a query's first value, and where it ran. A read may go to the leader on a busy
// machine, so one that should run on a follower is repeated until it does.
func (r *rawClient) expectValueOnNode(follower bool, sql, want string) {
	r.t.Helper()
	for begun := time.Now(); ; {
		got, onFollower := r.queryValueAndNode(sql)
		if got == want && onFollower == follower {
			return
		}
		if got != want || !follower || time.Since(begun) > 10*time.Second {
			r.t.Errorf("%s: %s, want %s; on a follower: %t, want %t\n%s", sql, got, want, onFollower, follower, r.showVariable("node"))
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// startWithStalledFollower starts a proxy, waits until it tracks commits per table, and stops its only follower
// from replaying further commits.
func startWithStalledFollower(t *testing.T, change func(*settings)) (*pgcluster.Cluster, *proxy) {
	t.Helper()
	return startWithSchemaAndStalledFollower(t, hotAndQuiet, change)
}

// startWithSchemaAndStalledFollower takes a schema that includes hotAndQuiet.
func startWithSchemaAndStalledFollower(t *testing.T, schema string, change func(*settings)) (*pgcluster.Cluster, *proxy) {
	t.Helper()
	c, p := startWithSchema(t, 1, schema, change)
	r := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.wait=0"})
	eventually(t, "tracking by table", func() bool {
		pgtest.Must(t, c.Nodes()[1].SetApplyDelay(t.Context(), 0))
		r.mustRun("INSERT INTO probe VALUES (1)")
		eventually(t, "the follower to catch up", func() bool { _, ok := r.queryValueAndNode("SELECT count(*) FROM probe"); return ok })
		pgtest.Must(t, c.Nodes()[1].SetApplyDelay(t.Context(), time.Hour))
		r.mustRun("INSERT INTO probe VALUES (1)")
		time.Sleep(50 * time.Millisecond)
		_, tracked := r.queryValueAndNode("SELECT i FROM quiet")
		return tracked || !p.options.WALStream
	})
	return c, p
}

func TestReadsWaitOnlyForTheirTables(t *testing.T) {
	t.Parallel()
	_, p := startWithStalledFollower(t, nil)
	writer, rows := p.dialRaw(t, nil), 0
	for _, level := range []string{"auto", "session", "service", "strong"} {
		r := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.wait=200ms -c lsnproxy.consistency=" + level})
		writer.mustRun("INSERT INTO hot VALUES (1)")
		if rows++; level == "session" {
			r.mustRun("SET lsnproxy.token = '" + writer.showVariable("token") + "'")
		}
		for range 3 { // a repeated text takes the shortcut
			r.expectValueOnNode(true, "SELECT i FROM quiet", "7")
		}
		for _, sql := range []string{"SELECT count(*) FROM hot", "SELECT count(*) - 1 FROM both_tables", "SELECT count_hot()", "SELECT count(*) FROM quiet, hot"} {
			r.expectValueOnNode(false, sql, fmt.Sprint(rows))
		}
		r.expectValueOnNode(true, "SELECT i FROM quiet", "7") // the session returns to the follower
	}
	eventual := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.consistency=eventual"})
	eventual.expectValueOnNode(true, "SELECT count(*) FROM hot", "0") // control: the follower is stale
}

// TestTablesBehindUnusualSyntax reads a changed table in ways that name it where few statements do.
func TestTablesBehindUnusualSyntax(t *testing.T) {
	t.Parallel()
	_, p := startWithSchemaAndStalledFollower(t, hotAndQuiet+`; CREATE TABLE other AS SELECT 1 AS i;
		CREATE FUNCTION of_rows(VARIADIC quiet[]) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM hot';
		CREATE FUNCTION of_point(point) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM hot';
		CREATE FUNCTION to_point(other) RETURNS point IMMUTABLE LANGUAGE sql AS 'SELECT point(0, 0)';
		CREATE CAST (other AS point) WITH FUNCTION to_point AS IMPLICIT`, nil)
	r := p.dialRaw(t, nil)
	r.mustRun("INSERT INTO hot VALUES (1)")
	for range 5 { // the WAL stream must have reported the commit before a read could be stale
		r.expectValueOnNode(true, "SELECT i FROM quiet", "7")
		for _, sql := range []string{
			"SELECT count(*) FROM unnest(ARRAY[1]) values(x) JOIN hot ON true", "SELECT count(*) FROM quiet values(x), hot",
			"SELECT count(*) FROM (WITH values(x) AS (SELECT 1) TABLE hot) h", "SELECT q.of_rows FROM quiet q", "SELECT o.of_point FROM other o",
			"SELECT n FROM quiet, LATERAL CAST(abs(1) * count_hot() AS int) n", "SELECT * FROM CAST(abs(1) * coalesce((TABLE hot), 0) AS int)",
			"SELECT x.of_point FROM CAST(('0,0') AS point) x", "SELECT count(*) FROM ROWS FROM (CAST((1) AS int)), current_date d, hot",
		} {
			r.expectValueOnNode(false, sql, "1")
		}
	}
}

// TestLeaderOnlyValuesInFunctions reaches a sequence, which is ahead on a follower, and settings that differ there.
func TestLeaderOnlyValuesInFunctions(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE SEQUENCE s; SELECT nextval('s'); CREATE TABLE o AS SELECT 1 AS k; CREATE TYPE e AS ENUM ('a');
		CREATE FUNCTION of_row(o) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT last_value FROM s';
		CREATE FUNCTION of_int(int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT last_value FROM s';
		CREATE FUNCTION of_enum(e) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT last_value FROM s';
		CREATE FUNCTION app_mode(int) RETURNS text STABLE LANGUAGE sql AS $$SELECT current_setting('app.mode', true)$$;
		CREATE OPERATOR -# (RIGHTARG = int, FUNCTION = app_mode);
		CREATE OPERATOR +# (RIGHTARG = int, FUNCTION = of_int); CREATE CAST (e AS bigint) WITH FUNCTION of_enum`, nil)
	expressions := []string{
		"o.of_row", "(o.k).of_int", "+# 0", "'a'::e::bigint", "current_setting('port')", "current_setting('transaction_' || 'read_only')",
		"(-# 0) IS NULL", "(o.k).app_mode IS NULL", // the session has not set app.mode, and the leader's configuration may
		"current_setting('app.' || 'key', true) IS NULL", "current_setting('block_size')", // these two may use a follower
	}
	r, direct := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	for i, expression := range expressions {
		r.mustRun(fmt.Sprintf("CREATE FUNCTION f%d() RETURNS text STABLE LANGUAGE sql AS $$SELECT (%s)::text FROM o$$", i, expression))
	}
	for i := range slices.Backward(expressions) { // the first read waits for the catalog
		call := fmt.Sprintf("SELECT f%d()", i)
		r.expectValueOnNode(i >= len(expressions)-2, call, direct.firstRow(call))
	}
	r.expectValueOnNode(false, "SELECT (-# 0) IS NULL", "t")
}

// A token may point into the unflushed WAL of an open transaction, which the stream does not carry.
func TestOpenTransactionDoesNotKeepReadsOnTheLeader(t *testing.T) {
	t.Parallel()
	c, p := startWithStalledFollower(t, nil)
	open, r := dialRaw(t, c.Leader().Addr(), nil), p.dialRaw(t, nil)
	r.mustRun("SET synchronous_commit = off")
	open.mustRun("BEGIN", "INSERT INTO quiet VALUES (8)")
	r.mustRun("INSERT INTO hot VALUES (1)")
	r.expectValueOnNode(false, "SELECT count(*) FROM hot", "1")
	r.expectValueOnNode(true, "SELECT max(i) FROM quiet", "7")
}

func TestWithoutStreamReadsAreCorrect(t *testing.T) {
	t.Parallel()
	_, p := startWithStalledFollower(t, withoutWALStream)
	p.dialRaw(t, nil).mustRun("INSERT INTO hot VALUES (1)")
	r := p.dialRaw(t, nil)
	r.expectValueOnNode(false, "SELECT count(*) FROM hot", "1")
	r.expectValueOnNode(false, "SELECT i FROM quiet", "7")
}

// A proxy that believes it is the only one must not miss the first commit through a proxy that has
// just started.
func TestAutoSeesCommitsOfANewProxy(t *testing.T) {
	t.Parallel()
	noStream := func(s *settings) {
		s.session.WALStream, s.watch.Interval = false, 250*time.Millisecond
	}
	c, p := startWithSchema(t, 1, hotAndQuiet, noStream)
	r, conn := p.dialRaw(t, nil), p.connectWithVars(t, "")
	eventually(t, "the lease", func() bool {
		mustExec(t, conn, "SELECT i FROM quiet")
		return strings.Contains(show(t, conn, "route"), "this proxy is alone")
	})
	pgtest.Must(t, c.Nodes()[1].SetApplyDelay(t.Context(), time.Hour))
	other := startProxy(t, c, noStream)
	writer := other.dialRaw(t, nil)
	for i := range 3 {
		writer.mustRun("INSERT INTO hot VALUES (1)")
		if i == 0 && !other.board.View().Announced(topology.Now()) && p.board.View().AloneUntil > topology.Now() {
			t.Error("the commit was acknowledged while the first proxy had its lease")
		}
		r.expectRow("SELECT count(*) FROM hot", fmt.Sprint(i+1))
	}
}

func TestTransactionPlacesEachRead(t *testing.T) {
	t.Parallel()
	c, p := startWithStalledFollower(t, nil)
	bypass, rows := dialRaw(t, c.Leader().Addr(), nil), 0
	r := p.dialRaw(t, nil)
	for _, begin := range []string{"BEGIN", "BEGIN READ WRITE", "BEGIN READ ONLY", "START TRANSACTION ISOLATION LEVEL READ COMMITTED"} {
		r.mustRun(begin, "SAVEPOINT a")
		r.expectValueOnNode(true, "SELECT i FROM quiet", "7")
		if rows++; begin == "BEGIN READ ONLY" {
			p.dialRaw(t, nil).mustRun("INSERT INTO hot VALUES (1)")
		} else {
			bypass.mustRun("INSERT INTO hot VALUES (1)")
		}
		r.expectValueOnNode(false, "SELECT count(*) FROM hot", fmt.Sprint(rows))
		r.expectValueOnNode(true, "SELECT i FROM quiet", "7")
		if begin != "BEGIN READ ONLY" {
			r.mustRun("INSERT INTO hot VALUES (2)")
			r.expectValueOnNode(false, "SELECT count(*) FROM hot", fmt.Sprint(rows+1))
			r.mustRun("ROLLBACK TO a")
		}
		r.mustRun("COMMIT")
		bypass.expectRow("SELECT count(*) FROM hot", fmt.Sprint(rows))
	}
}

// A read that turns out to write must be rolled back with its transaction, also if it was placed on the leader.
func TestDisguisedWriteOnTheLeaderIsRolledBack(t *testing.T) {
	t.Parallel()
	c, p := startWithStalledFollower(t, withoutWALStream)
	bypass, r := dialRaw(t, c.Leader().Addr(), nil), p.dialRaw(t, nil)
	bypass.mustRun("CREATE OR REPLACE FUNCTION count_hot() RETURNS bigint LANGUAGE sql AS 'INSERT INTO hot VALUES (1); SELECT count(*) FROM hot'")
	r.mustRun("BEGIN")
	r.expectRow("SELECT count_hot()", "1")
	r.mustRun("ROLLBACK")
	bypass.expectRow("SELECT count(*) FROM hot", "0")
}

func TestReadThatCreatesTheTemporarySchemaStaysInItsTransaction(t *testing.T) {
	t.Parallel()
	c, p := startWithStalledFollower(t, nil)
	var answers [2]string
	for i, r := range []*rawClient{dialRaw(t, c.Leader().Addr(), nil), p.dialRaw(t, nil)} {
		r.mustRun("INSERT INTO hot VALUES (1)", "SET search_path = pg_temp", "BEGIN", "SELECT current_schema() FROM public.hot")
		answers[i] = r.exchange(query("PREPARE TRANSACTION 'temporary'"))[0]
	}
	if answers[0] != answers[1] || !strings.Contains(answers[0], "temporary objects") {
		t.Errorf("directly %q, through the proxy %q", answers[0], answers[1])
	}
}

// A READ ONLY transaction with a cursor is tied to its follower, and must still see new commits.
func TestReadOnlyTransactionOnAFollowerStaysCurrent(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, hotAndQuiet, nil)
	pgtest.Must(t, c.Nodes()[1].SetApplyDelay(t.Context(), 100*time.Millisecond))
	writer, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for i, setup := range [][]string{
		{"BEGIN READ ONLY", "DECLARE c CURSOR FOR SELECT 1"}, {"BEGIN READ ONLY", "SELECT now()"}, {"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"},
	} {
		eventually(t, "a transaction on the follower", func() bool {
			r.exchange(query("ROLLBACK"))
			r.mustRun(setup...)
			_, onFollower := r.queryValueAndNode("SELECT count(*) FROM hot")
			return onFollower
		})
		writer.mustRun("INSERT INTO hot VALUES (1)")
		r.expectRow("SELECT count(*) FROM hot", []string{"1", "2", "2"}[i])
	}
}

func TestDefaultIsolationComesFromTheLeader(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, hotAndQuiet, nil)
	writer, r := dialRaw(t, c.Leader().Addr(), nil), p.dialRaw(t, nil)
	r.mustRun("BEGIN")
	r.expectValueOnNode(true, "SELECT count(*) FROM hot", "0")
	r.mustRun("COMMIT")
	pgtest.Must(t, c.Leader().Set(t.Context(), "default_transaction_isolation", "repeatable read"))
	time.Sleep(200 * time.Millisecond)
	r.mustRun("BEGIN", "SELECT 1")
	writer.mustRun("INSERT INTO hot VALUES (1)")
	r.expectValueOnNode(false, "SELECT count(*) FROM hot", "0")
}

// The proxy's own responses to transaction commands must match those of a server.
func TestTransactionCommandsAreAnsweredAsByAServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, hotAndQuiet, nil)
	type messages = []pgproto3.FrontendMessage
	extended := func(texts ...string) (all messages) {
		for _, sql := range texts {
			all = append(all, parse("", sql), bind("", ""), &pgproto3.Describe{ObjectType: 'P'}, execute("", 0))
		}
		return all
	}
	send := func(r *rawClient, batch messages) []string {
		if q, simple := batch[0].(*pgproto3.Query); simple {
			return r.exchange(query(q.String))
		}
		return r.sendBatch(slices.Clip(batch)...)
	}
	for _, script := range []string{
		"BEGIN|BEGIN|COMMIT|COMMIT", "BEGIN READ|BEGIN ,|COMMIT x", "begin|commit x|select 1|end", "BEGIN|SELECT 1/0|SELECT 1|COMMIT",
		"BEGIN|SAVEPOINT a|SELECT 1/0|SAVEPOINT b|ROLLBACK TO a|SELECT 1|RELEASE a|RELEASE a|ROLLBACK",
		"BEGIN|SAVEPOINT a|SAVEPOINT b|SAVEPOINT a|SELECT 1/0|ROLLBACK TO b|RELEASE a|ROLLBACK TO b|ABORT",
		"BEGIN|SAVEPOINT a|INSERT INTO hot VALUES (1)|ROLLBACK TO a|SELECT count(*) FROM hot|COMMIT AND CHAIN|ROLLBACK",
		"BEGIN|SELECT 1|SET TRANSACTION ISOLATION LEVEL SERIALIZABLE|ROLLBACK", "BEGIN|SET TRANSACTION ISOLATION LEVEL SERIALIZABLE|SHOW transaction_isolation|END",
		"BEGIN READ ONLY|SELECT 1|SHOW transaction_read_only|INSERT INTO hot VALUES (1)|ROLLBACK", "BEGIN|SHOW transaction_read_only|SAVEPOINT left|COMMIT",
		"START TRANSACTION READ ONLY, ISOLATION LEVEL REPEATABLE READ|SHOW transaction_isolation|COMMIT",
		"BEGIN|" + strings.Repeat("SAVEPOINT a|SELECT 1|", 120) + "INSERT INTO hot VALUES (1)|ROLLBACK TO a|ROLLBACK",
	} {
		texts := strings.Split(script, "|")
		var simple, apart []messages
		for _, sql := range texts {
			simple, apart = append(simple, messages{&pgproto3.Query{String: sql}}), append(apart, extended(sql))
		}
		together := slices.Concat([]messages{extended(texts[:2]...)}, apart[2:])
		forms := [][]messages{simple, apart, together}
		if texts[1] == "SAVEPOINT a" || texts[1] == "SELECT 1" { // also execute the statement's portal again
			forms = append(forms, slices.Concat(apart[:2], []messages{{execute("", 0)}}, apart[2:]))
		}
		for _, batches := range forms {
			r, server := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
			for i, batch := range batches {
				isStatus := func(line string) bool { return strings.HasPrefix(line, "ParameterStatus") }
				if got, want := slices.DeleteFunc(send(r, batch), isStatus), send(server, batch); !slices.Equal(got, want) {
					t.Errorf("%.80s, batch %d: %q, from a server %q", script, i, got, want)
					break
				}
			}
			r.exchange(query("ROLLBACK"))
		}
	}
}

func TestBeginSentWithItsFirstQuery(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, hotAndQuiet, useLongWait)
	for begin, optimistic := range map[string]string{"BEGIN": "on", "BEGIN READ ONLY": "off", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY": "on"} {
		r := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.optimistic=" + optimistic})
		r.expect(messageTurn(parse("b", begin), bind("", "b"), execute("", 1), parse("", "SELECT i FROM quiet"), bind("", ""), execute("", 0), sync),
			"ParseComplete", "BindComplete", "CommandComplete BEGIN", "ParseComplete", "BindComplete", "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery T")
		if node := r.showVariable("node"); !strings.Contains(node, " follower:") {
			t.Errorf("%s: %s", begin, node)
		}
	}
}

func TestReadsAreCountedAsStatements(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, hotAndQuiet, nil)
	total := func() (sum uint64) {
		for _, n := range p.server.Stat().Reads {
			sum += n
		}
		return sum
	}
	r, before := p.dialRaw(t, nil), total()
	r.sendBatch(parse("q", "SELECT i FROM quiet"))
	r.sendBatch(bind("", "q"), execute("", 0), bind("", "q"), execute("", 0))
	r.mustRun("", "-- ping", "SHOW lsnproxy.node", "BEGIN", "SELECT 1", "INSERT INTO hot VALUES (1)", "SELECT 2", "COMMIT")
	if got := total() - before; got != 4 {
		t.Errorf("%d reads were counted, want 4", got)
	}
}

// A buffered cursor moves to the leader before BEGIN, and the transaction must use that connection.
func TestBeginSentWithAFetch(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, hotAndQuiet, nil)
	r := p.dialRaw(t, nil)
	r.mustRun("DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT i FROM quiet")
	r.expect(messageTurn(parse("", "BEGIN"), bind("", ""), execute("", 0), parse("", "FETCH 1 FROM c"), bind("", ""), execute("", 0), sync),
		"ParseComplete", "BindComplete", "CommandComplete BEGIN", "ParseComplete", "BindComplete", "DataRow 7", "CommandComplete FETCH 1", "ReadyForQuery T")
}
