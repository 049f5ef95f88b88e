package session_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// beginOnFollower begins a transaction and reads in it, and retries until a follower serves the
// read.
func beginOnFollower(t *testing.T, conn *pgx.Conn, begin string) {
	t.Helper()
	awaitFollower(t, conn, "select 1")
	eventually(t, "a transaction on a follower", func() bool {
		mustExec(t, conn, begin, "select 1")
		if servingNodeAddr(t, conn) != sharedCluster(t).Leader().Addr() {
			return true
		}
		mustExec(t, conn, "rollback")
		return false
	})
}

// TestOptimistic checks where the statements of an optimistic transaction run, and that the
// transaction keeps its state when it moves to the leader.
func TestOptimistic(t *testing.T) {
	t.Parallel()
	cluster := sharedCluster(t)
	for _, mode := range []string{"simple_protocol", "cache_statement", "exec"} {
		t.Run(mode, func(t *testing.T) {
			p := startProxy(t, cluster, nil)
			p.awaitFollowers(t, 2)
			createTable(t, "hoped")
			conn := p.connect(t, "default_query_exec_mode="+mode)
			mustExec(t, conn, "drop view if exists hoped_plain, hoped_since", "drop function if exists hoped_when()",
				"create function hoped_when() returns timestamptz stable language plpgsql as 'begin return current_timestamp; end'",
				"create view hoped_since as select hoped_when()", "create view hoped_plain as select count(*) from pg_class")
			watch := connectDirect(t, cluster.Nodes()[0])
			t.Cleanup(func() {
				_, _ = watch.Exec(context.Background(), "drop view hoped_plain, hoped_since; drop function hoped_when()")
			})
			writer := p.connectWithVars(t, "")
			leader := cluster.Leader().Addr()
			is := func(follower bool, what string) {
				t.Helper()
				if got := servingNodeAddr(t, conn); (got != leader) != follower {
					t.Errorf("%s: on %s", what, got)
				}
			}
			// A transaction that only reads stays on followers, once the catalog is up to date.
			eventually(t, "a second read on a follower", func() bool {
				beginOnFollower(t, conn, "begin")
				mustExec(t, conn, "select count(*) from hoped", "select * from hoped_plain")
				there := servingNodeAddr(t, conn) != leader
				mustExec(t, conn, "commit")
				is(there, "the commit")
				return there
			})

			// A write moves the transaction to the leader, where later reads see it.
			beginOnFollower(t, conn, "start transaction isolation level read committed")
			mustExec(t, conn, "insert into hoped values (1)")
			is(false, "the write")
			if n := queryInt(t, conn, "select count(*) from hoped"); n != 1 {
				t.Errorf("the transaction sees %d rows of its own", n)
			}
			is(false, "a read after the write")
			mustExec(t, conn, "rollback")
			if n := queryInt(t, conn, "select count(*) from hoped"); n != 0 {
				t.Errorf("%d rows after the rollback", n)
			}

			// These statements need the leader although they write no rows.
			for _, sql := range []string{
				"set local work_mem = '1MB'", "select * from hoped for update", "select now()", "select 'TODAY'::date",
				"declare c cursor for select 1", "lock table hoped in share mode", "create temporary table hoping(i int) on commit drop",
				"select * from hoped_since", "select hoped_when()", "select pg_advisory_xact_lock(1)", "select set_config('work_mem', '1MB', true)",
			} {
				beginOnFollower(t, conn, "begin")
				mustExec(t, conn, sql)
				is(false, sql)
				mustExec(t, conn, "rollback")
			}

			// A hint requires a stricter level or a newer token than the transaction has.
			mustExec(t, writer, "insert into hoped values (9)")
			for _, hint := range []string{"consistency=strong", "consistency=leader", "token=" + show(t, writer, "token")} {
				beginOnFollower(t, conn, "begin")
				if n := queryInt(t, conn, "/* lsnproxy: "+hint+" */ select count(*) from hoped"); n != 1 {
					t.Errorf("%s: %d rows", hint, n)
				}
				if hint == "consistency=leader" { // an up-to-date follower may serve the other hints
					is(false, hint)
				}
				mustExec(t, conn, "rollback")
				conn = p.connect(t, "default_query_exec_mode="+mode) // a new session, without that token
			}
			mustExec(t, writer, "delete from hoped")

			// Transactions at other isolation levels run on the leader.
			for _, begin := range []string{"begin isolation level repeatable read", "begin isolation level serializable"} {
				mustExec(t, conn, begin, "select 1")
				is(false, begin)
				mustExec(t, conn, "commit")
			}
			mustExec(t, conn, "set default_transaction_isolation = 'repeatable read'", "begin", "select 1")
			is(false, "repeatable read by default")
			if got := show(t, conn, "pinned"); got != "" {
				t.Errorf("pinned by %s", got)
			}
			var level string
			if err := conn.QueryRow(t.Context(), "show transaction_isolation").Scan(&level); err != nil || level != "repeatable read" {
				t.Errorf("the level is %s, %v", level, err)
			}
			mustExec(t, conn, "commit", "reset default_transaction_isolation")

			// An error fails the transaction.
			beginOnFollower(t, conn, "begin")
			if got := errorCode(t, conn, "select 1/0"); got != "22012" {
				t.Errorf("%q", got)
			}
			if got := errorCode(t, conn, "insert into hoped values (1)"); got != "25P02" {
				t.Errorf("in a failed transaction: %q", got)
			}
			mustExec(t, conn, "rollback", "begin", "insert into hoped values (7)", "commit")
			if n := queryInt(t, conn, "select count(*) from hoped"); n != 1 {
				t.Errorf("%d rows", n)
			}
			mustExec(t, conn, "set lsnproxy.optimistic = off", "begin", "select 1")
			is(false, "switched off")
			mustExec(t, conn, "commit")
		})
	}
}

