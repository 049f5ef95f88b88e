package lagwatch

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options configure a Watcher. A zero duration selects the default given in its comment.
type Options struct {
	// User, Password and Database are the credentials of the monitoring role, the same on every
	// node. The role needs pg_monitor (to see a follower's timeline), and REPLICATION or EXECUTE on
	// pg_read_file (to read the timeline history). Leave Password empty for trust and peer
	// authentication.
	User, Password, Database string
	// TLS is used on every TCP connection; nil disables TLS. Without a ServerName, a node's
	// certificate is verified against the node's host name.
	//
	// Deprecated: use ServerTLS, which takes precedence.
	TLS *tls.Config
	// ServerTLS configures the encryption of connections to the nodes. If it is nil, the deprecated
	// TLS field is used.
	ServerTLS *servers.TLS

	Interval       time.Duration // time between samples of a node; default 250ms, and at most a quarter of MaxLag
	DemandInterval time.Duration // minimum time between health checks while a caller is waiting for one; default 200us
	Timeout        time.Duration // for connecting and for each response, after which the node is Down; default 2s
	MaxLagBytes    uint64        // a follower with more lag serves no reads; 0 for no limit
	MaxLag         time.Duration // a follower with more lag in time serves no reads; 0 for no limit
	// WeightOf returns the load-balancing weight of the node with the given address. If it is nil,
	// the weights come from the Weights slice, which is indexed by node ID. A node without an entry
	// has weight 1.
	WeightOf  func(address string) uint
	Weights   []uint
	SlowStart time.Duration // time over which a recovered follower ramps up to its full weight; 0 disables the ramp
	// how long a caller may wait for unflushed WAL before the watcher forces the leader to flush
	// it; default 5ms
	NudgeAfter time.Duration

	// Forget releases all resources held for a node that SetNodes has removed. It reports whether
	// none remain, so that the node's ID can be reused. If Forget is nil, IDs are never reused.
	Forget func(node int) bool

	// Newest is the newest timeline on which an earlier Watcher has seen a leader. A server on an
	// older timeline is not accepted as the leader, even if it is the only one reachable.
	//
	// The function Newer, if not nil, is called when the View moves to a newer timeline. It may be
	// called on any goroutine and must not block.
	Newest Timeline
	Newer  func()

	// Acknowledged, if not nil, returns the highest position of a commit that this proxy has acknowledged, for each
	// of the latest timelines. It must not block or call the Watcher.
	Acknowledged func() []lsn.Position

	Log *slog.Logger // receives changes of roles, states and the leader; nil disables logging
}

// Timeline identifies a timeline by system identifier and timeline ID.
type Timeline struct {
	System uint64
	Number uint32
}

// withDefaults returns o with defaults in place of zero values.
func (o Options) withDefaults() Options {
	o.Interval = cmp.Or(o.Interval, 250*time.Millisecond)
	if o.MaxLag > 0 {
		// Lag in time is accurate only to within one sampling interval.
		o.Interval = max(min(o.Interval, o.MaxLag/4), time.Millisecond)
	}
	o.DemandInterval = cmp.Or(o.DemandInterval, 200*time.Microsecond)
	o.Timeout = cmp.Or(o.Timeout, 2*time.Second)
	o.NudgeAfter = cmp.Or(o.NudgeAfter, 5*time.Millisecond)
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return o
}

// Watcher runs health checks on the cluster's nodes and publishes each result as a new cluster
// snapshot (topology.View). Its methods are safe for concurrent use.
type Watcher struct {
	options    atomic.Pointer[Options] // replaced by SetOptions
	board      *topology.Board
	engine     *reactor.Engine
	nodes      atomic.Pointer[[]*nodeMonitor] // indexed by node ID; SetNodes replaces the slice and never modifies it
	walFlusher walFlusher

	onChange atomic.Pointer[func(node int)] // the callback registered with Watcher.OnServerChange

	ownsBackend atomic.Pointer[func(servers.Identity, uint32) bool]
	onDatabases atomic.Pointer[func(map[string]uint32, topology.Instant)]

	// lifecycle serializes Start, SetNodes and Close.
	lifecycle struct {
		sync.Mutex
		started bool
	}

	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup // counts the watcher's tasks and goroutines

	// mu serializes the publication of cluster snapshots (Views). A goroutine that holds mu may
	// build and publish a new View, and sees every waiter that registered earlier. No code blocks
	// while holding mu; waiters are woken and changes are logged after it is released.
	mu struct {
		sync.Mutex
		builder *viewBuilder
		waits   waitSet
	}

	// the highest LSN recently passed to Watcher.Want; a copy of the value in mu.waits.wanted that
	// can be read without the lock
	wantedLSN atomic.Uint64

	waitsBegun, waitsWoken atomic.Uint64 // numbers of waits started and satisfied, for metrics
}

