package walstream

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// harness is a stream from a leader that has one follower.
type harness struct {
	*testing.T
	*Stream
	cluster *pgcluster.Cluster
	engine  *reactor.Engine
}

var superuser = backend.Login{User: "postgres", Database: "postgres"}

// newHarness returns a stream that is not started.
func newHarness(t *testing.T, settings map[string]string) *harness {
	t.Helper()
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: settings})
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	engine, err := reactor.New(reactor.Options{Loops: 1, Log: log})
	pgtest.Must(t, err)
	board := topology.NewBoard([]string{c.Leader().Addr(), c.Followers()[0].Addr()})
	watch := lagwatch.New(board, engine, lagwatch.Options{User: "postgres", Database: "postgres", Interval: 50 * time.Millisecond, Timeout: 20 * time.Second, Log: log})
	watch.Start()
	s := New(Options{Board: board, Watch: watch, Login: func() backend.Login { return superuser }, Log: log})
	t.Cleanup(func() {
		s.Wait()
		watch.Close()
		engine.Close()
	})
	return &harness{T: t, Stream: s, cluster: c, engine: engine}
}

func (h *harness) start(want State) {
	h.Helper()
	h.Enable(true)
	h.Stream.Start(h.Context())
	h.awaitState(want)
}

func (h *harness) awaitState(want State) {
	h.Helper()
	pgtest.Eventually(h.T, "the stream is "+string(want), func() bool { return h.Stat().State == want })
}

// query runs sql on the leader, and returns the values separated by spaces.
func (h *harness) query(sql string) string {
	h.Helper()
	rows, err := backend.Ask(pgtest.Soon(h.T), h.cluster.Leader().Addr(), superuser, sql)
	pgtest.Must(h.T, err)
	return strings.Trim(fmt.Sprint(rows), "[]")
}

const ownSender = " FROM pg_stat_replication WHERE application_name = '" + servers.StreamName + "'"

// commit writes on the leader, and waits until the stream has decoded the commit.
func (h *harness) commit() {
	h.Helper()
	at, err := lsn.Parse(h.query("SET synchronous_commit = local; SELECT pg_logical_emit_message(true, '', '')"))
	pgtest.Must(h.T, err)
	pgtest.Eventually(h.T, "the commit is decoded", func() bool { return h.Decoded().LSN > at })
}

func TestNeverSynchronous(t *testing.T) {
	h := newHarness(t, map[string]string{"synchronous_standby_names": "*"})
	h.limits.senderTimeout = time.Second // short, so that the stream reports its position
	h.start(Streaming)
	h.query("CREATE TABLE t()") // the follower confirms this commit
	pgtest.Must(t, h.cluster.Followers()[0].Stop(pgcluster.Fast))

	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	if _, err := backend.Ask(ctx, h.cluster.Leader().Addr(), superuser, "INSERT INTO t DEFAULT VALUES"); err == nil {
		t.Error("a commit was confirmed without a follower")
	}
	h.commit()
	if got := h.query("SELECT sync_state, write_lsn IS NULL, flush_lsn IS NULL, (SELECT count(*) FROM pg_replication_slots WHERE active)" + ownSender); got != "async f t 0" {
		t.Errorf("the WAL sender is %q", got)
	}
}

func TestDoesNotDelayShutdown(t *testing.T) {
	h := newHarness(t, nil)
	h.limits.senderTimeout = time.Minute // a stream that did not reply would delay the shutdown this long
	h.start(Streaming)
	for _, mode := range []pgcluster.Mode{pgcluster.Fast, pgcluster.Smart} {
		h.commit()
		began := time.Now()
		pgtest.Must(t, h.cluster.Leader().Stop(mode))
		if took := time.Since(began); took > 15*time.Second {
			t.Errorf("shutdown %v took %v", mode, took)
		}
		h.awaitState(Connecting)
		if at := h.Decoded(); !at.IsZero() {
			t.Errorf("decoded up to %v without a stream", at)
		}
		pgtest.Must(t, h.cluster.Leader().Start(pgtest.Soon(t)))
		h.awaitState(Streaming)
	}
}

func TestSurvivesIdlenessAndNoticesSilence(t *testing.T) {
	h := newHarness(t, nil)
	h.limits.senderTimeout = time.Second
	h.start(Streaming)
	time.Sleep(3 * time.Second)
	if stat := h.Stat(); stat.Restarts != 0 || stat.State != Streaming {
		t.Fatalf("after three timeouts: %+v", stat)
	}
	pid, err := strconv.Atoi(h.query("SELECT pid" + ownSender))
	pgtest.Must(t, err)
	pgtest.Must(t, syscall.Kill(pid, syscall.SIGSTOP))
	defer func() { pgtest.Must(t, syscall.Kill(pid, syscall.SIGCONT)) }()
	h.commit()
	if h.Stat().Restarts == 0 {
		t.Error("the stream was not restarted")
	}
}