// TestOptimisticRefused checks that a transaction continues on the leader when a follower rejects a
// function that unexpectedly writes. It also checks that the transaction survives the loss of the
// follower's connections.
func TestOptimisticRefused(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	createTable(t, "hoped")
	watch := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, watch, "create or replace function disguised() returns int stable language sql as 'select 1'")
	t.Cleanup(func() { _, _ = watch.Exec(context.Background(), "drop function disguised()") })
	conn := p.connectWithVars(t, "")
	p.awaitRelationMap(t, "postgres")
	eventually(t, "the function to be known", func() bool {
		mustExec(t, conn, "select disguised()")
		return servingNodeAddr(t, conn) != p.links[0].Addr()
	})
	// The function is changed bypassing the proxy, which still classifies it as a read for a while.
	mustExec(t, watch, "create or replace function disguised() returns int language sql as 'insert into hoped values (1); select 1'")
	for _, f := range sharedCluster(t).Followers() {
		follower := connectDirect(t, f)
		eventually(t, "the change on "+f.Addr(), func() bool {
			return queryInt(t, follower, "select count(*) from pg_proc where proname = 'disguised' and provolatile = 'v'") == 1
		})
	}
	mustExec(t, conn, "begin", "select 1", "select disguised()")
	if servingNodeAddr(t, conn) != p.links[0].Addr() {
		t.Error("it wrote on a follower")
	}
	mustExec(t, conn, "commit")
	if n := queryInt(t, conn, "select count(*) from hoped"); n != 1 {
		t.Errorf("%d rows", n)
	}
	for range 3 {
		mustExec(t, conn, "begin", "select 1")
		cut := 0
		for i, link := range p.links {
			if i > 0 && link.Addr() == servingNodeAddr(t, conn) {
				p.resetLink(i)
				cut++
			}
		}
		if n := queryInt(t, conn, "select count(*) from hoped"); n != 1 {
			t.Errorf("%d rows on %s after %d cuts", n, servingNodeAddr(t, conn), cut)
		}
		mustExec(t, conn, "insert into hoped values (2)", "rollback")
	}
}

// TestOptimisticMonotonic checks that a transaction sees on the leader a row that it has seen on a
// follower. The commit is not yet visible on the leader, because it waits for a synchronous
// standby.
func TestOptimisticMonotonic(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, useLevelSession)
	p.awaitFollowers(t, 1)
	leader := c.Nodes()[0]
	mustExec(t, connectDirect(t, leader), "create table ahead(a int)")
	conn := p.connectWithVars(t, "")
	written := insertVisibleOnFollowerOnly(t, c, conn)
	mustExec(t, conn, "begin")
	eventually(t, "the row on the follower", func() bool { return queryInt(t, conn, "select count(*) from ahead") == 1 })
	overtakes := p.server.Stat().Overtakes
	go func() { // exits once the proxy waits for the commit to become visible on the leader
		for p.server.Stat().Overtakes == overtakes {
			time.Sleep(time.Millisecond)
		}
		_ = leader.Set(t.Context(), "synchronous_standby_names", "")
	}()
	if n := queryInt(t, conn, "select count(*) from (select 1 from ahead for update) x"); n != 1 {
		t.Errorf("the leader shows %d rows of 1", n)
	}
	mustExec(t, conn, "commit")
	if err := <-written; err != nil {
		t.Error(err)
	}
}