// New returns a Watcher that checks the nodes listed in board, using the event loops of engine. The
// health checks begin when Watcher.Start is called.
func New(board *topology.Board, engine *reactor.Engine, o Options) *Watcher {
	o = o.withDefaults()
	w := &Watcher{board: board, engine: engine}
	w.options.Store(&o)
	w.ctx, w.cancel = context.WithCancel(context.Background())
	v := board.View()
	nodes := make([]*nodeMonitor, len(v.Nodes))
	for i, n := range v.Nodes {
		nodes[i] = w.newNodeMonitor(n.ID, n.Address)
	}
	w.nodes.Store(&nodes)
	w.mu.builder = newViewBuilder(len(v.Nodes), o.lagLimits(), flushHistory{markInterval: o.lsnHistoryInterval()})
	w.mu.builder.shares = o.loadBalancingSettings(v)
	w.mu.builder.initialTimeline, w.mu.builder.acknowledged = o.Newest, o.Acknowledged
	w.walFlusher = walFlusher{w: w, wakeup: make(chan struct{}, 1)}
	return w
}

// Start begins sampling. It does not block and must be called at most once.
func (w *Watcher) Start() {
	w.lifecycle.Lock()
	defer w.lifecycle.Unlock()
	w.lifecycle.started = true
	for _, n := range *w.nodes.Load() {
		n.start()
	}
	w.workers.Go(func() { w.walFlusher.run(w.ctx) }) // runs until Close, which waits for it
}

// Close stops the health checks and returns when all goroutines have ended and all connections are
// closed. The last published View stays available. Callers that are still waiting are not woken.
// Close must not be called on an event loop.
func (w *Watcher) Close() {
	w.lifecycle.Lock()
	defer w.lifecycle.Unlock()
	w.cancel()
	for _, n := range *w.nodes.Load() {
		n.loop.Post(n.interrupt)
	}
	w.workers.Wait()
}

// Login returns the credentials of the monitoring role, for use by the proxy's other internal
// queries.
func (w *Watcher) Login() (user, password, database string) {
	return w.currentOptions().User, w.currentOptions().Password, w.currentOptions().Database
}

// Rule sets the leader record that the proxies have agreed on. From now on, that record determines
// the leader. Before the first call, the leader is the only node that claims to lead the highest
// timeline seen.
func (w *Watcher) Rule(r Ruling) {
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.applyLeaderDecision(v, r) })
}

// updateAndPublishView applies the change function to a copy of the View and publishes the result. It wakes the
// waiting callers whose condition the new View satisfies, and logs the differences.
func (w *Watcher) updateAndPublishView(change func(b *viewBuilder, v *topology.View)) {
	w.publishViewFromLoop(nil, change, func([]*Wait) {})
}

// publishViewFromLoop applies the change function to a copy of the View and publishes the result, for a
// caller that runs on the event loop l (nil if on none). It passes the waits that the new View
// satisfies to onReady, while holding w.mu, and then wakes their callers.
func (w *Watcher) publishViewFromLoop(l *reactor.Loop, change func(b *viewBuilder, v *topology.View), onReady func(ready []*Wait)) {
	w.mu.Lock()
	before := w.board.View()
	after := w.board.Update(func(v *topology.View) { change(w.mu.builder, v) })
	ready := w.mu.waits.removeSatisfied(after)
	onReady(ready)
	if after.LeaderSuspended && !before.LeaderSuspended {
		w.replanSamples()
	}
	stalled := w.mu.waits.isForcedWALFlushDue(after, w.currentOptions())
	w.mu.Unlock()

	for _, wait := range ready {
		wait.notify(l)
	}
	// a new leader may need a forced WAL flush that could not be requested earlier
	if stalled || before.Leader != after.Leader {
		w.walFlusher.wake()
	}
	w.logViewChanges(before, after)
}

