package session_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// addressChangeFixture is a proxy in front of a leader and one follower, whose addresses can be redirected to
// other servers. The cluster's second follower is not among the proxy's nodes, and its replay is
// paused.
type addressChangeFixture struct {
	*proxy
	t                        *testing.T
	leader, follower, spare  *pgcluster.Node
	leaderLink, followerLink *pgcluster.Link
	written                  int
}

// expectNoLeader is for tests whose statements must fail for lack of a leader. The others keep the default,
// because following a moved address takes about ten logins, which can take seconds on a busy machine.
func expectNoLeader(s *settings) { s.session.LeaderWait = time.Second }

func startAddressChangeFixture(t *testing.T, changes ...func(*settings)) *addressChangeFixture {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	m := &addressChangeFixture{t: t, leader: c.Nodes()[0], follower: c.Nodes()[1], spare: c.Nodes()[2]}
	m.queryDirect(m.leader, "CREATE TABLE moved (i int)")
	eventually(t, "the spare follower has the table", func() bool { return m.queryDirect(m.spare, "SELECT count(to_regclass('moved'))") == "1" })
	pgtest.Must(t, m.spare.PauseReplay(t.Context()))
	link := func(n *pgcluster.Node) *pgcluster.Link {
		l, err := pgcluster.NewLink(n.Addr())
		pgtest.Must(t, err)
		t.Cleanup(l.Close)
		return l
	}
	m.leaderLink, m.followerLink = link(m.leader), link(m.follower)
	m.proxy = startProxy(t, nil, func(s *settings) {
		s.addresses = []string{m.leaderLink.Addr(), m.followerLink.Addr()}
		for _, change := range changes {
			change(s)
		}
	})
	m.awaitFollowers(t, 1)
	m.awaitCatalog(t)
	return m
}

// queryDirect runs sql on a server, bypassing the proxy, and returns the first value.
func (m *addressChangeFixture) queryDirect(n *pgcluster.Node, sql string) string {
	m.t.Helper()
	conn, err := pgconn.Connect(m.t.Context(), n.URL("postgres"))
	pgtest.Must(m.t, err)
	defer conn.Close(m.t.Context())
	results, err := conn.Exec(m.t.Context(), sql).ReadAll()
	pgtest.Must(m.t, err)
	if len(results[0].Rows) == 0 {
		return ""
	}
	return string(results[0].Rows[0][0])
}

// readOwnWrites writes and reads rows, each over new server connections.
func (m *addressChangeFixture) readOwnWrites(conn *pgx.Conn) {
	m.t.Helper()
	for range 6 {
		m.pool.Renew("")
		m.written++
		mustExec(m.t, conn, fmt.Sprintf("INSERT INTO moved VALUES (%d)", m.written))
		time.Sleep(60 * time.Millisecond) // so that a sample, not a query on the connection, proves the follower's position
		if got := queryString(m.t, conn, fmt.Sprintf("SELECT count(*)::text FROM moved WHERE i = %d", m.written)); got != "1" {
			m.t.Fatalf("a read missed row %d, which its session wrote", m.written)
		}
	}
}

// awaitState makes the watcher check a node's address until the node has a state, and checks the reason.
func (m *addressChangeFixture) awaitState(node int, state topology.State, reason string) {
	m.t.Helper()
	eventuallyWithin(m.t, 20*time.Second, "state "+state.String(), func() bool {
		m.watch.Doubt(node)
		n := m.board.View().Nodes[node]
		return n.State == state && strings.Contains(n.Detail, reason)
	})
}

func (m *addressChangeFixture) expectError(conn *pgx.Conn, sql string) {
	m.t.Helper()
	if _, err := conn.Exec(m.t.Context(), sql); err == nil {
		m.t.Errorf("%s: no error", sql)
	}
}

