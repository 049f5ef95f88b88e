package session_test

import (
	"context"
	"fmt"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// loadFixture is a proxy with two connections for each node, of which fallback reads may hold one
// on the leader. Reads prefer node 1 over node 2.
type loadFixture struct {
	*proxy
	t       *testing.T
	cluster *pgcluster.Cluster
}

func newLoadFixture(t *testing.T, change func(*settings)) *loadFixture {
	c := sharedCluster(t)
	p := startProxy(t, c, func(s *settings) {
		useLongWait(s)
		s.pool.Size, s.pool.FallbackShare, s.watch.Weights, s.loops = 2, 75, []uint{1, 1, 0}, 2
		if change != nil {
			change(s)
		}
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	return &loadFixture{p, t, c}
}

func (f *loadFixture) session() *pgx.Conn {
	return f.connect(f.t, "default_query_exec_mode=simple_protocol")
}

// stat returns the statistics of the pool for a node.
func (f *loadFixture) stat(node int) (sum pool.Stat) {
	for _, s := range f.pool.Stat() {
		if s.Node == node {
			sum.Open, sum.Idle, sum.Waiting, sum.Fallback = sum.Open+s.Open, sum.Idle+s.Idle, sum.Waiting+s.Waiting, sum.Fallback+s.Fallback
		}
	}
	return sum
}

// start runs statements in the background, and returns a channel for the result.
func (f *loadFixture) start(conn *pgx.Conn, statements ...string) <-chan error {
	result := make(chan error, 1)
	go func() { // ends with the last statement
		var err error
		for i := 0; i < len(statements) && err == nil; i++ {
			_, err = conn.Exec(context.Background(), statements[i])
		}
		result <- err
	}()
	return result
}

// occupy starts a slow read and waits until it runs on the node. The returned function cancels it.
func (f *loadFixture) occupy(node int) (cancel func()) {
	f.t.Helper()
	direct, conn := connectDirect(f.t, f.cluster.Nodes()[node]), f.session()
	read := fmt.Sprintf("select pg_sleep(120), %d", time.Now().UnixNano())
	result := f.start(conn, read)
	cancel = groups.OnceFunc(func() {
		if err := conn.PgConn().CancelRequest(context.Background()); err != nil {
			f.t.Error(err)
		}
		<-result
	})
	f.t.Cleanup(cancel)
	eventually(f.t, fmt.Sprintf("a slow read runs on node %d", node), func() bool {
		tag, err := direct.Exec(f.t.Context(), "select from pg_stat_activity where query = $1 and wait_event = 'PgSleep'", read)
		return err == nil && tag.RowsAffected() == 1
	})
	return cancel
}

// expectServed checks the result of a read, and the node that served it.
func (f *loadFixture) expectServed(what string, conn *pgx.Conn, result <-chan error, node int) {
	f.t.Helper()
	if err := <-result; err != nil {
		f.t.Fatalf("%s: %v", what, err)
	}
	var route string
	if err := conn.QueryRow(f.t.Context(), "show lsnproxy.node").Scan(&route); err != nil {
		f.t.Fatal(err)
	}
	if !strings.HasPrefix(route, f.cluster.Nodes()[node].Addr()+" ") {
		f.t.Fatalf("%s: served by %s, want node %d", what, route, node)
	}
}

func TestReadsAvoidFullFollowers(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, nil)
	const read = "select count(*) from pg_am"
	conn := f.session()
	for range 3 { // the repetitions take the shortcut
		f.expectServed("control", conn, f.start(conn, read), 1)
	}
	cancelFirst := f.occupy(1)
	f.occupy(1)
	f.expectServed("its follower is full", conn, f.start(conn, read), 2)

	f.occupy(2)
	f.occupy(2)
	f.expectServed("both followers are full", conn, f.start(conn, read), 0)

	f.occupy(0)
	queued := f.start(conn, read)
	eventually(t, "the read queues", func() bool { return f.stat(1).Waiting+f.stat(2).Waiting == 1 })
	mustExec(t, f.session(), "select txid_current()") // a write still gets a connection
	cancelFirst()
	f.expectServed("a connection became free", conn, queued, 1)
}

// TestQueuedReadMoves also checks that a read does not overflow to the leader if its fallback is an
// error.
func TestQueuedReadMoves(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, func(s *settings) {
		useLevelSession(s) // at auto, a background commit could decide in which queue the read begins
		s.session.Policy.Spent = placement.FallbackError
	})
	conn := f.session()
	for range 2 {
		f.expectServed("control", conn, f.start(conn, "select 1"), 1)
	}
	f.occupy(1)
	cancels := map[int]func(){1: f.occupy(1)}
	f.occupy(2)
	cancels[2] = f.occupy(2)
	queued := f.start(conn, "select 1")
	// The read prefers node 1, unless that pool has been stalled much longer than the other.
	eventually(t, "the read queues", func() bool { return f.stat(1).Waiting+f.stat(2).Waiting == 1 })
	time.Sleep(10 * placement.QueuePatience)
	other := 2 - f.stat(2).Waiting
	cancels[other]()
	f.expectServed("a connection became free on the other follower", conn, queued, other)
}

func TestFallbackReadsLeaveRoomForWrites(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, nil)
	followers := []string{f.cluster.Nodes()[1].Addr(), f.cluster.Nodes()[2].Addr()}
	f.watch.SetDrained(topology.DrainedByOperator, followers)
	f.occupy(0)
	single, txn := f.session(), f.session()
	queued, queuedTxn := f.start(single, "select 1"), f.start(txn, "begin isolation level repeatable read read only", "select 1", "commit")
	eventually(t, "both wait for the share", func() bool { return f.stat(0).Waiting == 2 })
	mustExec(t, f.session(), "select txid_current()")
	mustExec(t, f.session(), "/* lsnproxy: consistency=leader */ select 1")
	if s := f.stat(0); s.Waiting != 2 || s.Fallback != 1 {
		t.Errorf("the leader's pool: %+v", s)
	}
	f.watch.SetDrained(topology.DrainedByOperator, nil)
	f.expectServed("a follower is back", single, queued, 1)
	if err := <-queuedTxn; err != nil {
		t.Error(err)
	}
}

