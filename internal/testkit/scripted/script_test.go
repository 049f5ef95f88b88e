package scripted_test

import (
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/testkit/scripted"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestScriptAgreesWithPostgreSQL records a proxy and some direct clients on the scripted cluster, and sends
// the same requests to PostgreSQL. Together they use every statement of the script.
func TestScriptAgreesWithPostgreSQL(t *testing.T) {
	var withLeader, withoutLeader []*scripted.Transcript
	var wantEvents []string
	onVirtualClock(t, func(t *testing.T) {
		cluster := scripted.Start(t, 1)
		cluster.Record()
		p := startProxy(t, cluster, nil)
		useProxy(p)
		useServers(t, cluster)
		withLeader = cluster.Transcripts()
		dial := func() (net.Conn, error) { return cluster.Connect(t.Context(), p.leader.Addr()) }
		wantEvents = observeEvents(t, dial, p.leader.Stop)
		cluster.Record()
		cluster.Nodes[1].Reset() // for new connections
		sleep(time.Second)
		withoutLeader = cluster.Transcripts()
	})
	if unused := scripted.Unused(append(withLeader, withoutLeader...)); len(unused) > 0 {
		t.Errorf("not compared with PostgreSQL: %q", unused)
	}

	real := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := real.Nodes()[0], real.Nodes()[1]
	queryBool(t, leader, "create table t (i int)")
	pgtest.Must(t, real.WaitStreaming(t.Context()))
	compare := func(tr *scripted.Transcript, n *pgcluster.Node) error {
		conn, err := net.Dial("tcp", n.Addr())
		pgtest.Must(t, err)
		defer conn.Close()
		return tr.Compare(conn)
	}
	compareAll := func(transcripts []*scripted.Transcript) {
		for _, tr := range transcripts {
			if err := compare(tr, real.Nodes()[tr.Node]); err != nil {
				t.Errorf("node %d: %v", tr.Node, err)
			}
		}
	}
	compareAll(withLeader)
	if tr := withoutLeader[0]; compare(tr, leader) == nil {
		t.Error("the control: a follower's transcript agrees with the leader")
	}

	dial := func() (net.Conn, error) { return net.Dial("tcp", leader.Addr()) }
	got := observeEvents(t, dial, func() { pgtest.Must(t, leader.Stop(pgcluster.Fast)) })
	if got, want := strings.Join(got, "\n"), strings.Join(wantEvents, "\n"); got != want {
		t.Errorf("script:\n%s\nPostgreSQL:\n%s", want, got)
	}
	for begun := time.Now(); queryBool(t, follower, "select count(*) > 0 from pg_stat_wal_receiver"); {
		pgtest.Pause(begun)
	}
	compareAll(withoutLeader)
}

// queryBool runs a statement, and reports whether it has returned true.
func queryBool(t *testing.T, n *pgcluster.Node, sql string) (result bool) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	if err := conn.QueryRow(t.Context(), sql).Scan(&result); err != pgx.ErrNoRows {
		pgtest.Must(t, err)
	}
	return result
}

// useProxy makes the proxy send each of its own queries.
func useProxy(p *proxy) {
	c := p.connect("statement_timeout=1234ms", "lsnproxy.consistency=session")
	c.run("select 1", write, "select 1", "set idle_session_timeout to '5min'", "select 1", "begin", "select 1", write, "commit")
	c.run("begin read only, isolation level repeatable read", "select 1", "select 2", "commit")
	c.sendExtended("s", "select 1").await().expect("DataRow 1")
	c.close()
	p.connectAndRun("select 1", "listen news", "select 1").close()
	p.leader.Blackhole()
	sleep(untilUnreachable + detection)
	p.leader.Heal()
	sleep(time.Second)
}

// useServers sends the clients' statements, and their errors, in both protocols. Each connection counts
// only rows that it has written itself, because the comparison runs one connection at a time.
func useServers(t *testing.T, cluster *scripted.Cluster) {
	c := connect(t, cluster, cluster.Leader().Addr())
	for _, send := range []func(string) *client{c.send, func(sql string) *client { return c.sendExtended("", sql) }} {
		const insert, count = "insert into t values (7)", "select count(*) from t where i = 7"
		for _, sql := range []string{
			"select pg_sleep(0)", "insert into t select 7 from pg_sleep(0)", count,
			"begin", insert, count, "rollback", count,
			"begin", insert, "select 1/0", "select 1", "commit", count,
			"begin", "select 1/0", "rollback", "commit", "rollback",
			"begin isolation level serializable", "show transaction_isolation", insert, "commit", count,
			"begin", "set search_path to 'x'", "show search_path", "rollback", "show search_path",
			"set search_path to 'x'", "reset search_path", "show search_path",
		} {
			send(sql).await()
		}
	}
	c.query("insert into t values (8); select 1/0; select 1")
	parse, describe := &pgproto3.Parse{Name: "s", Query: "begin"}, &pgproto3.Describe{ObjectType: 'S', Name: "s"}
	c.sendMessages(parse, describe, &pgproto3.Flush{}, parse, &pgproto3.Sync{}).await()
	c.sendMessages(&pgproto3.Close{ObjectType: 'S', Name: "s"}, describe, &pgproto3.Sync{}).await()
	c.run("select count(*) from t where i = 8", "select repeat('x', 100000) from generate_series(1, 30)")
	// The proxy sends this only on a host with an ident server.
	c.run("SELECT NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE auth_method = 'ident' OR error IS NOT NULL)")
}

// observeEvents returns what a client sees of a ping, a cancel request and a shutdown. They need several
// connections at a time, so no transcript can show them.
func observeEvents(t *testing.T, tryDial func() (net.Conn, error), stop func()) (events []string) {
	dial := func() net.Conn {
		conn, err := tryDial()
		pgtest.Must(t, err)
		return conn
	}
	ping := dial()
	request, _ := (&pgproto3.GSSEncRequest{}).Encode(nil)
	_, _ = ping.Write(request)
	if n, err := ping.Read(make([]byte, 2)); n != 1 {
		t.Errorf("the response to a ping has %d bytes: %v", n, err)
	}
	_ = ping.Close()

	c := logIn(t, dial())
	c.cancel(dial()) // has no effect on an idle backend
	events = append(events, c.query("begin").text)
	for c.send("select pg_sleep(600)"); len(c.responses) == 0; time.Sleep(10 * time.Millisecond) {
		c.cancel(dial())
	}
	events = append(events, c.await().text)
	stop()
	events = append(events, c.await().text)
	if _, err := tryDial(); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a connection to a stopped server: %v", err)
	}
	return events
}

// errorCounter counts errors instead of failing the test.
type errorCounter struct {
	testing.TB
	errors atomic.Int32
}

func (c *errorCounter) Errorf(string, ...any) { c.errors.Add(1) }

func TestUnknownStatementFailsTheTest(t *testing.T) {
	onVirtualClock(t, func(t *testing.T) {
		counter := &errorCounter{TB: t}
		cluster := scripted.Start(counter, 0)
		c := connect(t, cluster, cluster.Leader().Addr())
		c.run("select 1")
		c.query("select now()").expect("ERROR XX000 not in the script")
		if n := counter.errors.Load(); n != 1 {
			t.Errorf("%d errors, want 1", n)
		}
	})
}
