package session_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// startWithStoppedReplication starts a proxy in front of a leader and a follower, and stops replication, so that later
// writes are lost in a failover. It creates the table lossy and the role watcher.
func startWithStoppedReplication(t *testing.T, change func(*settings)) (*pgcluster.Cluster, *proxy) {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	watch := connectDirect(t, c.Nodes()[0])
	mustExec(t, watch, "create table lossy(i int)", "create role watcher superuser login")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := startProxy(t, c, change)
	p.awaitFollowers(t, 1)
	if err := c.Followers()[0].Set(t.Context(), "primary_conninfo", ""); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the end of streaming", func() bool { return queryInt(t, watch, countStandbys) == 0 })
	return c, p
}

// failOver kills the leader and promotes the follower.
func failOver(t *testing.T, c *pgcluster.Cluster, p *proxy) {
	t.Helper()
	if err := c.Nodes()[0].Kill(); err != nil {
		t.Fatal(err)
	}
	if err := c.Nodes()[1].Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
}

// connectCollectingNotices connects with the given proxy variables set, and collects the SQLSTATEs of the notices
// that the connection receives.
func (p *proxy) connectCollectingNotices(t *testing.T, variables string) (*pgx.Conn, *[]string) {
	t.Helper()
	config := p.connectWithVars(t, variables).Config()
	notices := new([]string)
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { *notices = append(*notices, n.Code) }
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn, notices
}

// TestLossAsNotice checks that with lost_write=notice a lost write is reported once, as a notice,
// and the statement runs. The same applies to importing a lost token.
func TestLossAsNotice(t *testing.T) {
	t.Parallel()
	c, p := startWithStoppedReplication(t, nil)
	first := []string{"select count(*) from lossy", "begin", "insert into lossy values (100)"}
	conns, notices := make([]*pgx.Conn, len(first)), make([]*[]string, len(first))
	for i := range first {
		conns[i], notices[i] = p.connectCollectingNotices(t, "lost_write=notice")
		mustExec(t, conns[i], "insert into lossy values (1)")
	}
	token := show(t, conns[0], "token")
	failOver(t, c, p)
	for i, conn := range conns {
		for range 2 {
			mustExec(t, conn, first[i])
		}
		if got := *notices[i]; len(got) == 0 || got[0] != "LS001" || slices.Contains(got[1:], "LS001") {
			t.Errorf("%s: notices %q", first[i], got)
		}
	}
	conn, heard := p.connectCollectingNotices(t, "lost_write=notice")
	mustExec(t, conn, "set lsnproxy.token = '"+token+"'")
	if len(*heard) != 1 || (*heard)[0] != "LS001" || show(t, conn, "token") == token {
		t.Errorf("a lost token: notices %q, and then %s", *heard, show(t, conn, "token"))
	}
	_, said := dialRawWithResponse(t, p.addr, map[string]string{"lsnproxy.token": token, "lsnproxy.lost_write": "notice"})
	if said[0] != "AuthenticationOk" || !strings.HasPrefix(said[1], "NoticeResponse a write of this session may have been lost") {
		t.Errorf("a lost token at the beginning: %q", said[:2]) // libpq accepts no notice before AuthenticationOk
	}
	conn, heard = p.connectCollectingNotices(t, "")
	mustExec(t, conn, "select 1 /* lsnproxy: token="+token+", lost_write=notice */")
	if len(*heard) != 1 || (*heard)[0] != "LS001" {
		t.Errorf("a lost token in a hint: notices %q", *heard)
	}
	if n := p.server.Stat().LostWrites; n != 6 {
		t.Errorf("%d losses are counted", n)
	}
}

// TestReadsByUser checks that each role and database can have its own read policy, that startup
// parameters override it, and that RESET restores the value from login.
func TestReadsByUser(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLongWait(s)
		s.session.PolicyOf = func(database, user string) session.Policy {
			if database == "postgres" && user == "postgres" {
				return session.Policy{Reads: &placement.Policy{Level: placement.LevelEventual, Wait: time.Second}}
			}
			return session.Policy{}
		}
	})
	p.awaitFollowers(t, 2)
	conn := p.connectWithVars(t, "wait=2s")
	is := func(conn *pgx.Conn, consistency, wait string) {
		t.Helper()
		if c, w := show(t, conn, "consistency"), show(t, conn, "wait"); c != consistency || w != wait {
			t.Errorf("%s and %s, want %s and %s", c, w, consistency, wait)
		}
	}
	is(conn, "eventual", "2s")
	mustExec(t, conn, "set lsnproxy.consistency = leader", "set lsnproxy.wait = '3s'")
	is(conn, "leader", "3s")
	mustExec(t, conn, "reset lsnproxy.consistency")
	is(conn, "eventual", "3s")
	mustExec(t, conn, "reset all")
	is(conn, "eventual", "2s")
	is(p.connectWithVars(t, ""), "eventual", "1s")
	other, err := pgx.Connect(t.Context(), strings.Replace(p.url("default_query_exec_mode=simple_protocol"), "/postgres?", "/template1?", 1))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close(t.Context())
	is(other, "auto", "4s")
}

// TestRollbackAfterServerRestart restarts the server while a transaction is idle. A following
// ROLLBACK must succeed, any other statement must fail, and the session must continue.
func TestRollbackAfterServerRestart(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, nil)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	for _, end := range []string{"rollback", "commit", "select 1", "rollback"} {
		mustExec(t, conn, "begin", "create table severed (i int)")
		if err := c.Leader().Restart(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, err := conn.Exec(t.Context(), end)
		if end == "rollback" && err != nil || end != "rollback" && err == nil {
			t.Fatalf("%s: %v", end, err)
		}
		if end == "select 1" {
			mustExec(t, conn, "rollback")
		}
		mustExec(t, conn, "select 1")
	}
	if n := p.server.Stat().Panics; n > 0 {
		t.Errorf("%d panics", n)
	}
}
