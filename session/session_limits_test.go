package session_test

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func liveHeap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestClientCannotFillMemory checks that the proxy stores a limited amount for one client, whatever it
// sends, and that the client's statements and settings still work.
func TestClientCannotFillMemory(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	padding := "/*" + strings.Repeat("x", 1<<20) + "*/"
	wideColumns := "0"
	for i := range 1500 {
		wideColumns += fmt.Sprintf(", 0 AS c%060d", i)
	}
	for _, c := range []struct {
		name   string
		limit  int
		pinned string
		send   func(r *rawClient)
		check  func(r *rawClient)
	}{
		{"prepared statements", 56 << 20, "statement not understood", func(r *rawClient) {
			for i := range 80 {
				r.sendBatch(parse(fmt.Sprint(i), fmt.Sprint("select ", i, padding)))
			}
		}, func(r *rawClient) {
			for _, name := range []string{"0", "79"} {
				r.expect(messageTurn(bind("", name), execute("", 0), sync), "BindComplete", "DataRow "+name, "CommandComplete SELECT 1", "ReadyForQuery I")
			}
			r.expect(messageTurn(closeMsg('S', "79"), parse("79", "select 'again'"+padding), bind("", "79"), execute("", 0), sync),
				"CloseComplete", "ParseComplete", "BindComplete", "DataRow again", "CommandComplete SELECT 1", "ReadyForQuery I")
		}},
		{"a statement too long to analyze", 56 << 20, "", func(r *rawClient) {
			r.sendBatch(parse("long", "select 7"+strings.Repeat(padding, 5)))
		}, func(r *rawClient) {
			r.expect(messageTurn(bind("", "long"), execute("", 0), sync), "BindComplete", "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery I")
		}},
		{"settings", 8 << 20, "setting", func(r *rawClient) {
			for i := range 80 {
				r.mustRun(fmt.Sprintf("set app.v%d = '%s'", i, padding[:200<<10]))
			}
		}, func(r *rawClient) {
			r.expectRow("select length(current_setting('app.v0') || current_setting('app.v79'))", fmt.Sprint(400<<10))
		}},
		{"statements after different settings", 16 << 20, "", func(r *rawClient) {
			for i := range 80 {
				r.mustRun(fmt.Sprintf("set app.v = '%d%s'", i, padding[:500<<10]))
				r.sendBatch(parse(fmt.Sprint(i), fmt.Sprint("select ", i)))
			}
		}, func(r *rawClient) {
			r.expect(messageTurn(bind("", "7"), execute("", 0), sync), "BindComplete", "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery I")
		}},
		{"statements with a long search_path", 16 << 20, "", func(r *rawClient) {
			r.mustRun("set search_path = " + strings.Repeat(strings.Repeat("x", 60)+",", 8000) + "public")
			for i := range 80 {
				r.mustRun(fmt.Sprintf("set time zone '%d:%d'", i/60, i%60))
				r.sendBatch(parse(fmt.Sprint(i), fmt.Sprint("select ", i)))
			}
		}, func(r *rawClient) {
			r.expect(messageTurn(bind("", "7"), execute("", 0), sync), "BindComplete", "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery I")
		}},
		{"wide results", 16 << 20, "", func(r *rawClient) {
			r.mustRun("create or replace view wide_results as select " + wideColumns)
			for i := range 400 {
				r.sendBatch(parse(fmt.Sprint(i), fmt.Sprint("table wide_results limit ", i)))
			}
		}, func(r *rawClient) {
			r.expect(messageTurn(bind("", "0"), execute("", 0), sync), "BindComplete", "CommandComplete SELECT 0", "ReadyForQuery I")
			r.mustRun("drop view wide_results")
			p.awaitCatalog(t)
		}},
		{"many results", 16 << 20, "", func(r *rawClient) {
			r.mustRun("create or replace view many_results as select " + wideColumns[:strings.Index(wideColumns, "0054")+4])
			for i := range 100 {
				var parses []pgproto3.FrontendMessage
				for j := range 50 {
					parses = append(parses, parse(fmt.Sprint(i, j), fmt.Sprint("table many_results limit ", 50*i+j)))
				}
				r.sendBatch(parses...)
			}
		}, func(r *rawClient) {
			r.expect(messageTurn(bind("", "99 49"), execute("", 1), sync), "BindComplete", "DataRow"+strings.Repeat(" 0", 56), "PortalSuspended", "ReadyForQuery I")
			r.mustRun("drop view many_results")
			p.awaitCatalog(t)
		}},
		{"one long setting", 16 << 20, "setting", func(r *rawClient) {
			r.mustRun("begin", "set app.long = '"+strings.Repeat(padding, 3)+"'", "commit")
		}, func(r *rawClient) {
			r.expectRow("select length(current_setting('app.long'))", fmt.Sprint(3*len(padding)))
		}},
		{"portals of closed statements", 16 << 20, "", func(r *rawClient) {
			r.mustRun("begin read only")
			for i := range 60 {
				r.sendBatch(parse("s", fmt.Sprint("select ", i, padding)), bind(fmt.Sprint(i), "s"), closeMsg('S', "s"))
			}
		}, func(r *rawClient) {
			r.expect(messageTurn(execute("7", 0), sync), "DataRow 7", "CommandComplete SELECT 1", "ReadyForQuery T")
			r.mustRun("commit")
		}},
		{"batch without Sync", 16 << 20, "", func(r *rawClient) {
			var part []byte
			for range 20_000 {
				part = append(part, wireBytes(bind("", "s"), execute("", 0))...)
			}
			r.sendBatch(parse("s", ""))
			for range 10 {
				r.exchange(rawTurn(part, wireBytes(parse("", "select 1"+padding), &pgproto3.Flush{})).readUntil("ParseComplete"))
			}
		}, func(r *rawClient) { r.expect(messageTurn(sync), "ReadyForQuery I") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			r, before := p.dialRaw(t, nil), liveHeap()
			c.send(r)
			if grown := liveHeap() - before; grown > c.limit {
				t.Errorf("the heap has grown by %d MB, want at most %d", grown>>20, c.limit>>20)
			}
			c.check(r)
			if got := r.showVariable("pinned"); got != c.pinned {
				t.Errorf("pinned: %q, want %q", got, c.pinned)
			}
			other := p.dialRaw(t, nil)
			other.sendBatch(parse("s", "select 1"+padding))
			if got := other.showVariable("pinned"); got != "" {
				t.Errorf("another client is pinned: %s", got)
			}
			pgtest.Must(t, r.conn.Close())
			pgtest.Must(t, other.conn.Close())
			eventually(t, "the sessions' bytes are released", func() bool { return p.server.StoredBytes() == 0 && p.server.Stat().Connected == 0 })
		})
	}
}

