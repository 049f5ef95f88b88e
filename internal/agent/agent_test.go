package agent

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(pgtest.FailOnPanics(m)) }

var must, eventually = pgtest.Must, pgtest.Eventually

const testTimeout = 1500 * time.Millisecond

// site is two servers with the failover runner of a single proxy.
type site struct {
	t        *testing.T
	cluster  *pgcluster.Cluster
	nodes    []*pgcluster.Node
	election *election.Node
	runner   *failover.Runner
	log      *slog.Logger
}

// acknowledging acknowledges each decree at once, as a proxy without clients does.
type acknowledging struct{ *election.Node }

func (a acknowledging) Decide(ctx context.Context, from, to election.Decree) error {
	defer a.Acknowledge(to.Epoch)
	return a.Node.Decide(ctx, from, to)
}

func startSite(t *testing.T, mode failover.Mode) *site {
	return startSiteWithTimeout(t, mode, testTimeout)
}

// startSteadySite is for tests in which no server stops. With testTimeout, a busy machine can cause a failover.
func startSteadySite(t *testing.T) *site {
	return startSiteWithTimeout(t, failover.Promote, time.Minute)
}

func startSiteWithTimeout(t *testing.T, mode failover.Mode, timeout time.Duration) *site {
	t.Parallel()
	s := &site{t: t, log: slog.New(slog.NewTextHandler(t.Output(), nil))}
	s.cluster = pgtest.Start(t, pgcluster.Options{Followers: 1, Faults: true, FaultReplication: true})
	s.nodes = s.cluster.Nodes()
	var err error
	s.election, err = election.Start(election.Options{ID: "only", Heartbeat: 10 * time.Millisecond, Election: 50 * time.Millisecond, Lease: 300 * time.Millisecond})
	must(t, err)
	t.Cleanup(func() { s.election.Stop(context.Background()) })
	s.runner = failover.New(acknowledging{s.election}, failover.Options{
		Settings: failover.Settings{Mode: mode, Timeout: timeout, MaxLost: 1 << 30},
		Nodes:    []string{s.nodes[0].Addr(), s.nodes[1].Addr()}, User: "postgres", NoRecord: true, Log: s.log,
	})
	s.runner.Start()
	t.Cleanup(s.runner.Close)
	s.awaitLeader(0)
	return s
}

func (s *site) awaitLeader(i int) {
	s.t.Helper()
	eventually(s.t, s.nodes[i].Name()+" leads", func() bool { return s.election.State().Decree.Leader == s.nodes[i].Addr() })
}

// testAgent is a running agent whose connection to the proxy can be cut.
type testAgent struct {
	cut      atomic.Bool
	refused  atomic.Bool // the proxy has another token
	answered atomic.Int64
	stop     func()
}

// startAgent starts an agent that manages node i and claims the address of node claimed.
func (s *site) startAgent(i, claimed int) *testAgent {
	a := new(testAgent)
	handler := agentproto.Handler{Answer: func(_ context.Context, r agentproto.Request) (agentproto.Response, error) {
		return s.runner.AnswerAgent(r)
	}}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if a.cut.Load() {
			http.Error(w, "cut", http.StatusBadGateway)
			return
		}
		if a.refused.Load() {
			http.Error(w, "wrong token", http.StatusUnauthorized)
			return
		}
		handler.ServeHTTP(w, r)
		a.answered.Add(1)
	}))
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		n := s.nodes[i]
		err := Run(ctx, Options{
			Node: s.nodes[claimed].Addr(), Data: n.DataDir(), Bin: filepath.Dir(s.cluster.Program("postgres")), Connection: "user=postgres sslmode=disable",
			Proxies: []string{proxy.URL}, Log: s.log.With("agent", n.Name()), NoSync: true, Command: n.Command,
		})
		if err != nil {
			s.t.Error(err)
		}
	})
	a.stop = sync.OnceFunc(func() { cancel(); done.Wait(); proxy.Close() })
	s.t.Cleanup(a.stop)
	return a
}

