package session_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// lagFixture is a proxy with one follower whose replay the test can delay. Table n has one row,
// which counts the writes.
type lagFixture struct {
	t      *testing.T
	c      *pgcluster.Cluster
	p      *proxy
	writer *pgx.Conn
	n      int
}

func newLagFixture(t *testing.T) *lagFixture {
	t.Helper()
	h := &lagFixture{t: t, c: pgtest.Start(t, pgcluster.Options{Followers: 1})}
	h.p = startProxy(t, h.c, func(s *settings) { useLevelSession(s); beginOnServer(s); s.setWait(50 * time.Millisecond) })
	h.p.awaitFollowers(t, 1)
	h.writer = h.p.connectWithVars(t, "")
	mustExec(t, h.writer, "create table n(i int)", "insert into n values (0)")
	awaitFollower(t, h.writer, "select i from n")
	return h
}

// setApplyDelay makes the follower replay each commit only after the given delay.
func (h *lagFixture) setApplyDelay(age time.Duration) {
	h.t.Helper()
	if err := h.c.Followers()[0].SetApplyDelay(h.t.Context(), age); err != nil {
		h.t.Fatal(err)
	}
}

// awaitReplay lets the follower replay all existing commits, and then stops its replay.
func (h *lagFixture) catchUp() {
	h.t.Helper()
	h.setApplyDelay(0)
	eventually(h.t, "the last row on the follower", func() bool {
		return queryInt(h.t, h.writer, "select i from n") == h.n && servedByFollower(h.t, h.writer)
	})
	h.setApplyDelay(time.Hour)
}

// write increments the row and returns the token of that write.
func (h *lagFixture) write() string {
	h.t.Helper()
	h.n++
	mustExec(h.t, h.writer, fmt.Sprintf("update n set i = %d", h.n))
	return showToken(h.t, h.writer)
}

// TestRequestedConsistency checks that a session gets the level or token that it requests, whether
// or not its follower is up to date.
func TestRequestedConsistency(t *testing.T) {
	pgtest.Long(t)
	h := newLagFixture(t)
	for what, test := range map[string]func(*testing.T, *lagFixture){
		"in a read-only transaction": testChangeInReadOnlyTxn, "follower is up to date": testStaysOnCurrentFollower,
		"repeatable read snapshot": testRepeatableReadSnapshot, "in a pipeline": testHintsInPipeline, "in a chained transaction": testChainedTransaction,
		"route report": testRouteReport, "counters": testCountersInTransaction,
	} {
		t.Run(what, func(t *testing.T) {
			h.t = t
			h.catchUp()
			test(t, h)
		})
	}
}

// beginOnFollower returns a new connection on which begin has started a transaction on the
// follower.
func (h *lagFixture) beginOnFollower(begin string) (conn *pgx.Conn) {
	h.t.Helper()
	eventually(h.t, "on a follower: "+begin, func() bool {
		conn = h.p.connectWithVars(h.t, "")
		if mustExec(h.t, conn, begin); servedByFollower(h.t, conn) {
			return true
		}
		_ = conn.Close(h.t.Context()) // or its transaction would keep one of the leader's connections
		return false
	})
	return conn
}

