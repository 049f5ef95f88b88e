package agent

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestDirectoryIsNotTheNodesAfterAnotherServerHasRun(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	a := &agent{Options: Options{Node: listener.Addr().String(), Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
	verified := nodeRecord{Node: a.Node, Data: a.Data}
	a.writeNodeRecord(verified)
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, len(sslRequest)))
			_, _ = conn.Write([]byte("N"))
			_ = conn.Close()
		}
	}()
	if a.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Fatal("the other server was not found")
	}
	must(t, listener.Close())
	if err := a.checkNoOtherServer(t.Context(), time.Minute); err == nil || !strings.Contains(err.Error(), "has run") || a.wasVerifiedBefore() {
		t.Errorf("after the other server has stopped: %v", err)
	}
	restarted := &agent{Options: a.Options}
	if restarted.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Error("forgotten in a restart")
	}
	a.writeNodeRecord(nodeRecord{})
	if a.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Error("forgotten without a record")
	}
	a.writeNodeRecord(verified)
	must(t, restarted.checkNoOtherServer(t.Context(), time.Minute))
}

func TestAnotherServerIsNoticedBetweenSelfTests(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	a, err := newAgent(Options{Node: listener.Addr().String(), Data: t.TempDir()})
	must(t, err)
	a.state.active, a.state.verified = true, true
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var all sync.WaitGroup
	all.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_, _ = conn.Read(make([]byte, len(sslRequest)))
			_, _ = conn.Write([]byte("N"))
			_ = conn.Close()
		}
	})
	all.Go(func() { a.runOtherServerChecks(ctx) })
	s, changed := a.snapshot()
	for ; s.verified && ctx.Err() == nil; s, changed = a.snapshot() {
		sleep(ctx, time.Minute, changed)
	}
	cancel()
	must(t, listener.Close())
	all.Wait()
	if s.verified || !s.cannotFence || !a.replaced.Load() {
		t.Error("the agent would confirm a fence, or start its directory")
	}
}

func TestLockFileOfAnUnreachableNodeMayBeARunningServers(t *testing.T) {
	a := &agent{Options: Options{Node: t.TempDir() + ":5432", Data: t.TempDir()}} // a directory without a socket
	check := func(when string, stopped bool) {
		t.Helper()
		if _, err := a.checkNodeIsDown(t.Context(), time.Minute); (err == nil) != stopped {
			t.Errorf("%s: %v", when, err)
		}
	}
	check("without a lock file", true)
	lock := filepath.Join(a.Data, "postmaster.pid")
	must(t, os.WriteFile(lock, []byte("1\n"), 0o600))
	check("with a postmaster that the agent has never seen", false)
	must(t, a.checkNoHiddenServer(nil))
	a.state.lastPID = 1
	check("with one that it has seen", true)
	a.state.lastPID = 0
	must(t, os.Chtimes(lock, time.Time{}, time.Unix(1, 0)))
	check("after a reboot", true)
}

func TestOnlyAServerThatIsDownOrStartingIsNoOtherPrimary(t *testing.T) {
	for err, want := range map[error]bool{
		nil: false, syscall.ECONNREFUSED: false, syscall.ECONNRESET: false, &pgconn.PgError{Code: "57P03"}: false,
		&pgconn.PgError{Code: "28000"}: true, &pgconn.PgError{Code: "53300"}: true, context.DeadlineExceeded: true, mismatchError{os.ErrNotExist}: true,
	} {
		if got := mayBeOtherServer(err); got != want {
			t.Errorf("%v: %t", err, got)
		}
	}
}

func TestChangeTimeInTheFutureIsIgnored(t *testing.T) {
	last := time.Now().Add(-time.Hour)
	for offset, counts := range map[time.Duration]bool{-2 * time.Hour: false, -time.Minute: true, time.Hour: false} {
		st := syscall.Stat_t{Ctim: syscall.NsecToTimespec(time.Now().Add(offset).UnixNano())}
		if got := laterChange(last, &st); got.After(last) != counts {
			t.Errorf("a change at %v gives %v", offset, got)
		}
	}
}

func TestCopiedDirectoryReportsNoArchivedTimelines(t *testing.T) {
	for _, c := range []struct {
		node, moved string
		want        int
	}{{"db1:5432", "", 0}, {"db3:5432", ".old", 0}, {"db3:5432", "", 1}, {"", "", 1}} {
		a := &agent{Options: Options{Node: "db3:5432", Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
		a.writeNodeRecord(nodeRecord{Node: c.node, Data: a.Data + c.moved})
		must(t, a.newRejoin("").RecordFinishedTimeline(1))
		for _, when := range []string{"before", "after"} {
			(&archiver{agent: a}).report(0)
			if s, _ := a.snapshot(); len(s.archiving.Done) != c.want {
				t.Errorf("%+v reports %v %s the claim", c, s.archiving.Done, when)
			}
			a.claimDirectory()
		}
		if !a.wasVerifiedBefore() {
			t.Errorf("%+v is not claimed", c)
		}
	}
}

// Without the control file, a guarded leader looks like a follower.
func TestAgentThatCannotReadTheControlFileCannotFence(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	a, err := newAgent(Options{Node: n.Addr(), Data: n.DataDir(), Connection: "user=postgres", Command: n.Command})
	must(t, err)
	must(t, n.WriteFile(guardFile, nil))
	a.state.order = agentproto.Response{Epoch: 7, Fence: "chosen"}
	request := func() agentproto.Request {
		a.observeServer()
		s, _ := a.snapshot()
		return s.buildRequest(time.Now())
	}
	a.observeServer()
	must(t, a.verifyNode(t.Context()))

	control := filepath.Join(n.DataDir(), "global/pg_control")
	must(t, os.Rename(control, control+".moved"))
	if request().FencedEpoch != 0 {
		t.Error("the fence is confirmed")
	}
	if err := a.verifyNode(t.Context()); err == nil || !strings.Contains(err.Error(), "pg_control") || !request().CannotFence {
		t.Errorf("the agent counts: %v", err)
	}

	must(t, os.Rename(control+".moved", control))
	a.observeServer()
	if err := a.verifyNode(t.Context()); err != nil || request().CannotFence {
		t.Errorf("the agent does not count again: %v", err)
	}
}

func TestSuspensionIsRememberedWhileTheControlFileIsUnreadable(t *testing.T) {
	for pid, remembered := range map[int]bool{0: false, 9: true} {
		a := &agent{changed: make(chan struct{}), state: state{timeout: time.Hour, suspendedAt: time.Now(), server: serverState{pid: pid}}}
		if wait, _ := a.applyFence(); a.state.isSuspended() != remembered || wait > time.Second {
			t.Errorf("process %d: suspended %t, next check in %v", pid, a.state.isSuspended(), wait)
		}
	}
}