// TestOptimisticPortals checks that named portals and portals fetched in parts work in an
// optimistic transaction. They require the leader.
func TestOptimisticPortals(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	warm := p.connectWithVars(t, "")
	beginOnFollower(t, warm, "begin")
	r := p.dialRaw(t, nil)
	r.expect(messageTurn(parse("", "begin"), bind("", ""), execute("", 0), parse("", "select count(*) from pg_class where relname = 'hoped'"), bind("", ""), execute("", 0), sync),
		"ParseComplete", "BindComplete", "CommandComplete BEGIN", "ParseComplete", "BindComplete", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery T")
	r.expect(query("create temporary table hoped(i int) on commit drop"), "CommandComplete CREATE TABLE", "ReadyForQuery T")
	r.expect(query("rollback"), "CommandComplete ROLLBACK", "ReadyForQuery I")
	for _, portal := range []string{"", "p"} {
		r.expect(query("begin"), "CommandComplete BEGIN", "ReadyForQuery T")
		r.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery T")
		r.expect(messageTurn(parse("", "select generate_series(1, 3)"), bind(portal, ""), execute(portal, 2), sync),
			"ParseComplete", "BindComplete", "DataRow 1", "DataRow 2", "PortalSuspended", "ReadyForQuery T")
		r.expect(query("savepoint a"), "CommandComplete SAVEPOINT", "ReadyForQuery T")
		if portal != "" {
			r.expect(messageTurn(execute(portal, 0), sync), "DataRow 3", "CommandComplete SELECT 1", "ReadyForQuery T")
		}
		r.expect(query("commit"), "CommandComplete COMMIT", "ReadyForQuery I")
	}
}

// TestRandomNotOptimistic compares random sessions with a direct connection, with optimistic
// transactions disabled.
func TestRandomNotOptimistic(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	st := newSceneEnv(t)
	st.change = beginOnServer
	acts := []playOptions{{20, false}, {2, true}}
	for n := range 4 {
		a := acts[n%len(acts)]
		scene := equivalence.Generate(equivalence.Options{Seed: 100 + uint64(n), Sessions: 1 + n%3, Steps: 400, Notify: !a.together})
		t.Run(fmt.Sprint(n), func(t *testing.T) { st.expectSameResponses(t, scene, a) })
	}
}

// TestOptimisticUnderFaults runs sessions that each increment their own row in optimistic
// transactions, while followers stall and their connections are cut. Each transaction must see the
// previous increment, and must not see another row go back after it moves to the leader.
func TestOptimisticUnderFaults(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const sessions, each = 8, 40
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, ApplyDelay: 5 * time.Millisecond})
	p := startProxy(t, c, func(s *settings) {
		useLinks(s)
		useLevelSession(s)
		s.session.Policy.Delivery = placement.DeliverLazy
		s.session.Return = time.Millisecond
	})
	p.awaitFollowers(t, 2)
	admin := connectDirect(t, c.Nodes()[0])
	mustExec(t, admin, "create table own(k int primary key, v int)", fmt.Sprintf("insert into own select k, 0 from generate_series(0, %d) k", sessions-1))
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	warm := p.connectWithVars(t, "")
	eventually(t, "a transaction on a follower", func() bool {
		mustExec(t, warm, "begin", "select v from own")
		where := servingNodeAddr(t, warm)
		mustExec(t, warm, "rollback")
		return where != p.links[0].Addr()
	})
	followerReads := func() uint64 {
		reads := p.server.Stat().Reads
		return reads[1] + reads[2]
	}
	before := followerReads()
	var conns []*pgx.Conn
	for range sessions {
		conns = append(conns, p.connectWithVars(t, ""))
	}
	var all errgroup.Group
	for k, conn := range conns {
		all.Go(func() error {
			for n := range each {
				if err := incrementOwnRow(t.Context(), conn, k, (k+1)%sessions, n); err != nil {
					return fmt.Errorf("session %d, transaction %d: %w", k, n, err)
				}
			}
			return nil
		})
	}
	// The faults come faster than a follower becomes usable again, so they begin once the sessions read there.
	eventually(t, "reads on followers", func() bool { return followerReads() >= before+sessions })
	run, stop := context.WithCancel(t.Context())
	faults, ctx := errgroup.WithContext(run)
	faults.Go(func() error { return pauseAtRandom(ctx, c) })
	faults.Go(func() error {
		for ctx.Err() == nil {
			sleepContext(ctx, time.Duration(200+rand.IntN(300))*time.Millisecond)
			p.resetLink(1 + rand.IntN(2))
		}
		return nil
	})
	if err := all.Wait(); err != nil {
		t.Error(err)
	}
	stop()
	if err := faults.Wait(); err != nil {
		t.Error(err)
	}
}

// incrementOwnRow runs the nth transaction of a session. It reads its own row and another,
// increments its own, and reads the other again.
func incrementOwnRow(ctx context.Context, conn *pgx.Conn, mine, other, n int) (err error) {
	value := func(sql string) (v int) {
		if err == nil {
			err = conn.QueryRow(ctx, sql).Scan(&v)
		}
		return v
	}
	if _, err := conn.Exec(ctx, "begin"); err != nil {
		return err
	}
	found := value(fmt.Sprintf("select v from own where k = %d", mine))
	seen := value(fmt.Sprintf("select v from own where k = %d", other))
	left := value(fmt.Sprintf("update own set v = v + 1 where k = %d returning v", mine))
	now := value(fmt.Sprintf("select v from own where k = %d", other))
	if err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, "commit"); err != nil {
		return err
	}
	if found != n || left != n+1 || now < seen {
		return fmt.Errorf("found %d, left %d; saw %d of another, and then %d", found, left, seen, now)
	}
	return nil
}