func (s *site) awaitGuard(i int) {
	s.t.Helper()
	eventually(s.t, "the leader has its guard", func() bool { _, ok := readGuard(s.nodes[i].DataDir(), s.nodes[i].Addr()); return ok })
}

// connectDirectly connects to node i, bypassing its fault-injecting link.
func (s *site) connectDirectly(ctx context.Context, i int) (*pgx.Conn, error) {
	return pgx.Connect(ctx, "postgres://postgres@"+s.nodes[i].ServerAddr()+"/postgres?sslmode=disable")
}

// succeeds reports whether a statement succeeds on a new direct connection within a second.
func (s *site) succeeds(i int, sql string) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
	defer cancel()
	conn, err := s.connectDirectly(ctx, i)
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, sql)
	return err == nil
}

const (
	write     = "BEGIN READ WRITE; SET LOCAL synchronous_commit = local; CREATE TABLE IF NOT EXISTS t (k int); INSERT INTO t VALUES (1); COMMIT"
	streaming = "SELECT 1 / count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'"
)

func TestControlWithoutAgentHasTwoLeaders(t *testing.T) {
	s := startSite(t, failover.Promote)
	s.nodes[0].Network().Blackhole()
	s.awaitLeader(1)
	eventually(t, "the old leader accepts a write", func() bool { return s.succeeds(0, write) })
}

func TestPartitionedLeaderIsFencedAndRejoins(t *testing.T) {
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	session, err := s.connectDirectly(t.Context(), 0)
	must(t, err)
	defer session.Close(context.Background())

	s.nodes[0].Network().Blackhole()
	_, err = session.Exec(t.Context(), write) // only the old leader has this commit
	must(t, err)
	a.cut.Store(true)
	s.awaitLeader(1)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := session.Exec(ctx, write); err == nil || s.succeeds(0, write) {
		t.Fatal("the old leader accepted a write after the promotion")
	}

	must(t, s.nodes[0].Network().Heal())
	a.cut.Store(false)
	eventually(t, "the old leader streams", func() bool { return s.succeeds(0, streaming) })
	if kept, _ := filepath.Glob(s.nodes[0].DataDir() + ".diverged/*/00000001*"); len(kept) == 0 {
		t.Error("the diverged WAL was not kept")
	}
}

func TestLeaderSurvivesWithoutProxies(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	a.cut.Store(true)
	s.runner.Close()
	time.Sleep(testTimeout * 3 / 2)
	eventually(t, "the leader accepts a write", func() bool { return s.succeeds(0, write) })

	// Without the follower there is no proof.
	must(t, s.nodes[1].Stop(pgcluster.Fast))
	pid := readServerState(s.nodes[0].DataDir()).pid
	eventually(t, "the leader is suspended", func() bool { return isProcessSuspended(pid) })
}

func TestLeaderSurvivesWithAnAgentThatReachesNoProxy(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	must(t, s.nodes[1].Stop(pgcluster.Fast))
	a.cut.Store(true)
	s.awaitConcern("check agent.proxies")
	time.Sleep(testTimeout)
	eventually(t, "the leader accepts a write", func() bool { return s.succeeds(0, write) })

	// Without the coordinator's session on the server, it is suspended until the lease returns.
	s.nodes[0].Network().Blackhole()
	pid := readServerState(s.nodes[0].DataDir()).pid
	eventually(t, "the leader is suspended", func() bool { return isProcessSuspended(pid) })
	must(t, s.nodes[0].Network().Heal())
	a.cut.Store(false)
	eventually(t, "the leader accepts a write again", func() bool { return s.succeeds(0, write) })
}

func TestAgentThatHasNoWayToGetALeaseDoesNotFence(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	a.refused.Store(true)
	s.awaitConcern("check agent.proxies")
	s.nodes[0].Network().Blackhole()
	s.runner.Close()
	time.Sleep(2 * testTimeout)
	pid := readServerState(s.nodes[0].DataDir()).pid
	if isProcessSuspended(pid) {
		t.Fatal("the leader was suspended")
	}

	// Without an answer from a proxy, it may be cut off.
	a.cut.Store(true)
	eventually(t, "the leader is suspended", func() bool { return isProcessSuspended(pid) })
}

