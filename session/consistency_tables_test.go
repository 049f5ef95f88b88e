package session_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

const (
	tableApplyDelay = 150 * time.Millisecond
	tableStaleness  = 400 * time.Millisecond
)

// tableLevel lists what a level promises in addition to everyLevelPromises. The first
// requirement determines the position that its reads need.
type tableLevel struct {
	name     string
	promises []history.Requirement
	perTable bool // a read needs only the commits to its tables
}

var (
	everyLevelPromises = []history.Requirement{history.SeesOnlyWrites, history.SeesAllInBegin}
	strongPromises     = []history.Requirement{history.SeesAllCommits, history.SeesSession, history.SeesEarlierReads}

	tableLevels = []tableLevel{
		{"auto", []history.Requirement{history.SeesAllProxies, history.SeesSession}, true},
		{"session", []history.Requirement{history.SeesSession}, true},
		{"service", []history.Requirement{history.SeesSameProxy, history.SeesSession}, true},
		{"strong", strongPromises, true},
		{"leader", strongPromises, false},
		{"bounded", []history.Requirement{history.SeesOldCommits}, false},
		{"eventual", nil, false},
	}
)

// tableCluster is a cluster with delayed followers, and proxies that stream its WAL.
type tableCluster struct {
	t       *testing.T
	cluster *pgcluster.Cluster
	proxies []*proxy
	faults  map[string]int
}

func startTableCluster(t *testing.T, followers, proxies int, change func(*settings)) *tableCluster {
	c := &tableCluster{t: t, faults: map[string]int{}, cluster: pgtest.Start(t, pgcluster.Options{
		Followers: followers, ApplyDelay: tableApplyDelay, Faults: true, FaultReplication: true,
		Settings: map[string]string{"deadlock_timeout": "50ms"},
	})}
	for range proxies {
		p := c.startProxy(t, change)
		p.awaitFollowers(t, followers)
		c.proxies = append(c.proxies, p)
	}
	return c
}

func (c *tableCluster) startProxy(t *testing.T, change func(*settings)) *proxy {
	p := startProxy(t, nil, func(s *settings) {
		// The links of the cluster carry only replication.
		for _, n := range c.cluster.Nodes() {
			s.addresses = append(s.addresses, n.ServerAddr())
		}
		s.setWait(20 * time.Millisecond) // most reads of the hot table go to the leader
		s.session.Return = 10 * time.Millisecond
		if change != nil {
			change(s)
		}
	})
	return p
}

// options returns a workload with the given number of clients at each level that
// tracks tables, and one at the others. Every third client of a level only reads, and
// every fourth waits for a follower.
func (c *tableCluster) options(levels []tableLevel, clients int) history.TableOptions {
	o := history.TableOptions{
		Leader:        func() string { return c.cluster.Leader().ServerAddr() },
		QuietInterval: 50 * time.Millisecond, DDLInterval: time.Second,
		Token: "lsnproxy.token", NodeQuery: "SHOW lsnproxy.node",
		ApplyDelay: tableApplyDelay, Bound: tableStaleness,
		Ready: func(ctx context.Context) error {
			for _, p := range c.proxies {
				p.awaitReads(c.t, "quiet")
			}
			return c.cluster.WaitStreaming(ctx)
		},
	}
	for _, p := range c.proxies {
		o.Addresses = append(o.Addresses, p.addr)
	}
	for _, level := range levels {
		for i := range clients {
			params := map[string]string{"lsnproxy.consistency": level.name}
			if level.name == "bounded" {
				params["lsnproxy.staleness"] = tableStaleness.String()
			}
			if i%4 == 3 {
				params["lsnproxy.wait"] = (2 * tableApplyDelay).String()
			}
			o.Clients = append(o.Clients, history.TableClient{Group: level.name, Params: params, ReadOnly: i%3 == 1})
			if !level.perTable {
				break
			}
		}
	}
	return o
}

func (c *tableCluster) run(o history.TableOptions) *history.TableResult {
	r, err := history.RunTables(c.t.Context(), o)
	pgtest.Must(c.t, err)
	c.t.Logf("%vfaults: %v", r, c.faults)
	return r
}