func TestReadsUseTheWholePoolOfALoneLeader(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, nil)
	if err := f.watch.SetNodes([]string{f.cluster.Leader().Addr()}); err != nil {
		t.Fatal(err)
	}
	f.occupy(0)
	f.occupy(0)
}

// TestMovingForLoadKeepsReadsMonotonic checks that a session does not leave its full follower for an
// idle one that lacks what the session has seen.
func TestMovingForLoadKeepsReadsMonotonic(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, func(s *settings) {
		useLevelSession(s)
		withoutWALStream(s)
		s.session.Policy.Spent = placement.FallbackError
	})
	leader, behind := connectDirect(t, f.cluster.Leader()), connectDirect(t, f.cluster.Nodes()[2])
	mustExec(t, leader, "create table moving_for_load as select 1 as n")
	defer mustExec(t, leader, "drop table moving_for_load")
	conn := f.session()
	read := func() (n int) {
		_ = conn.QueryRow(t.Context(), "select n from moving_for_load").Scan(&n) // n stays 0 on error
		return n
	}
	eventually(t, "the table is replayed", func() bool { return read() == 1 })

	// A lock on the follower holds up the replay of a later lock, and with it that of the update.
	mustExec(t, leader, "create table holds_replay()")
	defer mustExec(t, leader, "drop table holds_replay")
	eventually(t, "the second table is replayed", func() bool { return errorCode(t, behind, "table holds_replay") == "" })
	mustExec(t, behind, "begin; table holds_replay")
	mustExec(t, leader, "truncate holds_replay; update moving_for_load set n = 2")
	eventually(t, "the session sees the update", func() bool { return read() == 2 })

	f.occupy(1)
	f.occupy(1)
	result := make(chan int, 1)
	go func() { result <- read() }() // ends with the statement
	eventually(t, "the read queues", func() bool { return f.stat(1).Waiting == 1 || len(result) == 1 })
	time.Sleep(10 * placement.QueuePatience)
	mustExec(t, behind, "rollback")
	if n := <-result; n != 2 {
		t.Errorf("the session read %d after 2", n)
	}
}
