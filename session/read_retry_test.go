package session_test

import (
	"bytes"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TestRefusedReadCountsAsWrite checks that a statement that was routed as a read, and that a follower refused
// because it writes, counts as a write. The client gets a token, other sessions at level service
// see the write, and it is not retried when its connection is lost.
func TestRefusedReadCountsAsWrite(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader := connectDirect(t, c.Nodes()[0])
	mustExec(t, leader, "create table refused(i int)", "create function writes() returns bigint stable language sql as 'select count(*) from refused'")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := startProxy(t, c, func(s *settings) { useLinks(s); useLongWait(s); withoutWALStream(s) }) // the stream would report the new definition
	p.awaitFollowers(t, 1)
	conn, reader := p.connectWithVars(t, ""), p.connectWithVars(t, "consistency=service")
	awaitFollower(t, conn, "select writes()")
	awaitFollower(t, reader, "select count(*) from refused")
	mustExec(t, leader, "create or replace function writes() returns bigint language sql as 'insert into refused select 1 from pg_advisory_xact_lock_shared(1) returning 1'")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.Followers()[0].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	time.Sleep(100 * time.Millisecond) // wait for the server to apply the new delay

	token := conn.PgConn().ParameterStatus("lsnproxy.token")
	mustExec(t, conn, "select writes()")
	if conn.PgConn().ParameterStatus("lsnproxy.token") == token {
		t.Error("the client has no token of it")
	}
	if n := queryInt(t, reader, "select count(*) from refused"); n != 1 {
		t.Errorf("another session reads %d rows", n)
	}
	if p.server.Stat().Replays["25006"] != 1 {
		t.Error("nothing was refused: this shows nothing")
	}
	mustExec(t, conn, "set lsnproxy.consistency = eventual") // otherwise the statement goes straight to the leader
	mustExec(t, leader, "select pg_advisory_lock(1)")
	result := make(chan string, 1)
	go func() { result <- errorCode(t, conn, "select writes()") }() // waited for below
	eventually(t, "the write to run", func() bool {
		return queryInt(t, leader, "select count(*) from pg_stat_activity where wait_event = 'advisory'") == 1
	})
	p.resetLink(0)
	if got := <-result; got != "08007" {
		t.Errorf("its connection is lost: %q", got)
	}
	mustExec(t, leader, "select pg_advisory_unlock(1)", "select pg_advisory_lock(1)") // waits for each write that has begun
	if n := queryInt(t, leader, "select count(*) from refused"); n > 2 {
		t.Errorf("%d rows: it has run again", n)
	}
}

// TestReadOnlySessionRetriesItsOnlyFollower loses one connection to a follower that stays healthy.
func TestReadOnlySessionRetriesItsOnlyFollower(t *testing.T) {
	t.Parallel()
	nodes := sharedCluster(t).Nodes()
	var lost atomic.Bool
	spoil := func([]byte) pgtest.Meddler {
		return func(proxy io.Writer, msg []byte) (bool, error) {
			if msg[0] == wire.RowDescription && bytes.Contains(msg, []byte("spoiled")) && !lost.Swap(true) {
				return false, errFaultClosesConn
			}
			_, err := proxy.Write(msg)
			return false, err
		}
	}
	p := startProxy(t, nil, func(s *settings) {
		s.addresses = []string{nodes[0].Addr(), pgtest.NewSpoiler(t, nodes[1].Addr(), spoil).Addr()}
		s.session.PolicyOf = func(string, string) session.Policy { return session.Policy{ReadOnly: true} }
	})
	p.awaitFollowers(t, 1)
	p.dialRaw(t, nil).expect(query("select 1 as spoiled"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	if !lost.Load() {
		t.Error("no connection was lost")
	}
}