// enoughLagging returns a TableOptions.Enough that waits for the number of reads that check demands.
func enoughLagging(levels []tableLevel, minLagging int) func(*history.TableResult) bool {
	return func(r *history.TableResult) bool {
		return !slices.ContainsFunc(levels, func(l tableLevel) bool {
			return l.perTable && r.Groups[l.name].OnLaggingFollower[l.promises[0]] < minLagging
		})
	}
}

// check fails the test if a level broke a promise, or if fewer than minLagging of its
// reads provably ran on a follower that lacked the level's position.
func (c *tableCluster) check(r *history.TableResult, levels []tableLevel, minLagging int) {
	t := c.t
	for _, level := range levels {
		g := r.Groups[level.name]
		for _, requirement := range slices.Concat(everyLevelPromises, level.promises) {
			if n := g.Violations[requirement]; n > 0 {
				t.Errorf("%s: %d reads violate %q:\n%s", level.name, n, requirement, strings.Join(g.Examples[requirement], "\n"))
			}
		}
		if !level.perTable {
			continue
		}
		n := g.OnLaggingFollower[level.promises[0]]
		t.Logf("%s: %d of %d sampled reads ran on a follower that lacked the required position", level.name, n, g.Sampled)
		if n < minLagging {
			t.Errorf("%s: too few reads relied on freshness per table", level.name)
		}
	}
	expected := []string{"40P01", "40001"} // DDL deadlocks with a transaction, or conflicts with replay
	if len(c.faults) > 0 {
		expected = append(expected, "08006", "08007", "57P01", "57P03", "LS001", "LS003", "connection", "end of stream")
	}
	for code, n := range r.Errors {
		if !slices.Contains(expected, code) {
			t.Errorf("%d errors %s, the first %s", n, code, r.ErrorExamples[code])
		}
	}
	if r.Lost > 0 && c.faults["failover"] == 0 {
		t.Errorf("%d acknowledged writes are lost", r.Lost)
	}
}

// queryInt64s runs a query on a node and returns the values of its only column.
func queryInt64s(ctx context.Context, n *pgcluster.Node, sql string) ([]int64, error) {
	conn, err := pgx.Connect(ctx, "postgres://postgres@"+n.ServerAddr()+"/postgres?sslmode=disable")
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, _ := conn.Query(ctx, sql) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowTo[int64])
}

// interruptStream stops one proxy's WAL sender for a while. Then it resumes or
// terminates it. All other connections keep working.
func (c *tableCluster) interruptStream(ctx context.Context, stall time.Duration, terminate bool) error {
	pids, err := queryInt64s(context.WithoutCancel(ctx), c.cluster.Leader(),
		"SELECT pid::int8 FROM pg_stat_replication WHERE application_name = 'lsnproxy-stream'")
	if err != nil || len(pids) == 0 {
		return err
	}
	// The signals fail only if the process has already exited.
	pid := int(pids[rand.IntN(len(pids))])
	_ = syscall.Kill(pid, syscall.SIGSTOP)
	sleepContext(ctx, stall)
	if terminate {
		_ = syscall.Kill(pid, syscall.SIGTERM)
		c.faults["stream terminated"]++
	} else {
		c.faults["stream stalled"]++
	}
	_ = syscall.Kill(pid, syscall.SIGCONT)
	return nil
}

func (c *tableCluster) runningFollowers() []*pgcluster.Node {
	return slices.DeleteFunc(c.cluster.Followers(), func(n *pgcluster.Node) bool { return !n.Running() })
}

// failOver kills the leader and promotes the follower with the most WAL. Replication
// stops just before, so that acknowledged writes are lost.
func (c *tableCluster) failOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	old, followers := c.cluster.Leader(), c.runningFollowers()
	old.Network().Blackhole()
	sleepContext(ctx, 200*time.Millisecond)
	if err := old.Kill(); err != nil {
		return err
	}
	old.Network().Close()
	var best *pgcluster.Node
	var most int64
	for _, f := range followers {
		received, err := queryInt64s(ctx, f, "SELECT (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::int8")
		if err != nil {
			return err
		}
		if received[0] > most {
			best, most = f, received[0]
		}
	}
	err := best.Promote(ctx)
	for _, f := range followers {
		if f != best {
			err = errors.Join(err, f.Follow(ctx, best))
		}
	}
	c.faults["failover"]++
	return err
}