// testChangeInReadOnlyTxn checks that a token or level takes effect even if it is set after a READ
// ONLY transaction has begun on a follower.
func testChangeInReadOnlyTxn(t *testing.T, h *lagFixture) {
	committed, repeatable := "begin read only", "begin isolation level repeatable read, read only"
	for _, c := range []struct {
		says   string // SQL to run; TOKEN stands for a token that the follower lacks
		shows  string // expected lsnproxy.consistency in the transaction afterwards
		follow bool   // the transaction may stay on the follower
	}{
		{"/* lsnproxy: token=TOKEN */ select i from n", "session", false},
		{"set lsnproxy.token = 'TOKEN'; select i from n", "session", false},
		{"set local lsnproxy.token = 'TOKEN'; select i from n", "session", false},
		{"set local lsnproxy.token = 'TOKEN'; declare c cursor for select i from n; fetch c", "session", false},
		{"set local lsnproxy.consistency = 'strong'; select i from n", "strong", false},
		{"set lsnproxy.consistency = 'service'; select i from n", "service", false},
		{"set local lsnproxy.consistency = 'leader'; select i from n", "leader", false},
		{"savepoint a; set local lsnproxy.consistency = 'strong'; savepoint b; set local lsnproxy.consistency = 'session'; rollback to b; select i from n", "strong", false},
		{"select i from n /*lsnproxy_consistency='strong'*/", "session", false},
		{"set local lsnproxy.consistency = 'eventual'; select i from n", "eventual", true},
		{"set local lsnproxy.consistency = 'eventual'; set local lsnproxy.token = 'TOKEN'; select i from n", "eventual", true},
		{"set local lsnproxy.wait = '1ms'; select i from n", "session", true},
		{"set local lsnproxy.fallback = 'stale'; set local lsnproxy.token = 'TOKEN'; select i from n", "session", true},
	} {
		for _, begin := range []string{committed, repeatable} {
			for _, reads := range []bool{false, true} {
				conn := h.beginOnFollower(begin)
				if reads {
					mustExec(t, conn, "select i from n")
				}
				says := strings.Split(strings.ReplaceAll(c.says, "TOKEN", h.write()), "; ")
				what := fmt.Sprintf("%s, having read: %v; %s", begin, reads, c.says)
				if begin == repeatable && reads && !c.follow {
					refused := ""
					for _, sql := range says {
						if refused == "" {
							refused = errorCode(t, conn, sql)
						}
					}
					if refused != "25001" {
						t.Errorf("%s: %q where the snapshot has to be kept", what, refused)
					}
					mustExec(t, conn, "rollback")
					continue
				}
				last := len(says) - 1
				mustExec(t, conn, says[:last]...)
				got := queryInt(t, conn, says[last])
				if c.follow != (got != h.n) || c.follow != servedByFollower(t, conn) {
					t.Errorf("%s: %d of %d, on %s", what, got, h.n, servingNodeAddr(t, conn))
				}
				if got := show(t, conn, "consistency"); got != c.shows {
					t.Errorf("%s: consistency is %q", what, got)
				}
				mustExec(t, conn, "rollback")
				if got := show(t, conn, "consistency"); got != "session" {
					t.Errorf("%s: consistency is %q afterwards", what, got)
				}
			}
		}
	}
}

// testStaysOnCurrentFollower checks that a transaction stays on its follower if that replays the
// required position in time.
func testStaysOnCurrentFollower(t *testing.T, h *lagFixture) {
	h.setApplyDelay(0)
	for _, sql := range []string{"/* lsnproxy: token=TOKEN, wait=10s */ select i from n", "select i from n /* lsnproxy: consistency=strong, wait=10s */"} {
		conn := h.beginOnFollower("begin read only")
		for range 10 {
			mustExec(t, conn, "select i from n")
			if got := queryInt(t, conn, strings.ReplaceAll(sql, "TOKEN", h.write())); got != h.n || !servedByFollower(t, conn) {
				t.Fatalf("%s: %d of %d, on %s", sql, got, h.n, servingNodeAddr(t, conn))
			}
		}
		mustExec(t, conn, "commit")
	}
}

// testRepeatableReadSnapshot checks that a level or token set before the first query applies to a
// REPEATABLE READ transaction's snapshot.
func testRepeatableReadSnapshot(t *testing.T, h *lagFixture) {
	h.setApplyDelay(0)
	for _, set := range []string{"token = 'TOKEN'", "consistency = 'strong'"} {
		conn := h.beginOnFollower("begin isolation level repeatable read, read only")
		mustExec(t, conn, "set local lsnproxy.wait = '10s'")
		mustExec(t, conn, "set local lsnproxy."+strings.ReplaceAll(set, "TOKEN", h.write()))
		for range 3 {
			if got := queryInt(t, conn, "select i from n"); got != h.n || !servedByFollower(t, conn) {
				t.Errorf("%s: %d of %d, on %s", set, got, h.n, servingNodeAddr(t, conn))
			}
		}
		mustExec(t, conn, "commit")
	}
}