func TestSelfTestFailsIfTheRunningServerIsUnreachable(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	n := cluster.Nodes()[0]
	closing, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer closing.Close()
	go func() {
		for conn, err := closing.Accept(); err == nil; conn, err = closing.Accept() {
			_ = conn.Close()
		}
	}()
	for node, want := range map[string]string{n.Addr(): "", t.TempDir() + ":5432": "from its own host", closing.Addr().String(): "closes the connections"} {
		a, err := newAgent(Options{Node: node, Data: n.DataDir(), Bin: filepath.Dir(cluster.Program("postgres")), Connection: "user=postgres", Command: n.Command})
		must(t, err)
		a.observeServer()
		s, _ := a.snapshot()
		if err := a.testSelf(t.Context(), &s); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", node, err)
		}
	}
}

func TestCrashedLeaderRestartsAsFollower(t *testing.T) {
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	a.stop()
	must(t, s.nodes[0].Kill())
	s.awaitLeader(1)
	must(t, s.nodes[0].Start(t.Context()))
	eventually(t, "the old leader is in recovery", func() bool { return s.succeeds(0, "SELECT 1 / pg_is_in_recovery()::int") })
	s.startAgent(0, 0)
	eventually(t, "the old leader streams", func() bool { return s.succeeds(0, streaming) })
}

func TestAgentWithWrongNodeLeavesServerAlone(t *testing.T) {
	s := startSteadySite(t)
	s.startAgent(0, 1) // the coordinator orders a fence, because node 1 is not the leader
	s.awaitConcern("check agent.node")
	if isProcessSuspended(readServerState(s.nodes[0].DataDir()).pid) {
		t.Error("the leader was suspended")
	}
}

// A follower that is a copy of the leader's host has the leader's guard and proof.
func TestAgentOnACopyOfTheLeadersHostLeavesItAlone(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	original := s.startAgent(0, 0)
	s.awaitGuard(0)
	g, _ := readGuard(s.nodes[0].DataDir(), s.nodes[0].Addr())
	text, err := json.Marshal(g)
	must(t, err)
	must(t, writeStandbySignal(s.nodes[1].DataDir(), text, false))
	copied := &agent{Options: Options{Node: s.nodes[0].Addr(), Data: s.nodes[1].DataDir(), Log: s.log}}
	copied.claimDirectory()
	s.startAgent(1, 0)
	eventually(t, "the proof is void", func() bool { return !copied.wasVerifiedBefore() })
	original.stop()
	must(t, s.nodes[0].Kill())
	s.awaitLeader(1)
	time.Sleep(2 * testTimeout)
	eventually(t, "the new leader accepts a write", func() bool { return s.succeeds(1, write) })
}

func TestAgentDoesNothingInObserveMode(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Observe)
	leader, follower := s.startAgent(0, 0), s.startAgent(1, 1)
	must(t, s.nodes[1].Kill())
	eventually(t, "the agents have polled", func() bool { return leader.answered.Load() > 3 && follower.answered.Load() > 3 })
	leader.cut.Store(true)
	time.Sleep(testTimeout * 3 / 2)
	_, err := os.Stat(filepath.Join(s.nodes[0].DataDir(), guardFile))
	if err == nil || isProcessSuspended(readServerState(s.nodes[0].DataDir()).pid) || readServerState(s.nodes[1].DataDir()).pid != 0 {
		t.Error("an agent guarded, suspended or started its server")
	}
}

