package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestDelivery checks when a client receives its token in each delivery mode, and that only inline
// delivery queries the LSN after a write.
func TestDelivery(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	createTable(t, "delivered")
	warm := p.connectWithVars(t, "")
	awaitFollower(t, warm, "select * from delivered")
	for _, c := range []struct {
		delivery           string
		write, read, again bool // whether the response to that statement includes the token
	}{
		{"inline", true, false, false},
		{"lazy", false, true, false},
		{"off", false, false, false},
	} {
		r := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.delivery=" + c.delivery})
		ask := func(sql string) (told bool, answer string) {
			t.Helper()
			r.Send(&pgproto3.Query{String: sql})
			r.flush()
			for {
				msg, err := r.Receive()
				if err != nil {
					t.Fatal(err)
				}
				switch m := msg.(type) {
				case *pgproto3.ParameterStatus:
					told = told || m.Name == "lsnproxy.token"
				case *pgproto3.DataRow:
					answer = string(m.Values[0])
				case *pgproto3.ErrorResponse:
					t.Errorf("%s: %s: %s", c.delivery, sql, m.Message)
				case *pgproto3.ReadyForQuery:
					return told, answer
				}
			}
		}
		before := p.server.Stat().Probes
		for range 3 {
			if told, _ := ask("insert into delivered values (1)"); told != c.write {
				t.Errorf("%s: told with the write: %v", c.delivery, told)
			}
		}
		ask("begin")
		ask("insert into delivered values (1)")
		if told, _ := ask("commit"); told != c.write {
			t.Errorf("%s: told with the commit: %v", c.delivery, told)
		}
		if probes := p.server.Stat().Probes - before; (probes == 0) == c.write {
			t.Errorf("%s: %d positions asked for", c.delivery, probes)
		}
		if told, _ := ask("select count(*) from delivered"); told != c.read {
			t.Errorf("%s: told with the read: %v", c.delivery, told)
		}
		if told, _ := ask("select count(*) from delivered"); told {
			t.Errorf("%s: told again", c.delivery)
		}
		before = p.server.Stat().Probes
		for _, sql := range []string{"listen told", "unlisten told", "listen told; listen again", "unlisten *"} {
			ask("insert into delivered values (1)")
			if told, _ := ask(sql); told {
				t.Errorf("%s: told with %s", c.delivery, sql)
			}
		}
		if probes := p.server.Stat().Probes - before; probes > 4 {
			t.Errorf("%s: %d positions asked for by 4 writes", c.delivery, probes)
		}
		_, before1 := ask("show lsnproxy.token")
		ask("insert into delivered values (1)")
		told, after := ask("show lsnproxy.token")
		if told != c.read || before1 == "" || after <= before1 && len(after) <= len(before1) {
			t.Errorf("%s: shown %s after %s; told: %v", c.delivery, after, before1, told)
		}
		other := p.connectWithVars(t, "token="+after)
		_, mine := ask("select count(*) from delivered")
		var theirs string
		if err := other.QueryRow(t.Context(), "select count(*)::text from delivered").Scan(&theirs); err != nil || theirs != mine {
			t.Errorf("%s: %s rows with the token, %v; it should be %s", c.delivery, theirs, err, mine)
		}
		_ = r.conn.Close()
	}
}

// TestReadYourWritesLazily checks read-your-writes and monotonic reads with lazy delivery, where a
// commit's LSN is determined only when a read needs it.
func TestReadYourWritesLazily(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, ApplyDelay: 50 * time.Millisecond})
	p := startProxy(t, c, func(s *settings) { useLevelSession(s); s.session.Policy.Delivery = placement.DeliverLazy })
	p.awaitFollowers(t, 2)
	expectCleanHistory(t, runHistory(t, p, history.Options{Pairs: pairsPerSession()}))
	if n := p.server.Stat().Probes; n != 0 {
		t.Errorf("%d LSN queries after commits", n)
	}
}

// awaitLeaderHealthCheck waits for a sample of the leader that began after the call.
func (p *proxy) awaitLeaderSample(t *testing.T) {
	t.Helper()
	since := topology.Now()
	eventually(t, "a sample of the leader", func() bool { return p.board.View().Nodes[0].Sampled >= since })
}