func TestFollowerAddressMoves(t *testing.T) {
	t.Parallel()
	m := startAddressChangeFixture(t)
	conn, inTransaction := m.connect(t, ""), m.connect(t, "")
	awaitFollower(t, conn, "SELECT 1")
	mustExec(t, inTransaction, "SET lsnproxy.wait = '1min'") // by default, a follower that is 3 ms late is not used
	mustExec(t, inTransaction, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
	mustExec(t, inTransaction, "SELECT count(*) FROM moved")
	if !servedByFollower(t, inTransaction) {
		t.Fatal("the transaction is not on the follower:", queryString(t, inTransaction, "SHOW lsnproxy.node"))
	}
	before := m.board.View().Nodes[1].Run

	m.followerLink.Lead(m.spare.Addr())
	m.readOwnWrites(conn)
	if got := m.queryDirect(m.spare, "SELECT count(*) FROM moved"); got != "0" {
		t.Fatalf("control: the paused follower has %s rows", got)
	}
	eventually(t, "the watcher has followed", func() bool { run := m.board.View().Nodes[1].Run; return run != 0 && run != before })
	eventually(t, "no connection to the old follower is left", func() bool {
		return m.queryDirect(m.follower, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()") == "0"
	})
	pgtest.Must(t, m.spare.ResumeReplay(t.Context()))
	awaitFollower(t, conn, "SELECT 1")
	if got, want := queryString(t, conn, "SELECT pg_postmaster_start_time()::text"), m.queryDirect(m.spare, "SELECT pg_postmaster_start_time()"); servedByFollower(t, conn) && got != want {
		t.Errorf("read on the server started at %s, want %s", got, want)
	}
}

func TestBalancerInFrontOfFollowers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	m := startAddressChangeFixture(t)
	conn := m.connect(t, "")
	m.followerLink.Balance(m.spare.Addr(), m.follower.Addr())
	m.readOwnWrites(conn)
	m.awaitState(1, topology.Ambiguous, "several servers")
	if mustExec(t, conn, "SELECT 1"); servedByFollower(t, conn) {
		t.Error("an address that leads to several servers served a read")
	}
	m.followerLink.Lead(m.follower.Addr())
	m.awaitState(1, topology.Usable, "")
	awaitFollower(t, conn, "SELECT 1")
}

func TestLeaderAddressMoves(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	m := startAddressChangeFixture(t, expectNoLeader)
	other := pgtest.Start(t, pgcluster.Options{}).Leader()
	m.queryDirect(other, "CREATE TABLE moved (i int)")
	// A copy of the leader's files that starts without a promotion stays on the leader's timeline.
	pgtest.Must(t, m.spare.Stop(pgcluster.Fast))
	pgtest.Must(t, os.Remove(filepath.Join(m.spare.DataDir(), "standby.signal")))
	pgtest.Must(t, m.spare.Start(t.Context()))

	for _, to := range []struct {
		server *pgcluster.Node
		state  topology.State
		reason string
	}{
		{other, topology.Foreign, "has moved to another server: system identifier"},
		{m.spare, topology.Superseded, "a copy that was not promoted"},
		{m.follower, topology.Duplicate, "the same server as"},
	} {
		pinned, inTransaction, plain := m.connect(t, ""), m.connect(t, ""), m.connect(t, "")
		mustExec(t, pinned, "CREATE TEMP TABLE mine (i int)")
		mustExec(t, inTransaction, "BEGIN")
		mustExec(t, inTransaction, "INSERT INTO moved VALUES (-1)")
		mustExec(t, plain, "INSERT INTO moved VALUES (1)") // leaves a warm connection in the pool

		m.leaderLink.Lead(to.server.Addr())
		m.awaitState(0, to.state, to.reason)
		m.expectError(pinned, "INSERT INTO moved VALUES (-1)")
		m.expectError(inTransaction, "COMMIT")
		m.expectError(plain, "INSERT INTO moved VALUES (-1)")
		for _, n := range []*pgcluster.Node{m.leader, other, m.spare} {
			if got := m.queryDirect(n, "SELECT count(*) FROM moved WHERE i < 0"); got != "0" {
				t.Errorf("%s: %s rows were written on %s after the move", to.state, got, n.Addr())
			}
		}
		m.leaderLink.Lead(m.leader.Addr())
		m.awaitState(0, topology.Usable, "")
		m.awaitFollowers(t, 1)
		mustExec(t, plain, "INSERT INTO moved VALUES (1)")
	}
}

// If the leader's address moves to a promoted clone before the watcher notices, a new connection
// detects the change.
func TestLeaderAddressMovesToPromotedClone(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	m := startAddressChangeFixture(t)
	pgtest.Must(t, m.spare.ResumeReplay(t.Context()))
	pgtest.Must(t, m.spare.Promote(t.Context()))
	conn := m.connect(t, "")

	m.leaderLink.Lead(m.spare.Addr())
	m.readOwnWrites(conn)
	if old, clone := m.queryDirect(m.leader, "SELECT count(*) FROM moved WHERE i > 0"), m.queryDirect(m.spare, "SELECT count(*) FROM moved WHERE i > 0"); old != "0" || clone != "6" {
		t.Errorf("%s rows on the old leader and %s on the clone, want 0 and 6", old, clone)
	}
	if got := m.board.View().History.Timeline; got != 2 {
		t.Errorf("timeline %d", got)
	}
}

// The check of a server's identity does not depend on the client's settings, and also covers
// replication connections.
func TestIdentityOfEveryKindOfConnection(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	m := startAddressChangeFixture(t, expectNoLeader)
	m.queryDirect(m.leader, `CREATE SCHEMA fake; CREATE FUNCTION fake.pg_postmaster_start_time() RETURNS timestamptz LANGUAGE sql AS 'SELECT now()';
		CREATE ROLE odd LOGIN; GRANT USAGE ON SCHEMA fake TO odd;
		ALTER ROLE odd SET search_path = fake, pg_catalog; ALTER ROLE odd SET TimeZone = 'Asia/Kathmandu'; ALTER ROLE odd SET DateStyle = 'German';
		ALTER ROLE odd SET bytea_output = 'escape'; ALTER ROLE odd SET client_encoding = 'SJIS'; ALTER ROLE odd SET extra_float_digits = -15`)
	odd := m.connect(t, "user=odd").PgConn()
	eventually(t, "a read on a follower", func() bool {
		_, err := odd.Exec(t.Context(), "SELECT 1").ReadAll()
		pgtest.Must(t, err)
		node, err := odd.Exec(t.Context(), "SHOW lsnproxy.node").ReadAll()
		pgtest.Must(t, err)
		return strings.Contains(string(node[0].Rows[0][0]), " follower:")
	})

	other := pgtest.Start(t, pgcluster.Options{}).Leader()
	for _, kind := range []string{"true", "database"} {
		open := func() error {
			conn, err := pgconn.Connect(t.Context(), m.url("replication="+kind))
			if err == nil {
				err = conn.Close(t.Context())
			}
			return err
		}
		pgtest.Must(t, open())
		m.leaderLink.Lead(other.Addr())
		if open() == nil {
			t.Errorf("replication=%s: connected to another cluster", kind)
		}
		// The watcher investigates in the background. If the address moved back meanwhile, it would lead to two servers.
		m.awaitState(0, topology.Foreign, "has moved to another server")
		m.leaderLink.Lead(m.leader.Addr())
		m.awaitState(0, topology.Usable, "")
	}
}
