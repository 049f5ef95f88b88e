package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agent"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// chaos is a test with three proxies in front of three servers. It fails the leader repeatedly in
// random ways while sessions write, read and record their results.
type chaos struct {
	t                   *testing.T
	rng                 *rand.Rand
	network             *pgcluster.Network // six simulated hosts; nil if this machine cannot create them
	cluster             *pgcluster.Cluster
	fleet               *demo.Fleet
	actions             []chaosAction
	timeout             time.Duration // the value of failover.timeout
	async               bool          // failovers may lose writes, and the test provokes that
	applied             []string
	killedProxies       map[proxyTimeline]bool // proxies that were killed together with the leader
	faultDowntimes      []time.Duration        // time from each fault until a new session could write
	switchoverDowntimes []time.Duration        // time from each switchover until a new session could write
}

// TestChaos checks that with durability sync no acknowledged write is lost, no session gets an
// inconsistent read, and writes resume after each fault.
func TestChaos(t *testing.T) {
	pgtest.Long(t)
	runChaos(t, "sync", 3, rand.Uint64(), chaosActions...)
}

// TestChaosTakeOver checks the guarantees of TestChaos when the leader fails during a take-over.
func TestChaosTakeOver(t *testing.T) {
	pgtest.Long(t)
	runChaos(t, "sync", 2, rand.Uint64(), leaderLossInTakeOver)
}

// TestChaosAsync checks that with durability async a failover loses no more than its record states.
// A session whose write was lost must get an error before it can read the older state.
func TestChaosAsync(t *testing.T) {
	pgtest.Long(t)
	runChaos(t, "async", 1, rand.Uint64(), chaosActions...)
}

