// Package lagwatch watches the servers and is the only writer of the topology.
//
// It samples every node's role, timeline and position over connections of its
// own, decides who leads and who may serve, and publishes that as a View. Who
// needs a position that no View shows yet says so with Await: the nodes that
// matter are then sampled with urgency, and the waiter is woken by the first
// View that satisfies it.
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
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options say how to watch. The zero value of a duration means its default.
type Options struct {
	// User, Password and Database are the monitoring login, the same on every
	// node. It needs pg_monitor (to see a follower's timeline) and REPLICATION or
	// the right to pg_read_file (to read the timeline history); all else is
	// allowed to everybody. An empty password is for trust and peer.
	User, Password, Database string
	// TLS is used on every TCP connection; nil for none. Without a ServerName a
	// node's certificate is checked against the node's host.
	//
	// Deprecated: ServerTLS goes before it.
	TLS *tls.Config
	// ServerTLS says how connections to the nodes are encrypted; nil: as TLS says.
	ServerTLS *servers.TLS

	Interval       time.Duration // pause between samples of a node; 250ms, and at most a quarter of MaxLag
	DemandInterval time.Duration // least pause while somebody waits; 200us
	Timeout        time.Duration // to connect, and for each answer: a node that takes longer is down; 2s
	MaxLagBytes    uint64        // a follower further behind is dropped; 0 for no limit
	MaxLag         time.Duration // the same in time; 0 for no limit
	// WeightOf gives a node's part of the reads that any follower may serve, by its address; nil: Weights
	// do, in the order of the first nodes, and all are alike where there is none.
	WeightOf   func(address string) uint
	Weights    []uint
	SlowStart  time.Duration // in which the part of a follower that comes back grows to that; 0: at once
	NudgeAfter time.Duration // how long a wait stalls before the leader is made to flush; 5ms

	// Forget has everybody give up what they have of a removed node (SetNodes), and reports whether nothing
	// is left of it, so that its ID may be another's. nil: no ID is ever given again.
	Forget func(node int) bool

	// Newest is the newest timeline that an earlier Watcher has seen a leader of: one of an
	// older timeline is not followed, though it be all that can be reached now. Newer is
	// called when the View shows a newer one, by any goroutine, which it must not hold up;
	// nil for nobody.
	Newest Timeline
	Newer  func()

	Log *slog.Logger // one line per change of a role, a state or the leader; nil for none
}

// Timeline names one of a database system.
type Timeline struct {
	System uint64
	Number uint32
}

