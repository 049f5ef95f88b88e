package session_test

import (
	"encoding/binary"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// handOver starts to hand the clients of p over to next. If change is not nil, it rewrites each
// session's state.
func (p *proxy) handOver(t testing.TB, next *proxy, change func(state []byte) []byte) {
	t.Helper()
	arrivals := next.server.Inherit()
	taking := make(chan struct{}, 1) // a semaphore that serializes the hand-overs
	p.server.HandOver(func(socket int, state []byte) bool {
		taking <- struct{}{}
		defer func() { <-taking }()
		if change != nil {
			state = change(state)
		}
		copied, err := unix.FcntlInt(uintptr(socket), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Error(err)
			return false
		}
		begin, err := arrivals.Take(copied, state)
		if err != nil {
			t.Logf("not taken: %v", err)
			return false
		}
		begin(true)
		return true
	})
}

// awaitClients waits until the proxy here has left clients and the proxy there has arrived clients.
func awaitClients(t testing.TB, here, there *proxy, left, arrived int) {
	t.Helper()
	eventually(t, "the clients to be handed over", func() bool { return here.server.Clients() == left && there.server.Clients() == arrived })
}

// TestHandOver checks that clients move to another proxy between transactions and keep their
// session state, and that a pinned session stays until it is unpinned.
func TestHandOver(t *testing.T) {
	t.Parallel()
	old, next := startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	old.awaitFollowers(t, 2)
	next.awaitFollowers(t, 2)
	idle := old.connect(t, "application_name=idle&options="+escapeURLParam("-c lsnproxy.consistency=strong -c geqo=off"))
	busy, listener := old.connect(t, "application_name=busy"), old.connect(t, "")
	mustExec(t, idle, "create temporary table gone (a int)", "drop table gone", "set timezone = 'Asia/Tokyo'", "set lsnproxy.wait = '1s'")
	for _, c := range []*pgx.Conn{idle, busy} {
		if _, err := c.Prepare(t.Context(), "mine", "select $1::int + 1, current_setting('timezone')"); err != nil {
			t.Fatal(err)
		}
	}
	mustExec(t, busy, "begin", "create temporary table t (a int) on commit drop")
	mustExec(t, listener, "listen news")
	token := show(t, idle, "token")

	old.handOver(t, next, nil)
	awaitClients(t, old, next, 2, 1)
	mustExec(t, busy, "insert into t values (1)", "commit")
	awaitClients(t, old, next, 1, 2)

	for _, want := range [][2]string{
		{"timezone", "Asia/Tokyo"},
		{"application_name", "idle"},
		{"geqo", "off"},
		{"lsnproxy.wait", "1s"},
		{"lsnproxy.consistency", "strong"},
		{"lsnproxy.pinned", ""},
	} {
		if got := queryString(t, idle, "show "+want[0]); got != want[1] {
			t.Errorf("%s is %q, want %q", want[0], got, want[1])
		}
	}
	if now := show(t, idle, "token"); now < token {
		t.Errorf("the token was %s and is %s", token, now)
	}
	mustExec(t, idle, "reset timezone", "reset lsnproxy.consistency")
	if got := show(t, idle, "consistency"); got != "strong" {
		t.Errorf("the level that the session began with is %s", got)
	}
	for _, c := range []*pgx.Conn{idle, busy} {
		var sum int
		var zone string
		if err := c.QueryRow(t.Context(), "mine", 41).Scan(&sum, &zone); err != nil || sum != 42 || zone == "Asia/Tokyo" {
			t.Errorf("the prepared statement: %d %s, %v", sum, zone, err)
		}
	}

	mustExec(t, busy, "notify news, 'here'")
	if n, err := listener.WaitForNotification(t.Context()); err != nil || n.Payload != "here" {
		t.Errorf("the listener received %v, %v", n, err)
	}
	mustExec(t, listener, "unlisten *")
	awaitClients(t, old, next, 0, 3)
	mustExec(t, listener, "select 1")

	// The cancel key from the client's login works in the new proxy.
	ended := make(chan error, 1)
	go func() { // ends when the statement is cancelled
		_, err := idle.Exec(t.Context(), "select pg_sleep(60)")
		ended <- err
	}()
	packet := binary.BigEndian.AppendUint32(nil, uint32(12+len(idle.PgConn().SecretKey())))
	packet = binary.BigEndian.AppendUint32(packet, 80877102)
	packet = append(binary.BigEndian.AppendUint32(packet, idle.PgConn().PID()), idle.PgConn().SecretKey()...)
	eventually(t, "the statement is cancelled", func() bool {
		if !next.server.Cancel(packet) {
			t.Fatal("the key is not known")
		}
		select {
		case err := <-ended:
			if sqlState(err) != "57014" {
				t.Errorf("it has ended with %v", err)
			}
			return true
		case <-time.After(10 * time.Millisecond):
			return false
		}
	})
}

// TestHandOverKeepsReadYourWrites checks that a session still reads its own writes after a hand-over,
// although the follower lags. As a control, a session whose token was removed from its state does
// not.
func TestHandOverKeepsReadYourWrites(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	old, next := startProxy(t, c, useLevelSession), startProxy(t, c, useLevelSession)
	old.awaitFollowers(t, 1)
	next.awaitFollowers(t, 1)
	careful, careless := old.connect(t, ""), old.connect(t, "application_name=careless")
	mustExec(t, careful, "create table n (i int)", "insert into n values (0)")
	probe := next.connect(t, "")
	awaitFollower(t, probe, "select i from n")
	if err := c.Followers()[0].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	for _, conn := range []*pgx.Conn{careful, careless} {
		mustExec(t, conn, "update n set i = i + 1")
	}
	token := regexp.MustCompile(`"(token|told)":"[^"]*",`)
	old.handOver(t, next, func(state []byte) []byte {
		if strings.Contains(string(state), "careless") {
			return token.ReplaceAll(state, nil)
		}
		return state
	})
	awaitClients(t, old, next, 0, 3)
	awaitFollower(t, next.connectWithVars(t, "consistency=eventual"), "select i from n") // waits until the new proxy has reloaded the catalog
	if got := queryInt(t, careful, "select i from n"); got < 1 {
		t.Errorf("the session reads %d and has written more", got)
	}
	if got := queryInt(t, careless, "select i from n"); got != 0 {
		t.Errorf("the control: without its token a session reads %d, so this test proves nothing", got)
	}
}

// TestHandOverRefused checks that a client which the new process refuses keeps working in the old
// one, and is not offered again.
func TestHandOverRefused(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	conn := p.connect(t, "")
	asked := make(chan struct{}, 10)
	p.server.HandOver(func(int, []byte) bool {
		asked <- struct{}{}
		return false
	})
	<-asked
	mustExec(t, conn, "create temporary table t (a int)", "insert into t values (1)", "drop table t", "select 1")
	if len(asked) > 0 {
		t.Error("the session was offered again")
	}
}