// TestTableHistory runs all levels at once through three proxies, with DDL, interrupted
// streams and a failover.
func TestTableHistory(t *testing.T) {
	t.Parallel()
	c := startTableCluster(t, 2, 3, nil)
	o := c.options(tableLevels, 3)
	o.Seed, o.Duration, o.Enough = 1, 12*time.Second, enoughLagging(tableLevels, 5)
	o.InjectFaults = func(ctx context.Context, sleep func(time.Duration)) error {
		for _, terminate := range []bool{false, true} {
			sleep(2500 * time.Millisecond)
			if err := c.interruptStream(ctx, 400*time.Millisecond, terminate); err != nil {
				return err
			}
		}
		sleep(2 * time.Second)
		return c.failOver(ctx)
	}
	r := c.run(o)
	c.check(r, tableLevels, 5)
	if len(c.faults) != 3 {
		t.Errorf("not all faults were injected")
	}
	// The control: stale reads occur where they are allowed, and the checker finds them.
	for _, requirement := range []history.Requirement{history.SeesSession, history.SeesSameProxy, history.SeesAllProxies, history.SeesAllCommits} {
		if r.Groups["eventual"].Violations[requirement] == 0 {
			t.Errorf("no read at level eventual violates %q", requirement)
		}
	}
}

// TestTableHistoryOneProxy runs level auto on a single proxy, which relies on its own
// record of acknowledged commits.
func TestTableHistoryOneProxy(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startTableCluster(t, 1, 1, nil)
	eventually(t, "the proxy knows that it is alone", func() bool { return c.proxies[0].board.View().AloneUntil != 0 })
	o := c.options(tableLevels[:1], 6)
	o.Seed, o.Duration, o.Enough = 2, 4*time.Second, enoughLagging(tableLevels[:1], 50)
	o.InjectFaults = func(ctx context.Context, sleep func(time.Duration)) error {
		sleep(2 * time.Second)
		return c.interruptStream(ctx, 500*time.Millisecond, false)
	}
	c.check(c.run(o), tableLevels[:1], 50)
}

// TestTableHistoryFindsPlantedBug is the control for the table tracking. The proxy
// ignores writes to the table that only a trigger writes, and every level that relies
// on the tracking must then break its promise, on that table only.
func TestTableHistoryFindsPlantedBug(t *testing.T) {
	t.Parallel()
	c := startTableCluster(t, 1, 1, nil)
	levels := slices.DeleteFunc(slices.Clone(tableLevels), func(l tableLevel) bool { return !l.perTable })
	o := c.options(levels, 3)
	o.Seed, o.Duration, o.DDLInterval, o.QuietInterval = 3, 6*time.Second, 0, 20*time.Millisecond
	o.Tables = []string{"quiet", "audit"}
	ready := o.Ready
	o.Ready = func(ctx context.Context) error {
		file, err := queryInt64s(ctx, c.cluster.Leader(), "SELECT pg_relation_filenode('audit')::int8")
		if err != nil {
			return err
		}
		c.proxies[0].server.FilterCommits(func(commit *wal.Commit) {
			commit.Changes = slices.DeleteFunc(commit.Changes, func(c wal.Change) bool { return int64(c.Number) == file[0] })
		})
		if err := ready(ctx); err != nil {
			return err
		}
		// The longer delay keeps the table stale even if the clients are slow.
		return c.cluster.Followers()[0].SetApplyDelay(ctx, time.Second)
	}
	r := c.run(o)
	for _, level := range levels {
		examples := r.Groups[level.name].Examples[level.promises[0]]
		if len(examples) == 0 {
			t.Errorf("%s: the checker found no violation", level.name)
		}
		for _, example := range examples {
			if !strings.Contains(example, "[audit") {
				t.Errorf("%s: violation on another table: %s", level.name, example)
			}
		}
	}
}