func TestLeaderRestartsAsLeaderInMaintenanceWindow(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	polls := a.answered.Load()
	eventually(t, "the agent has reported the guard", func() bool { return a.answered.Load() > polls+3 && s.runner.Status().Nodes[0].Agent })
	must(t, s.election.Maintain(t.Context(), election.Maintenance{Until: time.Now().Add(time.Hour)}))
	eventually(t, "the agent confirms the window", func() bool { return s.runner.AwaitLeaderRestartable(t.Context()) == nil })
	must(t, s.nodes[0].Restart(t.Context()))
	s.checkTimeline(0, 1)
	must(t, s.election.Maintain(t.Context(), election.Maintenance{}))
	s.awaitGuard(0)

	must(t, s.election.Maintain(t.Context(), election.Maintenance{Until: time.Now().Add(time.Hour)}))
	eventually(t, "the second window removes the guard", func() bool {
		return !readServerState(s.nodes[0].DataDir()).hasStandbySignal && s.runner.AwaitLeaderRestartable(t.Context()) == nil
	})
	must(t, s.election.Maintain(t.Context(), election.Maintenance{}))
	eventually(t, "the agent confirms the end of the window", func() bool { return s.runner.AwaitLeaderGuarded(t.Context()) })
	a.stop()
	if !readServerState(s.nodes[0].DataDir()).hasStandbySignal {
		t.Error("an agent that was stopped just after the window has left the leader without its guard")
	}
}

func (s *site) checkTimeline(i int, want uint32) {
	s.t.Helper()
	eventually(s.t, "the leader accepts a write", func() bool { return s.succeeds(i, write) })
	if got := readServerState(s.nodes[i].DataDir()).timeline; got != want {
		s.t.Errorf("the leader is on timeline %d, want %d", got, want)
	}
}

func (s *site) awaitConcern(text string) {
	s.t.Helper()
	eventually(s.t, "the status says "+text, func() bool {
		return slices.ContainsFunc(s.runner.Status().Concerns, func(c failover.Concern) bool { return strings.Contains(c.Why, text) })
	})
}

func TestFollowerPromotedByHandIsStoppedAndKeepsItsCommits(t *testing.T) {
	s := startSite(t, failover.Promote)
	s.startAgent(0, 0)
	s.awaitGuard(0)
	s.succeeds(1, "SELECT pg_promote(false)")
	eventually(t, "the follower accepts a write", func() bool { return s.succeeds(1, write) })
	s.startAgent(1, 1)
	s.awaitConcern("someone has promoted or restored the server")
	s.checkTimeline(0, 1)
	if rival := readServerState(s.nodes[1].DataDir()); rival.pid != 0 || rival.timeline != 2 {
		t.Errorf("the promoted server is %+v", rival)
	}
}

// The timeout is long, so that the result does not depend on how fast the server starts.
func TestCrashedLeaderResumesItsTimeline(t *testing.T) {
	pgtest.Long(t)
	s := startSiteWithTimeout(t, failover.Promote, 12*time.Second)
	s.startAgent(0, 0)
	s.awaitGuard(0)
	must(t, s.nodes[0].Kill())
	s.checkTimeline(0, 1)
	s.awaitGuard(0)
}

// crashBackend kills a backend of the leader, waits until that leads its timeline again, and reports
// whether it has the same postmaster.
func (s *site) crashBackend() (samePostmaster bool) {
	t, data := s.t, s.nodes[0].DataDir()
	session, err := s.connectDirectly(t.Context(), 0)
	must(t, err)
	defer session.Close(context.Background())
	postmaster := readServerState(data).pid
	writer := pgproc.FindAuxiliary(postmaster, "background writer")
	must(t, syscall.Kill(int(session.PgConn().PID()), syscall.SIGKILL))
	eventually(t, "the crash ends the other processes", func() bool { return !identifyDirectory(data).isServerProcess(writer) })
	s.checkTimeline(0, 1)
	return identifyDirectory(data).isServerProcess(postmaster)
}

// With the guard, the recovery after a backend's crash begins with restore_command.
func TestLeaderResumesWithBrokenRestoreCommand(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, command := range []string{"sleep 100", "missing-program"} {
		t.Run(command, func(t *testing.T) {
			s := startSiteWithTimeout(t, failover.Promote, 12*time.Second)
			must(t, s.nodes[0].Set(t.Context(), "restore_command", command))
			s.startAgent(0, 0)
			s.awaitGuard(0)
			if s.crashBackend() {
				t.Error("the server has recovered without restore_command")
			}
		})
	}
}

