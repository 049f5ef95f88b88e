package agent

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestShutdownDoesNotWaitForAStalledStandby(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Observe)
	ctx, data := t.Context(), s.nodes[0].DataDir()
	stalled, err := pgconn.Connect(ctx, "postgres://postgres@"+s.nodes[0].ServerAddr()+"/?sslmode=disable&replication=true&wal_sender_timeout=0")
	must(t, err)
	defer stalled.Close(ctx)
	system, err := stalled.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	must(t, err)
	stalled.Exec(ctx, "START_REPLICATION "+string(system[0].Rows[0][2])) // the WAL is never read
	eventually(t, "its socket is full", func() bool {
		return s.succeeds(0, "SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))") &&
			s.succeeds(0, "SELECT 1 / (max(sent_lsn) - min(sent_lsn) > 16000000)::int FROM pg_stat_replication")
	})
	a := &agent{Options: Options{Data: data, Node: s.nodes[0].Addr(), Log: s.log}}
	must(t, a.shutDownLeader(ctx, &state{server: readServerState(data), timeout: testTimeout}))
	eventually(t, "the follower replays the shutdown checkpoint", func() bool {
		at := readServerState(data).shutDownLSN
		return at != 0 && s.succeeds(1, "SELECT 1 / (pg_last_wal_replay_lsn() > '"+at.String()+"')::int")
	})
}

func TestFencedLeaderFinishesItsArchiveCommand(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*state) error{
		"replaced":         func(s *state) error { s.order.OtherLeader = "other:5432"; return nil },
		"shutdown begun":   func(s *state) error { s.server.stopping = true; return nil },
		"shutdown pending": func(s *state) error { return syscall.Kill(s.server.pid, syscall.SIGINT) },
	} {
		t.Run(name, func(t *testing.T) { checkArchiveCommandFinishes(t, end) })
	}
}

func checkArchiveCommandFinishes(t *testing.T, end func(*state) error) {
	const command = "touch begun; until test -e go; do sleep 0.05; done; sleep 0.3; touch ended"
	n := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"archive_mode": "on", "archive_command": command}}).Leader()
	s, data := &site{t: t, nodes: []*pgcluster.Node{n}}, n.DataDir()
	exists := func(name string) bool { _, err := os.Stat(data + "/" + name); return err == nil }
	eventually(t, "the command runs", func() bool { return s.succeeds(0, "SELECT pg_switch_wal()") && exists("begun") })
	fenced := &state{server: readServerState(data), timeout: time.Minute, suspendedAt: time.Now()}
	must(t, suspendServer(fenced.server.dir))
	eventually(t, "the server is suspended", func() bool { return isProcessSuspended(fenced.server.pid) })
	must(t, end(fenced))
	must(t, n.WriteFile("go", nil))
	must(t, (&agent{Options: Options{Data: data, Node: n.Addr()}}).stopLeader(fenced))
	if done, _ := filepath.Glob(data + "/pg_wal/archive_status/*.done"); !exists("ended") || len(done) != 1 {
		t.Errorf("the command has ended: %v; marked as archived: %v", exists("ended"), done)
	}
}

func TestRestartedAgentKnowsOfASwitchoversShutdown(t *testing.T) {
	for _, switchover := range []bool{false, true} {
		a := &agent{Options: Options{Data: t.TempDir(), Node: "n1:5432"}}
		s := state{timeout: time.Second, server: serverState{pid: 7, stopping: true}}
		a.state = s
		s.order.ShutDown = switchover
		must(t, a.writeGuard(&s))
		r := repairer{agent: a}
		if r.updateSituation(t.Context()); (r.situation.shutDownPID == 7) != switchover {
			t.Errorf("switchover: %v; postmaster: %d", switchover, r.situation.shutDownPID)
		}
	}
}