// logViewChanges logs the differences between two Views, and calls Options.Newer if the timeline has
// advanced.
func (w *Watcher) logViewChanges(before, after *topology.View) {
	for i := range before.Nodes { // SetNodes logs added and removed nodes
		was, is := &before.Nodes[i], &after.Nodes[i]
		troubled := is.State == topology.Usable && is.Detail != ""
		same := was.Role == is.Role && was.State == is.State && troubled == (is.State == topology.Usable && was.Detail != "")
		if same || was.State == topology.Unknown && is.State == topology.Unknown || was.State == topology.Removed || is.State == topology.Removed {
			continue
		}
		level := slog.LevelInfo
		if is.State != topology.Usable && is.State != topology.Unknown || troubled {
			level = slog.LevelWarn
		}
		what := []any{"node", is.Address, "role", is.Role.String(), "state", is.State.String(), "was", was.State.String(), "why", is.Detail}
		if !is.Position.IsZero() { // a node that is down has no known position
			what = append(what, "position", is.Position.String())
		}
		w.currentOptions().Log.Log(context.Background(), level, "node changed", what...)
	}
	if was, is := before.System, after.System; was != is {
		w.currentOptions().Log.Info("cluster system identifier determined", "system", is, "was", was)
	}
	if after.History.Timeline > before.History.Timeline && w.currentOptions().Newer != nil {
		w.currentOptions().Newer()
	}
	switch was, is := before.Leader, after.Leader; {
	case was == is && before.Epoch == after.Epoch:
	case is != topology.NoLeader:
		w.currentOptions().Log.Info("leader found", "node", after.Nodes[is].Address, "timeline", after.TimelineNumber(after.History.Timeline),
			"position", after.Nodes[is].Position.String(), "epoch", after.Epoch)
	case was != topology.NoLeader:
		w.currentOptions().Log.Warn("no leader", "was", before.Nodes[was].Address, "why", after.Nodes[was].Detail, "epoch", after.Epoch)
	}
}

// NodeStat is a node's state and counters, for metrics and the console.
type NodeStat struct {
	topology.Node
	Samples, Failures uint64
}

// Stat is a snapshot of the watcher's state for metrics. Its counters are totals since the Watcher
// was created.
type Stat struct {
	Nodes    []NodeStat
	Timeline uint32    // highest timeline seen
	Waiting  int       // number of callers that are waiting now
	Waits    uint64    // total number of waits that have begun
	Wakeups  uint64    // total number of waits whose condition was met
	Nudges   uint64    // WAL flushes forced on the leader
	Replicas []Replica // the leader's pg_stat_replication, up to about ten seconds old
	// NudgeFailures counts failed attempts to force a WAL flush.
	NudgeFailures uint64
}

// Stat returns the current state and counters.
func (w *Watcher) Stat() Stat {
	v, nodes := w.board.View(), *w.nodes.Load()
	s := Stat{
		Waits: w.waitsBegun.Load(), Wakeups: w.waitsWoken.Load(),
		Nudges: w.walFlusher.nudges.Load(), NudgeFailures: w.walFlusher.failures.Load(),
	}
	for i := range v.Nodes {
		n := nodes[i]
		s.Nodes = append(s.Nodes, NodeStat{Node: v.Nodes[i], Samples: n.samples.Load(), Failures: n.failures.Load()})
	}
	if v.Leader != topology.NoLeader {
		if replicas := nodes[v.Leader].replicas.Load(); replicas != nil {
			s.Replicas = *replicas
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Timeline = w.mu.builder.highestTimeline
	s.Waiting = len(w.mu.waits.open)
	return s
}