// TestLazyDeliveryAfterFailover checks how a failover is reported for commits whose LSNs had not been queried: as
// lost, as unknown, or not at all if they survived.
func TestLazyDeliveryAfterFailover(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	t.Run("lost", func(t *testing.T) {
		c, p := startWithStoppedReplication(t, nil)
		conn := p.connectWithVars(t, "delivery=lazy")
		mustExec(t, conn, "insert into lossy values (1)")
		p.awaitLeaderSample(t) // a routine sample that began after the commit
		failOver(t, c, p)
		if got := errorCode(t, conn, "select count(*) from lossy"); got != "LS001" {
			t.Errorf("the next read: %q", got)
		}
		if n := queryInt(t, conn, "select count(*) from lossy"); n != 0 {
			t.Errorf("%d rows", n)
		}
	})
	t.Run("kept", func(t *testing.T) {
		c := pgtest.Start(t, pgcluster.Options{Followers: 1})
		p := startProxy(t, c, useLevelSession)
		p.awaitFollowers(t, 1)
		conn := p.connectWithVars(t, "delivery=lazy")
		mustExec(t, conn, "create table kept(i int)", "insert into kept values (1)")
		p.awaitLeaderSample(t)
		if err := c.WaitStreaming(t.Context()); err != nil {
			t.Fatal(err)
		}
		failOver(t, c, p)
		if n := queryInt(t, conn, "select count(*) from kept"); n != 1 {
			t.Errorf("%d rows", n)
		}
	})
	t.Run("unknown", func(t *testing.T) {
		c, p := startWithStoppedReplication(t, func(s *settings) { s.watch.User = "watcher" })
		conn, noticed := p.connectWithVars(t, "delivery=lazy"), p.connectWithVars(t, "delivery=lazy lost_write=notice")
		mustExec(t, conn, "begin", "insert into lossy values (1)")
		mustExec(t, noticed, "begin", "insert into lossy values (1)")
		mustExec(t, connectDirect(t, c.Nodes()[0]), "alter role watcher nologin",
			"select pg_terminate_backend(pid) from pg_stat_activity where usename = 'watcher'")
		eventually(t, "the leader to be out of sight", func() bool { return p.board.View().Nodes[0].Detail != "" })
		mustExec(t, conn, "commit")
		mustExec(t, noticed, "commit")
		failOver(t, c, p)
		if got := errorCode(t, conn, "select count(*) from lossy"); got != "LS003" {
			t.Errorf("the next read: %q", got)
		}
		for _, conn := range []*pgx.Conn{conn, noticed} {
			if n := queryInt(t, conn, "select count(*) from lossy"); n != 0 { // the error is reported only once
				t.Errorf("%d rows", n)
			}
		}
		if s := p.server.Stat(); s.FatesUnknown != 2 || s.LostWrites != 0 {
			t.Errorf("counted: %d of unknown fate, %d lost", s.FatesUnknown, s.LostWrites)
		}
	})
}

// TestTokenAtPageEnd checks that if the WAL ends at a page boundary, the session's token is an LSN
// that followers reach.
func TestTokenAtPageEnd(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) {
		useLevelSession(s)
		s.setWait(20 * time.Second)
		s.watch.NudgeAfter = time.Hour
	})
	p.awaitFollowers(t, 1)
	conn := p.connectWithVars(t, "")
	mustExec(t, conn, "create table paged(i int)", "insert into paged values (1)")
	awaitFollower(t, conn, "select count(*) from paged")
	eventually(t, "a token at the beginning of a segment", func() bool {
		mustExec(t, conn, "select pg_switch_wal()") // repeated if other WAL is written right after the switch
		return strings.HasSuffix(conn.PgConn().ParameterStatus("lsnproxy.token"), "000000")
	})
	begun := time.Now()
	if n := queryInt(t, conn, "select count(*) from paged"); n != 1 || !servedByFollower(t, conn) || time.Since(begun) > 5*time.Second {
		t.Errorf("%d rows after %v on %s", n, time.Since(begun), servingNodeAddr(t, conn))
	}
}