func runChaos(t *testing.T, durability string, rounds int, seed uint64, actions ...chaosAction) {
	t.Logf("seed %d", seed)
	const timeout = time.Second
	c := &chaos{t: t, actions: actions, rng: rand.New(rand.NewPCG(seed, 0)), timeout: timeout, async: durability == "async", killedProxies: make(map[proxyTimeline]bool)}
	o := pgcluster.Options{Followers: 2, Settings: map[string]string{"wal_receiver_timeout": "2s", "wal_sender_timeout": "2s"}}
	hosts := c.makeHosts(&o)
	c.cluster = pgtest.Start(t, o)
	// With async, a shared row that lost a write continues from an older version, so forks are
	// expected.
	forbidden := []history.Fault{history.Stale, history.Backward}
	if durability == "sync" {
		forbidden = append(forbidden, history.Unwritten, history.Forked)
		pgtest.Must(t, c.cluster.Leader().Set(t.Context(), "synchronous_standby_names", "ANY 1 (node2, node3)"))
	}
	c.fleet = startTestFleet(t, c.cluster, hosts, "failover.durability="+durability, "failover.timeout="+timeout.String(), "failover.max_lost_bytes=64MB",
		"failover.limit.count=0",
		"cluster.heartbeat=50ms", "cluster.election=400ms", "cluster.lease=2s", "leader_wait=30s", "monitor.timeout=1s", "shutdown_grace=20s")

	var addresses []string
	for _, m := range c.fleet.Members {
		addresses = append(addresses, m.ClientAddr)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result, err := history.Run(ctx, history.Options{
		Addresses: addresses, Sessions: 12, Duration: time.Hour, Pause: 20 * time.Millisecond, Timeout: 40 * time.Second, Seed: seed,
		Token: "lsnproxy.token", MoveEvery: 50,
		EndsSession: []string{"LS001", "LS003"},
		InjectFaults: func(ctx context.Context) error {
			defer cancel()
			time.Sleep(time.Second)
			for range rounds {
				if err := c.runRound(ctx); err != nil {
					return err
				}
			}
			time.Sleep(2 * time.Second) // let all sessions learn the outcome of their writes
			return nil
		},
	})
	if err != nil {
		t.Error(err)
	}
	for _, f := range forbidden {
		if n := result.Faults[f]; n > 0 {
			t.Errorf("%d %s", n, f)
		}
	}
	if durability == "sync" {
		c.checkNothingLost(result)
	} else {
		c.checkLossesReported(result)
	}
	c.logDowntimes("faults", c.faultDowntimes)
	c.logDowntimes("switchovers", c.switchoverDowntimes)
	t.Logf("faults: %s\n%v", strings.Join(c.applied, ", "), result)
}

// makeHosts puts each server and proxy on its own simulated host and returns the hosts for the
// proxies. If this machine cannot create hosts, it puts forwarders that can drop traffic in front
// of the servers and returns nil.
func (c *chaos) makeHosts(o *pgcluster.Options) []*pgcluster.Host {
	network, err := pgcluster.NewNetwork(6)
	if errors.Is(err, pgcluster.ErrNoHosts) {
		c.t.Log(err)
		o.Faults, o.FaultReplication = true, true
		return nil
	}
	pgtest.Must(c.t, err)
	c.t.Cleanup(network.Close)
	c.network, o.Hosts = network, network.Hosts[:3]
	return network.Hosts[3:]
}

// logDowntimes logs how long writes were impossible.
func (c *chaos) logDowntimes(after string, all []time.Duration) {
	if len(all) == 0 {
		return
	}
	slices.Sort(all)
	median, worst := all[len(all)/2], all[len(all)-1]
	c.t.Logf("%d %s, writable again after: median %v, worst %v, that is %.1f and %.1f times failover.timeout; all: %v",
		len(all), after, median, worst, float64(median)/float64(c.timeout), float64(worst)/float64(c.timeout), all)
}

// startTestFleet starts three proxies in front of a cluster, waits until they are ready, and starts an
// agent for each server.
func startTestFleet(t *testing.T, cluster *pgcluster.Cluster, hosts []*pgcluster.Host, set ...string) *demo.Fleet {
	t.Helper()
	program, err := exec.LookPath("lsnproxy")
	pgtest.Must(t, err)
	cfg := config.Defaults()
	cfg.Listen, cfg.HTTP, cfg.Console.Users = "127.0.0.1:0", "127.0.0.1:0", []string{"postgres"}
	for _, n := range cluster.Nodes() {
		cfg.Nodes = append(cfg.Nodes, n.Addr())
	}
	set = append([]string{"failover.mode=promote", "shutdown_grace=0"}, set...)
	token := ""
	if hosts != nil { // clients and commands do not come from the proxy's own host
		token = "secret"
		set = append(set, "auth.method=trust", "http_token="+token)
		t.Setenv("LSNPROXY_HTTP_TOKEN", token)
	}
	f, err := demo.StartFleet(program, filepath.Join(cluster.Dir(), "proxies"), cfg, set, 3, hosts)
	pgtest.Must(t, err)
	t.Cleanup(f.Stop)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(fleetLogs(f))
		}
	})
	pgtest.Eventually(t, "all proxies are ready", func() bool {
		err = f.CheckReady(t.Context(), len(cfg.Nodes)-1)
		return err == nil
	})
	log, err := os.Create(filepath.Join(f.Dir, "agents.log"))
	pgtest.Must(t, err)
	stop := demo.StartAgents(cluster, agent.Options{Proxies: f.HTTPURLs(), Token: token, Log: slog.New(slog.NewTextHandler(log, nil))})
	t.Cleanup(func() { stop(); _ = log.Close() })
	return f
}