// testHintsInPipeline checks that each statement of a pipeline gets at least the consistency of its
// hint, or of the session if it has no hint.
func testHintsInPipeline(t *testing.T, h *lagFixture) {
	const read = "select i from n "
	for _, c := range []struct {
		batch  []string
		writes bool // the session itself writes before the pipeline
		stale  bool // the lagging follower may serve the pipeline
	}{
		{[]string{read + "/*lsnproxy_consistency='eventual'*/", read}, true, false},
		{[]string{read, read + "/*lsnproxy_consistency='eventual'*/"}, true, false},
		{[]string{read + "/*lsnproxy_consistency='eventual'*/", read + "/* */ /*lsnproxy_consistency='eventual'*/"}, true, true},
		{[]string{read + "/*lsnproxy_fallback='stale'*/", read}, true, false},
		{[]string{read + "/*lsnproxy_wait='1ms'*/", "/* lsnproxy: consistency=strong */ " + read}, false, false},
		{[]string{read + "/*lsnproxy_wait='1ms'*/", read + "/*lsnproxy_token='TOKEN'*/"}, false, false},
		{[]string{read + "/*lsnproxy_token='OLD'*/", read + "/*lsnproxy_token='TOKEN'*/"}, false, false},
		{[]string{read + "/*lsnproxy_token='OLD'*/", read}, false, true},
	} {
		for _, mode := range []string{"exec", "cache_statement"} {
			conn := h.p.connect(t, "default_query_exec_mode="+mode)
			old := showToken(t, h.writer)
			h.catchUp()
			now := h.write()
			if c.writes {
				h.n++
				mustExec(t, conn, fmt.Sprintf("update n set i = %d", h.n))
			}
			var b pgx.Batch
			for _, sql := range c.batch {
				b.Queue(strings.NewReplacer("OLD", old, "TOKEN", now).Replace(sql))
			}
			results := conn.SendBatch(t.Context(), &b)
			for _, sql := range c.batch {
				var got int
				if err := results.QueryRow().Scan(&got); err != nil || c.stale != (got < h.n) {
					t.Errorf("%s, %q in %q: %d of %d, %v", mode, sql, c.batch, got, h.n, err)
				}
			}
			if err := results.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}

// testChainedTransaction checks that a transaction begun by COMMIT AND CHAIN sees the commits made
// before it began.
func testChainedTransaction(t *testing.T, h *lagFixture) {
	for _, begin := range []string{"/* lsnproxy: consistency=strong */ begin read only", "/* lsnproxy: consistency=strong */ begin isolation level repeatable read, read only"} {
		h.catchUp()
		conn := h.beginOnFollower(begin)
		mustExec(t, conn, "select i from n")
		h.write()
		mustExec(t, conn, "commit and chain")
		if got := queryInt(t, conn, "select i from n"); got != h.n {
			t.Errorf("%s: %d of %d, on %s", begin, got, h.n, servingNodeAddr(t, conn))
		}
		mustExec(t, conn, "commit")
	}
}

// testRouteReport checks that SHOW lsnproxy.route reports everything that decided where the
// previous statement ran.
func testRouteReport(t *testing.T, h *lagFixture) {
	is := func(what, got string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("%s: no %q in\n%s", what, part, got)
			}
		}
	}
	strong := h.p.connectWithVars(t, "consistency=strong wait=300ms")
	mustExec(t, strong, "insert into n select 1 where false")
	written := show(t, strong, "route")
	is("a write at strong", written, "level: strong", "leader: not provably a read")
	time.Sleep(100 * time.Millisecond)
	h.write()
	time.Sleep(100 * time.Millisecond) // let the watcher sample the write
	if now := show(t, strong, "route"); now != written {
		t.Errorf("it was\n%s\nand is now reported as\n%s", written, now)
	}

	waiting := h.p.connectWithVars(t, "wait=300ms")
	h.catchUp()
	latest := h.write()
	mustExec(t, waiting, "set lsnproxy.token = '"+latest+"'", "select i from n")
	is("a read that no follower was there for", show(t, waiting, "route"), "level: session", "needed: "+latest, "waited: 3", "no follower reached the token in time")

	conn := h.beginOnFollower("begin read only")
	mustExec(t, conn, "select 1")
	is("in a transaction", show(t, conn, "route"), "level: session", "follower: connection held")
}

// testCountersInTransaction checks that reads and writes in a transaction are counted, as are
// imported tokens.
func testCountersInTransaction(t *testing.T, h *lagFixture) {
	counted := func() (read, written uint64) {
		st := h.p.server.Stat()
		return st.Reads[1], st.Writes[0]
	}
	conn := h.beginOnFollower("begin read only")
	read, written := counted()
	for range 50 {
		mustExec(t, conn, "select 1")
	}
	mustExec(t, conn, "commit", "begin", "insert into n values (0)", "update n set i = 0", "rollback")
	if reads, writes := counted(); reads != read+50 || writes != written+3 {
		t.Errorf("%d reads were counted of 50 and %d writes of 3", reads-read, writes-written)
	}
	imported := h.p.server.Stat().TokensImported
	for _, mode := range []string{"simple_protocol", "exec", "cache_statement"} {
		mustExec(t, h.p.connect(t, "default_query_exec_mode="+mode), "set lsnproxy.token = '"+h.write()+"'")
	}
	if got := h.p.server.Stat().TokensImported; got != imported+3 {
		t.Errorf("%d tokens were counted of 3", got-imported)
	}
}