// withDefaults fills in what was left out.
func (o Options) withDefaults() Options {
	o.Interval = cmp.Or(o.Interval, 250*time.Millisecond)
	if o.MaxLag > 0 {
		// Lag in time is told to within one pause between samples.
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

// Watcher samples the nodes of a Board.
type Watcher struct {
	options atomic.Pointer[Options] // see SetOptions
	board   *topology.Board
	engine  *reactor.Engine
	nodes   atomic.Pointer[[]*node] // by ID; never changed, only replaced: see SetNodes
	nudger  nudger

	onChange atomic.Pointer[func(node int)] // see OnServerChange

	// lifecycle is held to start, to change the nodes and to close.
	lifecycle struct {
		sync.Mutex
		started bool
	}

	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup // every goroutine

	// mu orders publications: who holds it may change ledger and board and sees
	// every wait that was begun before. Nothing blocks under it; wakes are called
	// and log lines written after it was released.
	mu struct {
		sync.Mutex
		builder *viewBuilder
		waits   waitSet
	}

	wantedLSN atomic.Uint64 // of mu.waits.wanted, for Want to read without the lock

	waitsBegun, waitsWoken atomic.Uint64 // waits, for Stat
}

// New makes a Watcher of board's nodes, which it samples on the loops of engine.
// It does nothing before Start.
func New(board *topology.Board, engine *reactor.Engine, o Options) *Watcher {
	o = o.withDefaults()
	w := &Watcher{board: board, engine: engine}
	w.options.Store(&o)
	w.ctx, w.cancel = context.WithCancel(context.Background())
	v := board.View()
	nodes := make([]*node, len(v.Nodes))
	for i, n := range v.Nodes {
		nodes[i] = w.newNode(n.ID, n.Address)
	}
	w.nodes.Store(&nodes)
	w.mu.builder = newViewBuilder(len(v.Nodes), o.lagLimits(), flushHistory{markInterval: o.markInterval()})
	w.mu.builder.shares = o.readShares(v)
	w.mu.builder.initialTimeline = o.Newest
	w.nudger = nudger{w: w, wakeup: make(chan struct{}, 1)}
	return w
}

// Start begins to sample. It returns at once and must be called at most once.
func (w *Watcher) Start() {
	w.lifecycle.Lock()
	defer w.lifecycle.Unlock()
	w.lifecycle.started = true
	for _, n := range *w.nodes.Load() {
		n.start()
	}
	w.workers.Go(func() { w.nudger.run(w.ctx) }) // until Close, which waits for it
}

// Close ends all sampling and returns when every goroutine and connection is
// gone. The board keeps its last View. Waits that are still open are not woken.
// It must not be called on a loop.
func (w *Watcher) Close() {
	w.lifecycle.Lock()
	defer w.lifecycle.Unlock()
	w.cancel()
	for _, n := range *w.nodes.Load() {
		n.loop.Post(n.interrupt)
	}
	w.workers.Wait()
}

// Login returns what the watcher logs in with, for other questions of the proxy's own.
func (w *Watcher) Login() (user, password, database string) {
	return w.currentOptions().User, w.currentOptions().Password, w.currentOptions().Database
}

// Rule makes the proxies' decree decide who leads. Until it is called, the nodes
// themselves do: the only one that claims the highest timeline seen.
func (w *Watcher) Rule(r Ruling) {
	w.publish(func(b *viewBuilder, v *topology.View) { b.applyRuling(v, r) })
}

// publish lets change alter the View, wakes whom the new View satisfies and logs
// what is different.
func (w *Watcher) publish(change func(b *viewBuilder, v *topology.View)) {
	w.publishOn(nil, change, func([]*Wait) {})
}

// publishOn is publish on a loop, and has learn look at the waits that the View
// has ended, under the lock.
func (w *Watcher) publishOn(l *reactor.Loop, change func(b *viewBuilder, v *topology.View), onReady func(ready []*Wait)) {
	w.mu.Lock()
	before := w.board.View()
	after := w.board.Update(func(v *topology.View) { change(w.mu.builder, v) })
	ready := w.mu.waits.takeReady(after)
	onReady(ready)
	stalled := w.mu.waits.isNudgeDue(after, w.currentOptions())
	w.mu.Unlock()

	for _, wait := range ready {
		wait.notify(l)
	}
	if stalled || before.Leader != after.Leader { // before, there was none to nudge
		w.nudger.wake()
	}
	w.logChanges(before, after)
}

// logChanges tells of the difference between two views.
func (w *Watcher) logChanges(before, after *topology.View) {
	for i := range before.Nodes { // of those that come and go SetNodes tells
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
		if !is.Position.IsZero() { // of one that is down none is known
			what = append(what, "position", is.Position.String())
		}
		w.currentOptions().Log.Log(context.Background(), level, "node changed", what...)
	}
	if was, is := before.System, after.System; was != is {
		w.currentOptions().Log.Info("system found", "system", is, "was", was)
	}
	if after.History.Timeline > before.History.Timeline && w.currentOptions().Newer != nil {
		w.currentOptions().Newer()
	}
	switch was, is := before.Leader, after.Leader; {
	case was == is && before.Epoch == after.Epoch:
	case is != topology.NoLeader:
		w.currentOptions().Log.Info("leader found", "node", after.Nodes[is].Address, "timeline", after.History.Timeline,
			"position", after.Nodes[is].Position.String(), "epoch", after.Epoch)
	case was != topology.NoLeader:
		w.currentOptions().Log.Warn("no leader", "was", before.Nodes[was].Address, "why", after.Nodes[was].Detail, "epoch", after.Epoch)
	}
}

// NodeStat is what metrics and the console show of one node.
type NodeStat struct {
	topology.Node
	Samples, Failures uint64
}

// Stat is a snapshot for metrics. Counters grow from 0 at New.
type Stat struct {
	Nodes    []NodeStat
	Timeline uint32    // the highest seen; a leader on a lower one is refused
	Waiting  int       // waits open now
	Waits    uint64    // waits ever begun
	Wakeups  uint64    // waits that ended in a wake-up
	Nudges   uint64    // times the leader was made to flush
	Replicas []Replica // of the leader, not older than some seconds
	// NudgeFailures counts nudges that could not be carried out.
	NudgeFailures uint64
}

// Stat returns a snapshot.
func (w *Watcher) Stat() Stat {
	v, nodes := w.board.View(), *w.nodes.Load()
	s := Stat{
		Waits: w.waitsBegun.Load(), Wakeups: w.waitsWoken.Load(),
		Nudges: w.nudger.nudges.Load(), NudgeFailures: w.nudger.failures.Load(),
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