// TestSharedStatementsCountOnce checks that clients are not pinned for statements that the proxy stores
// once, and that the same amount of different statements does pin them.
func TestSharedStatementsCountOnce(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	padding := "/*" + strings.Repeat("x", 4<<20) + "*/" // too long to analyze, which is quicker
	for _, different := range []int{0, 1} {
		pinned := false
		for client := range 10 {
			r := p.dialRaw(t, nil)
			for i := range 5 {
				r.sendBatch(parse(fmt.Sprint(i), fmt.Sprintf("select %d, %d %s", i, client*different, padding)))
			}
			pinned = pinned || r.showVariable("pinned") != ""
		}
		if pinned != (different == 1) {
			t.Errorf("different statements: %d, pinned: %t", different, pinned)
		}
	}
}

// TestSearchPathDoesNotCopyStatements checks that the statements which replace a session's statements after
// a change of search_path need no copy of their text.
func TestSearchPathDoesNotCopyStatements(t *testing.T) {
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	for client := range 10 {
		r := p.dialRaw(t, nil)
		r.sendBatch(parse("s", "select 1 /*"+strings.Repeat("x", 1<<20)+"*/"))
		r.mustRun(fmt.Sprint("set search_path = tenant", client))
		r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
	if stored := p.server.StoredBytes(); stored>>20 != 1 {
		t.Errorf("the proxy stores %d bytes, want one copy", stored)
	}
}

// TestLongParseOfNameInUse checks that a statement which the proxy cannot store does not replace one
// with the same name.
func TestLongParseOfNameInUse(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	long := parse("s", "select 2 /*"+strings.Repeat("x", 32<<20)+"*/")
	run := messageTurn(bind("", "s"), execute("", 0), sync)
	for _, turns := range [][]turn{
		{messageTurn(parse("s", "select 1"), sync), messageTurn(long, sync), run},
		{messageTurn(parse("s", "select 1"), sync), rawTurn(runExtended("deallocate s"), wireBytes(long, sync)), run},
		{messageTurn(parse("s", "select 1"), long, sync), run, messageTurn(closeMsg('S', "s"), long, sync), run},
	} {
		want := dialRaw(t, sharedCluster(t).Leader().Addr(), nil).runConversation(turns)
		if got := p.dialRaw(t, nil).runConversation(turns); !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
}

// TestBindsOfLongStatementDoNotCopyIt checks that the work for a batch is not the product of a statement's
// length and its number of executions. It counts allocations, which each search of the text makes.
func TestBindsOfLongStatementDoNotCopyIt(t *testing.T) {
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	for _, encoding := range []string{"UTF8", "LATIN1", "SJIS"} {
		r := p.dialRaw(t, map[string]string{"client_encoding": encoding, "TimeZone": "Asia/Tokyo"})
		r.sendBatch(parse("s", "select /* é "+strings.Repeat("x", 1<<20)+"*/"))
		r.mustRun("begin")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got := r.exchange(rawTurn(slices.Repeat(wireBytes(bind("", "s"), execute("", 0)), 500), wireBytes(sync)))
		runtime.ReadMemStats(&after)
		if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; allocated > 200 || got[len(got)-1] != "ReadyForQuery T" {
			t.Errorf("%s: %d MB were allocated; %q", encoding, allocated, got[len(got)-2:])
		}
		r.mustRun("rollback")
	}
}

// TestBindsOfLongStatementsAreQueuedInParts sends a short pipeline in which each Bind needs a Parse of 1 MB,
// and measures the heap while the server reads none of it.
func TestBindsOfLongStatementsAreQueuedInParts(t *testing.T) {
	c := sharedCluster(t)
	p := startProxy(t, c, func(s *settings) { s.session.Statements = 1 })
	r, holder := p.dialRaw(t, nil), connectDirect(t, c.Leader())
	for _, name := range []string{"a", "b"} {
		r.sendBatch(parse(name, "select /*"+strings.Repeat(name, 1<<20)+"*/"))
	}
	mustExec(t, holder, "select pg_advisory_lock(33)")
	before := liveHeap()
	_, err := r.conn.Write(slices.Concat(runExtended("select pg_advisory_xact_lock(33)"),
		slices.Repeat(wireBytes(bind("", "a"), execute("", 0), bind("", "b"), execute("", 0)), 60), wireBytes(sync)))
	pgtest.Must(t, err)
	eventually(t, "the pipeline waits", func() bool { return queryInt(t, holder, "select count(*) from pg_locks where not granted") == 1 })
	if grown := (liveHeap() - before) >> 20; grown > 50 {
		t.Errorf("the heap has grown by %d MB", grown)
	}
	mustExec(t, holder, "select pg_advisory_unlock(33)")
	if got := r.untilReady(); len(got) != 4+120*3+1 {
		t.Errorf("%d messages, ending with %q", len(got), got[len(got)-2:])
	}
}

// TestBindsOfLongStatementsUnderOtherSyntax checks that a statement which is classified under both
// values of standard_conforming_strings is not analyzed again at each Bind.
func TestBindsOfLongStatementsUnderOtherSyntax(t *testing.T) {
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	r := p.dialRaw(t, map[string]string{"client_encoding": "SJIS"}) // each analysis then makes a masked copy
	r.mustRun("set standard_conforming_strings = off")
	for _, name := range []string{"a", "b"} {
		r.sendBatch(parse(name, "select E'\\\\' /* \x8e\xed "+strings.Repeat(name, 1<<20)+"*/"))
	}
	r.mustRun("reset standard_conforming_strings")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got := r.exchange(rawTurn(slices.Repeat(wireBytes(bind("", "a"), execute("", 0), bind("", "b"), execute("", 0)), 100), wireBytes(sync)))
	runtime.ReadMemStats(&after)
	if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; allocated > 100 || len(got) != 601 {
		t.Errorf("%d MB were allocated; %q", allocated, got[len(got)-2:])
	}
}

// TestLongBatchKeepsSettings checks that a batch with more statement text than the proxy searches is not
// taken for a reset of the client's startup settings.
func TestLongBatchKeepsSettings(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	for size, times := range map[int]int{5 << 10: 500, 3 << 20: 10} {
		r := p.dialRaw(t, map[string]string{"options": "-c app.tenant=1 -c timezone=Asia/Tokyo"})
		for _, name := range []string{"a", "b"} {
			r.sendBatch(parse(name, "select /*"+strings.Repeat(name, size)+"*/"))
		}
		r.mustRun("set app.tenant = ''", "begin", holdLeaderConn)
		r.exchange(rawTurn(slices.Repeat(wireBytes(bind("", "a"), execute("", 0), bind("", "b"), execute("", 0)), times), wireBytes(sync)))
		r.mustRun("reset work_mem; select 1", "reset timezone; select 1")
		r.expectRow("select length(current_setting('app.tenant'))", "0")
		r.mustRun("rollback")
	}
}
