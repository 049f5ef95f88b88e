package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLeaderVisibility makes a commit hang on the leader, for lack of a synchronous standby, while
// a follower already shows it. The commit must then be visible on the leader to the session that
// saw it, to a session that imports its token, and to any session at level strong.
func TestLeaderVisibility(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	const onLeader = "select 1; select count(*) from seen" // a multi-statement query runs on the leader
	for _, who := range []string{"itself", "itself, having told its token", "its token", "another, strong", "another's transaction, strong", "ignorant"} {
		ignore := who == "ignorant"
		p := startProxy(t, c, func(s *settings) { useLevelSession(s); s.session.IgnorePositions = ignore })
		p.awaitFollowers(t, 1)
		reader := p.connect(t, "default_query_exec_mode=simple_protocol")
		other := startProxy(t, c, useLevelSession)
		other.awaitFollowers(t, 1)
		leader := c.Nodes()[0]
		mustExec(t, reader, "drop table if exists seen", "create table seen(i int)")
		awaitFollower(t, reader, "select count(*) from seen")

		if err := leader.Set(t.Context(), "synchronous_standby_names", "nobody"); err != nil {
			t.Fatal(err)
		}
		writer, err := pgx.Connect(t.Context(), leader.URL("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		written := make(chan error, 1)
		go func() {
			_, err := writer.Exec(t.Context(), "insert into seen values (1)")
			written <- err
		}()
		eventually(t, "the row on the follower", func() bool { return queryInt(t, reader, "select count(*) from seen") == 1 })
		if node := servingNodeAddr(t, reader); node != c.Nodes()[1].Addr() {
			t.Fatalf("the row was seen on %s, not on the follower", node)
		}
		let := make(chan error, 1)
		time.AfterFunc(200*time.Millisecond, func() { let <- leader.Set(t.Context(), "synchronous_standby_names", "") })
		n := 0
		switch who {
		case "its token":
			n = queryInt(t, other.connectWithVars(t, "token="+showToken(t, reader)), onLeader)
		case "another, strong":
			n = queryInt(t, other.connectWithVars(t, "consistency=strong"), onLeader)
		case "another's transaction, strong":
			conn := other.connectWithVars(t, "consistency=strong")
			mustExec(t, conn, "begin")
			n = queryInt(t, conn, "select count(*) from seen")
			mustExec(t, conn, "commit")
		case "itself, having told its token":
			showToken(t, reader)
			fallthrough
		default:
			n = queryInt(t, reader, onLeader)
		}
		for _, done := range []chan error{written, let} {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		_ = writer.Close(t.Context())
		if ignore && n != 0 {
			t.Error("the control has not shown the hazard")
		} else if !ignore && n != 1 {
			t.Errorf("%s: a row seen on the follower was missing on the leader", who)
		}
	}
}

// TestNoFallbackToLeaderThatHidesCommit makes a read fall back to the leader while a commit that the
// session has seen on the follower still waits there.
func TestNoFallbackToLeaderThatHidesCommit(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := c.Nodes()[0], c.Nodes()[1]
	direct := connectDirect(t, leader)
	mustExec(t, direct, "set synchronous_commit = local", "create table ahead(a int)")
	p := startProxy(t, c, func(s *settings) {
		useLevelSession(s)
		s.session.Overtake, s.session.LeaderWait = 50*time.Millisecond, 200*time.Millisecond
	})
	p.awaitFollowers(t, 1)
	conn := p.connectWithVars(t, "consistency=strong")
	written := insertVisibleOnFollowerOnly(t, c, conn)
	count := func() (n int, err error) {
		err = conn.QueryRow(t.Context(), "select count(*) from ahead").Scan(&n)
		return n, err
	}
	seesRow := func() bool { n, err := count(); return err == nil && n == 1 }
	eventually(t, "the row on the follower", seesRow)

	pgtest.Must(t, follower.PauseReplay(t.Context()))
	mustExec(t, direct, "insert into ahead values (2); delete from ahead where a = 2")
	if n, err := count(); sqlState(err) != "57P03" {
		t.Errorf("while the follower lags: %d rows, error %v", n, err)
	}
	pgtest.Must(t, leader.Set(t.Context(), "synchronous_standby_names", ""))
	pgtest.Must(t, <-written)
	eventually(t, "the row on the leader", seesRow)
}

// servingNodeAddr returns the address of the node that served the previous statement.
func servingNodeAddr(t testing.TB, conn *pgx.Conn) string {
	t.Helper()
	var node string
	if err := conn.QueryRow(t.Context(), "show lsnproxy.node").Scan(&node); err != nil {
		t.Fatal(err)
	}
	for i := range node {
		if node[i] == ' ' {
			return node[:i]
		}
	}
	return node
}

// showToken returns the session's token.
func showToken(t testing.TB, conn *pgx.Conn) (token string) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), "show lsnproxy.token").Scan(&token); err != nil {
		t.Fatal(err)
	}
	return token
}

// queryInt runs sql and returns the first value of its last result as an integer.
func queryInt(t testing.TB, conn *pgx.Conn, sql string) int {
	t.Helper()
	results, err := conn.PgConn().Exec(t.Context(), sql).ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, b := range results[len(results)-1].Rows[0][0] {
		n = n*10 + int(b-'0')
	}
	return n
}