func TestFollowsTheLeader(t *testing.T) {
	h := newHarness(t, nil)
	h.start(Streaming)
	h.commit()
	follower := h.cluster.Followers()[0]
	pgtest.Must(t, h.cluster.WaitStreaming(pgtest.Soon(t)))
	pgtest.Must(t, follower.Promote(pgtest.Soon(t))) // the old leader keeps running
	pgtest.Eventually(t, "timeline 2 is streamed", func() bool { return h.Decoded().Timeline == 2 })
	before := h.Decoded()
	_, err := backend.Ask(pgtest.Soon(t), follower.Addr(), superuser, "CREATE TABLE t(); SELECT pg_switch_wal()")
	pgtest.Must(t, err)
	pgtest.Eventually(t, "its WAL is decoded", func() bool { return h.Decoded().LSN > before.LSN+1<<20 })
}

func TestSkipsWALWhenFarBehind(t *testing.T) {
	h := newHarness(t, nil)
	h.limits.maxBehind = 256 << 10
	h.start(Streaming)
	h.query("SELECT pg_logical_emit_message(true, '', repeat('x', 8000000))")
	h.commit()
	if stat := h.Stat(); stat.Restarts == 0 || stat.Bytes > 7_000_000 {
		t.Errorf("%+v", stat)
	}
}

func TestLeavesSendersFree(t *testing.T) {
	h := newHarness(t, map[string]string{"max_wal_senders": "10"})
	h.limits.senderCheck = 50 * time.Millisecond
	takeSender := func() *backend.Line {
		line, err := backend.Open(pgtest.Soon(t), h.cluster.Leader().Addr(), backend.Login{User: "postgres", Params: []wire.Param{{Name: "replication", Value: "true"}}})
		pgtest.Must(t, err)
		t.Cleanup(line.Close)
		return line
	}
	// Followers that are not connected count too.
	for followers, want := range map[int]State{7: Streaming, 8: Unavailable} {
		if status, err := ProbeServer(pgtest.Soon(t), h.cluster.Leader().Addr(), superuser, followers); err != nil || status.State != want {
			t.Errorf("with %d followers: %+v, %v", followers, status, err)
		}
		pgtest.Eventually(t, "the sender is free", func() bool { return h.query("SELECT count(*)"+ownSender) == "0" })
	}

	for range 6 { // with the follower, the stream and a base backup, all ten senders are needed
		takeSender()
	}
	h.start(Streaming)
	last := takeSender()
	h.awaitState(Unavailable)
	if hint := h.Stat().Hint; !strings.Contains(hint, "max_wal_senders to at least 11") {
		t.Errorf("hint: %s", hint)
	}
	pgtest.Eventually(t, "the sender is free", func() bool { return h.query("SELECT count(*)"+ownSender) == "0" })
	last.Close()
	h.awaitState(Streaming)
}

func TestExplainsMissingPrivileges(t *testing.T) {
	h := newHarness(t, nil)
	leader := h.cluster.Leader()
	setRules := func(rules string) {
		pgtest.Must(t, leader.WriteFile("pg_hba.conf", []byte("host all all all trust\nhost replication postgres all trust\n"+rules)))
		pgtest.Must(t, leader.Reload(pgtest.Soon(t)))
	}
	setRules("")
	h.query(`CREATE ROLE "Watch" LOGIN`)
	h.o.Login = func() backend.Login { return backend.Login{User: "Watch", Database: "postgres"} }
	h.start(Unavailable)
	if hint := h.Stat().Hint; !strings.Contains(hint, `ALTER ROLE "Watch" REPLICATION`) {
		t.Errorf("hint: %s", hint)
	}
	h.query(`ALTER ROLE "Watch" REPLICATION`)
	pgtest.Eventually(t, "pg_hba.conf is named", func() bool {
		stat := h.Stat()
		return strings.Contains(stat.Reason, "no pg_hba.conf entry") && strings.HasPrefix(stat.Hint, "add `host replication \"Watch\"")
	})
	setRules("host replication all all trust\n")
	h.Enable(true)
	h.awaitState(Streaming)
	h.commit()

	h.Enable(false)
	h.awaitState(Off)
	pgtest.Eventually(t, "the sender is free", func() bool { return h.query("SELECT count(*)"+ownSender) == "0" })
}

type runFunc func(*reactor.Task)

func (f runFunc) Run(t *reactor.Task) { f(t) }

func TestAwait(t *testing.T) {
	h := newHarness(t, map[string]string{"autovacuum": "off"})
	h.start(Streaming)
	await := func(ahead lsn.LSN) <-chan lsn.Position {
		at, woken := h.Decoded(), make(chan lsn.Position, 1)
		at.LSN += ahead
		loop := h.engine.Loops()[0]
		loop.Post(func() {
			loop.Start(runFunc(func(task *reactor.Task) {
				defer h.Await(at, task.Waker())()
				if task.Wait(time.Now().Add(time.Minute)) != reactor.Woken {
					t.Error("no wake-up")
				}
				woken <- h.Decoded()
			}))
		})
		return woken
	}
	from := <-await(0)
	near, far := await(100_000), await(1<<40)
	h.commit()
	h.query("SELECT pg_logical_emit_message(true, '', repeat('x', 100000))")
	if at := <-near; at.LSN < from.LSN+100_000 {
		t.Errorf("woken at %v, too early after %v", at, from)
	}
	h.Enable(false)
	if at := <-far; !at.IsZero() {
		t.Errorf("woken at %v while the stream ran", at)
	}
}
