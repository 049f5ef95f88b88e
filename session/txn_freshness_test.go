package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestEverySnapshotOnFollowerIsFresh commits while a READ ONLY transaction is open on a follower that
// does not replay. Whichever request takes the next snapshot, the read must see the commit, as on the
// leader. A transaction that cannot move may get an error instead.
func TestEverySnapshotOnFollowerIsFresh(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select 0 v; create table unchanged ();
		create function changed() returns int language plpgsql as 'begin return (table changed); end'`,
		func(s *settings) {
			s.setWait(50 * time.Millisecond)
			s.session.LeaderWait = 500 * time.Millisecond
		})
	follower, writer, version := c.Followers()[0], p.connect(t, ""), 0
	onLeader, onFollower := connectDirect(t, c.Leader()), connectDirect(t, follower)
	extended := func(sql ...string) turn { return rawTurn(runExtended(sql...), wireBytes(sync)) }
	const (
		repeatable, committed = beginRepeatable, beginCommitted
		local, setConfig      = "set local work_mem = 1000", "select set_config('app.t', '1', true)"
	)
	read, cursor := query("table changed"), query("declare c cursor for table unchanged")
	for _, e := range []struct {
		name, begin   string
		before, after []turn // the follower catches up before the last of several requests
		mayBeRefused  bool
	}{
		{"extended SET LOCAL", repeatable, []turn{extended(local)}, []turn{read}, false},
		{"extended SAVEPOINT", repeatable, []turn{extended("savepoint s")}, []turn{extended("table changed")}, false},
		{"extended SHOW", repeatable, []turn{extended("show work_mem")}, []turn{read}, false},
		{"Close and Query", repeatable, []turn{rawTurn(wireBytes(closeMsg('S', "x")), query(local).bytes())}, []turn{read}, false},
		{"Parse", repeatable, nil, []turn{messageTurn(parse("s", "table changed"), sync), messageTurn(bind("", "s"), execute("", 0), sync)}, false},
		{"Parse of set_config", repeatable, nil, []turn{messageTurn(parse("s", setConfig), sync), read}, false},
		{"set_config", repeatable, nil, []turn{query(setConfig), read}, false},
		{"read with set_config", committed, []turn{query("select now()")}, []turn{query("select v from changed where set_config('app.t', '1', true) <> ''")}, false},
		{"several statements", committed, []turn{cursor}, []turn{query(local + "; table changed")}, true},
		{"volatile function", committed, []turn{cursor}, []turn{query("select changed()")}, true},
		{"after COMMIT", repeatable, []turn{query("table unchanged")}, []turn{query("commit; table changed")}, true},
		{"after COMMIT at level strong", "/* lsnproxy: consistency=strong */" + repeatable, []turn{query("table unchanged")}, []turn{query("/* lsnproxy: consistency=strong */ commit; table changed")}, true},
		{"after extended COMMIT", repeatable, []turn{query("table unchanged")}, []turn{extended("commit", "table changed")}, false},
	} {
		for _, addr := range []string{c.Leader().Addr(), p.addr} {
			r := dialRaw(t, addr, nil)
			eventually(t, e.name+" on the follower", func() bool {
				r.mustRun("rollback", e.begin)
				for _, request := range e.before {
					r.exchange(request)
				}
				return addr != p.addr || p.holdsFollowerConn(t)
			})
			pgtest.Must(t, follower.PauseReplay(t.Context()))
			mustExec(t, writer, "update changed set v = v + 1")
			version++
			got := r.exchange(e.after[0])
			pgtest.Must(t, follower.ResumeReplay(t.Context()))
			for _, request := range e.after[1:] {
				awaitReplay(t, onLeader, onFollower)
				got = r.exchange(request)
			}
			refused := e.mayBeRefused && addr == p.addr && strings.HasPrefix(got[0], "ErrorResponse 25001")
			if !slices.Contains(got, fmt.Sprint("DataRow ", version)) && !refused {
				t.Errorf("%s, through the proxy: %t: %q, want %d", e.name, addr == p.addr, got, version)
			}
			r.mustRun("rollback")
		}
	}
}

// TestRepeatableReadEndsWithoutWaiting is the control of the last cases above: a request that reads
// only before its COMMIT needs no new snapshot.
func TestRepeatableReadEndsWithoutWaiting(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", nil)
	r := p.dialRaw(t, nil)
	eventually(t, "a transaction on the follower", func() bool {
		r.mustRun("rollback", "begin isolation level repeatable read read only", "table changed")
		return strings.Contains(r.showVariable("node"), " follower")
	})
	pgtest.Must(t, c.Followers()[0].PauseReplay(t.Context()))
	mustExec(t, p.connect(t, ""), "update changed set v = 1")
	if got := r.exchange(query("table changed; commit")); !slices.Contains(got, "DataRow 0") {
		t.Errorf("%q", got)
	}
}

// TestPipelineWritesAfterFollowerTxn checks that a pipeline can end a transaction that cannot leave its
// follower, and then write.
func TestPipelineWritesAfterFollowerTxn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table written (v int)", nil)
	leader := connectDirect(t, c.Leader())
	for i, statements := range [][]string{{"commit"}, {"rollback"}, {"select 1", "commit"}, {"set local work_mem = 1000", "commit"}} {
		r := p.dialRaw(t, nil)
		r.beginOnServingFollower("declare c cursor for select 1")
		got := r.exchange(rawTurn(runExtended(append(statements, "insert into written values (1)")...), wireBytes(sync)))
		if n := queryInt(t, leader, "select count(*) from written"); n != i+1 || got[len(got)-1] != "ReadyForQuery I" {
			t.Fatalf("after %q: %d rows, and %q", statements, n, got)
		}
	}
}