// runRound applies one action to the cluster, waits until writes work, undoes the action, and waits
// until all servers are healthy.
func (c *chaos) runRound(ctx context.Context) error {
	leader, coordinator, timeline, err := c.currentRoles(ctx)
	if err != nil {
		return err
	}
	f := c.chooseAction()
	c.applied = append(c.applied, f.name)
	if f.losesLeader && (c.async || c.rng.IntN(2) == 0) {
		if err := c.stallReplication(ctx, leader); err != nil {
			return fmt.Errorf("stall the followers: %w", err)
		}
	}
	e := &faultContext{
		chaos: c, leader: leader, coordinator: coordinator, timeline: timeline, target: coordinator,
		delay: time.Duration(c.rng.Int64N(int64(2 * c.timeout))), undo: func() error { return nil },
	}
	began := time.Now()
	if err := f.apply(ctx, e); err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	if err := c.awaitWritable(ctx, e.target); err != nil {
		return fmt.Errorf("after: %s: %w", f.name, err)
	}
	gap := time.Since(began)
	if f.isFault {
		c.faultDowntimes = append(c.faultDowntimes, gap)
	} else {
		c.switchoverDowntimes = append(c.switchoverDowntimes, gap)
	}
	c.t.Logf("%s: writable after %v", c.applied[len(c.applied)-1], gap)
	if gap > 10*c.timeout {
		c.t.Logf("the outage was long; proxy logs:\n%s", fleetLogs(c.fleet))
	}
	time.Sleep(e.delay / 2)
	_ = leader.Thaw() // resumes a frozen leader or its stalled WAL senders, unless its agent has stopped it
	if err := e.undo(); err != nil {
		return fmt.Errorf("undo after: %s: %w", f.name, err)
	}
	return c.awaitHealthy(ctx, f.name)
}

// currentRoles returns the leader, the coordinator and the current timeline.
func (c *chaos) currentRoles(ctx context.Context) (*pgcluster.Node, *demo.Member, uint32, error) {
	s, err := c.fleet.Status(ctx)
	if err != nil {
		return nil, nil, 0, err
	}
	nodes := c.cluster.Nodes()
	i := slices.IndexFunc(nodes, func(n *pgcluster.Node) bool { return n.Addr() == s.Cluster.Decree.Leader })
	j := slices.IndexFunc(c.fleet.Members, func(m *demo.Member) bool { return m.ID == s.Cluster.Coordinator })
	if i < 0 || j < 0 {
		return nil, nil, 0, fmt.Errorf("leader %q, coordinator %q", s.Cluster.Decree.Leader, s.Cluster.Coordinator)
	}
	return nodes[i], c.fleet.Members[j], s.Cluster.Decree.Timeline, nil
}

// awaitWritable waits until a new session can write through a proxy other than other.
func (c *chaos) awaitWritable(ctx context.Context, other *demo.Member) error {
	through := c.fleet.Members[0]
	if through == other {
		through = c.fleet.Members[1]
	}
	return c.retry(ctx, 60*time.Second, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, "postgres://postgres@"+through.ClientAddr+"/postgres?sslmode=disable")
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		_, err = conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS written (at timestamptz DEFAULT now())")
		if err == nil {
			_, err = conn.Exec(ctx, "INSERT INTO written DEFAULT VALUES")
		}
		return err
	})
}

// awaitHealthy waits until all servers and proxies are ready again.
func (c *chaos) awaitHealthy(ctx context.Context, what string) error {
	err := c.retry(ctx, 90*time.Second, func(ctx context.Context) error { return c.fleet.CheckReady(ctx, 2) })
	if err != nil {
		return fmt.Errorf("not healthy after: %s: %w", what, err)
	}
	return nil
}

func (c *chaos) retry(ctx context.Context, limit time.Duration, f func(context.Context) error) error {
	end := time.Now().Add(limit)
	for {
		try, cancel := context.WithTimeout(ctx, 20*time.Second)
		err := f(try)
		cancel()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// fleetLogs returns the last lines of each proxy's log and of the agents' log.
func fleetLogs(f *demo.Fleet) string {
	var b strings.Builder
	for _, m := range f.Members {
		out, _ := exec.Command("tail", "-n", "60", m.LogFile).CombinedOutput()
		fmt.Fprintf(&b, "%s:\n%s\n", m.ID, out)
	}
	out, _ := exec.Command("tail", "-n", "60", filepath.Join(f.Dir, "agents.log")).CombinedOutput()
	fmt.Fprintf(&b, "agents:\n%s\n", out)
	return b.String()
}