// A running postmaster ignores invalid configuration files, but a new one would not start.
func TestLeaderResumesUnderItsPostmaster(t *testing.T) {
	pgtest.Long(t)
	s := startSiteWithTimeout(t, failover.Promote, 12*time.Second)
	s.startAgent(0, 0)
	s.awaitGuard(0)
	must(t, s.nodes[0].WriteFile("pg_hba.conf", []byte("mistake\n")))
	must(t, s.nodes[0].WriteFile("postgresql.auto.conf", []byte("work_mem = 64 MB\n")))
	if !s.crashBackend() {
		t.Error("the postmaster was replaced")
	}
	s.awaitGuard(0)
}

// The archive's copy of the leader's current segment lacks the last commit, and differs in its last byte.
func TestLeaderKeepsItsWALBesideAForeignSegment(t *testing.T) {
	pgtest.Long(t)
	s := startSiteWithTimeout(t, failover.Promote, 12*time.Second)
	n := s.nodes[0]
	conn, err := s.connectDirectly(t.Context(), 0)
	must(t, err)
	defer conn.Close(context.Background())
	var segment string
	must(t, conn.QueryRow(t.Context(), "SELECT pg_walfile_name(pg_current_wal_lsn())").Scan(&segment))
	contents, err := os.ReadFile(filepath.Join(n.DataDir(), "pg_wal", segment))
	must(t, err)
	contents[len(contents)-1]++
	must(t, errors.Join(n.WriteFile("../"+segment, contents), n.Set(t.Context(), "restore_command", "cp ../%f %p")))
	_, err = conn.Exec(t.Context(), "CREATE TABLE kept ()")
	must(t, err)
	a := s.startAgent(0, 0)
	s.awaitConcern("restore_command finds other contents for " + segment)
	eventually(t, "the guard is dormant", func() bool { g, _ := readGuard(n.DataDir(), n.Addr()); return g.Dormant })
	if err := s.runner.Switchover(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "repair the archive") {
		t.Errorf("a switchover: %v", err)
	}
	a.stop()
	s.startAgent(0, 0)
	s.crashBackend()
	eventually(t, "the table exists", func() bool { return s.succeeds(0, "TABLE kept") })
	must(t, os.Remove(filepath.Join(n.DataDir(), "..", segment)))
	eventually(t, "the guard is back", func() bool { return readServerState(n.DataDir()).hasStandbySignal })
}

func TestGuardReturnsIfTheLeaderDoesNotStart(t *testing.T) {
	pgtest.Long(t)
	s := startSiteWithTimeout(t, failover.Promote, 12*time.Second)
	s.startAgent(0, 0)
	s.awaitGuard(0)
	must(t, s.nodes[0].WriteFile("pg_hba.conf", []byte("mistake\n")))
	must(t, s.nodes[0].Kill())
	s.awaitConcern("could not start the server")
	if g, ok := readGuard(s.nodes[0].DataDir(), s.nodes[0].Addr()); !ok || g.Timeline != 1 {
		t.Errorf("the guard is %+v", g)
	}
}

// An archive_command may need variables that only the server's service sets.
func TestRestartedServerKeepsItsEnvironment(t *testing.T) {
	s := startSite(t, failover.Promote)
	n, variable := s.nodes[1], "ARCHIVE_BUCKET=backups"
	must(t, n.Stop(pgcluster.Fast))
	start := n.Command(s.cluster.Program("pg_ctl"), "restart", "-w", "-D", n.DataDir(), "-l", n.DataDir()+".log")
	start.Env = append(start.Environ(), variable)
	must(t, start.Run())
	s.startAgent(1, 1)
	eventually(t, "the agent has verified its server", func() bool { return s.runner.Status().Nodes[1].CanShutDown })
	first := readServerState(n.DataDir()).pid
	must(t, syscall.Kill(first, syscall.SIGQUIT))
	eventually(t, "the server streams again", func() bool { return !identifyDirectory(n.DataDir()).isServerProcess(first) && s.succeeds(1, streaming) })
	if env := pgproc.ReadEnvironment(readServerState(n.DataDir()).pid); !slices.Contains(env, variable) {
		t.Errorf("the server has %q", env)
	}
}

func TestSwitchoverShutsTheLeaderDown(t *testing.T) {
	pgtest.Long(t)
	s := startSite(t, failover.Promote)
	s.startAgent(0, 0)
	s.awaitGuard(0)
	eventually(t, "the agent can shut its server down", func() bool { return s.runner.Status().Nodes[0].CanShutDown })
	eventually(t, "the follower streams", func() bool { return s.runner.Status().Nodes[1].Streaming })
	eventually(t, "the leader has a slot", func() bool { return s.succeeds(0, "SELECT pg_create_physical_replication_slot('kept')") })
	must(t, s.runner.Switchover(t.Context(), ""))
	eventually(t, "the old leader streams", func() bool { return s.succeeds(0, streaming) })
	if kept, _ := filepath.Glob(s.nodes[0].DataDir() + ".diverged/*"); len(kept) > 0 {
		t.Errorf("the old leader had diverged: %v", kept)
	}
	if !s.succeeds(0, "SELECT 1 / count(*) FROM pg_replication_slots WHERE slot_name = 'kept'") {
		t.Error("the old leader was rewound, which removes its slots")
	}
}

func TestServerThatIsOverwrittenIsNotStarted(t *testing.T) {
	s := startSite(t, failover.Promote)
	s.startAgent(1, 1)
	data := s.nodes[1].DataDir()
	eventually(t, "the agent has verified its server", func() bool { return s.runner.Status().Nodes[1].CanShutDown })
	must(t, s.nodes[1].Stop(pgcluster.Fast))
	path := filepath.Join(data, "pg_xact", "0000")
	text, err := os.ReadFile(path)
	must(t, err)
	eventually(t, "the agent notices the copy", func() bool {
		must(t, os.WriteFile(path, text, 0o600))
		if readServerState(data).pid != 0 {
			t.Fatal("the server was started")
		}
		return strings.Contains(s.runner.Status().Nodes[1].AgentProblem, "another program has changed")
	})
}

// The fence finds the leader just as it writes its shutdown checkpoint.
func TestServerThatHasStoppedLeadingIsResumed(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	a, err := newAgent(Options{Data: n.DataDir()})
	must(t, err)
	a.observeServer()
	must(t, suspendServer(a.state.server.dir))
	eventually(t, "the server is suspended", func() bool { return isProcessSuspended(a.state.server.pid) })
	a.state.active, a.state.verified, a.state.suspendedAt = true, true, time.Now()
	a.state.server.writable, a.state.server.stopping = false, true
	a.applyFence()
	eventually(t, "the server runs", func() bool { return !isProcessSuspended(a.state.server.pid) })
}

func TestLeftoverRecoveryTargetOfALeaderIsCancelled(t *testing.T) {
	s := startSteadySite(t)
	eventually(t, "the leader has a target", func() bool { return s.succeeds(0, "ALTER SYSTEM SET recovery_target_name = 'old'") })
	s.startAgent(0, 0)
	eventually(t, "the target is gone", func() bool {
		return s.succeeds(0, "SELECT 1 / (count(*) = 0)::int FROM pg_file_settings WHERE name = 'recovery_target_name'")
	})
}

func TestLeftoverSignalFilesOfALeaderAreRemoved(t *testing.T) {
	s := startSteadySite(t)
	data := s.nodes[0].DataDir()
	must(t, os.WriteFile(filepath.Join(data, recoverySignalFile), nil, 0o600))
	s.startAgent(0, 0)
	s.awaitGuard(0)
	if readServerState(data).isRestoring {
		t.Error("the leader would count as being restored")
	}
	promote := filepath.Join(data, promoteSignalFile)
	must(t, os.WriteFile(promote, nil, 0o600))
	eventually(t, "a crash would not promote the server", func() bool {
		_, err := os.Stat(promote)
		return os.IsNotExist(err)
	})
}
