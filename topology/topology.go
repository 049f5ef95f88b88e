// Package topology defines the View, the proxy's immutable snapshot of the cluster: the nodes with
// their roles, states and positions, the leader, and the timeline history.
//
// A Board publishes the current View through an atomic pointer. Readers take no lock and never see
// a partial update, because writers modify a copy. Package lagwatch writes the View, and all other
// packages only read it.
package topology

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clock"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// Instant is a point on the process's monotonic clock, in nanoseconds. It is never wall-clock time,
// because the consistency rules depend on the order of instants: a sample proves something only
// about reads that ended before it began.
type Instant int64

// Now reads the monotonic clock.
func Now() Instant { return Instant(time.Since(clock.Origin)) }

// Since returns the time from the given earlier instant to i.
func (i Instant) Since(earlier Instant) time.Duration { return time.Duration(i - earlier) }

// NextTick returns the first multiple of period after i. Periodic jobs that are scheduled with
// NextTick wake up together. This matters because wake-ups cost an idle process more than the jobs
// do.
func (i Instant) NextTick(period time.Duration) Instant {
	return i - i%Instant(period) + Instant(period)
}

// UntilTick returns the time from now until the monotonic clock reaches the next multiple of
// period.
func UntilTick(period time.Duration) time.Duration {
	now := Now()
	return now.NextTick(period).Since(now)
}

// Role is the role, leader or follower, that a node reported in its last sample.
type Role uint8

// The roles of a node. A node with RoleUnknown receives neither reads nor writes.
const (
	RoleUnknown Role = iota
	RoleLeader
	RoleFollower
)

func (r Role) String() string {
	switch r {
	case RoleLeader:
		return "leader"
	case RoleFollower:
		return "follower"
	default:
		return "unknown"
	}
}

// State says whether a node may serve, and if not, why not.
type State uint8

// The states of a node. Only a Usable node serves queries.
const (
	Unknown State = iota // not sampled yet
	Down                 // not reachable, or the last sample failed
	Foreign              // has another system identifier, or an unsupported build
	// claims to be the leader, but is contradicted by a newer timeline, another such node, or the
	// proxies' leader record
	Superseded
	Diverged // the node's timeline or LSN is not on the leader's timeline history
	Lagging  // exceeds a lag limit, has paused replay, or has only just caught up
	Usable
	Rejecting // responds, but rejects new connections because it is starting or shutting down
	Duplicate // refers to the same server as another node, which is used instead
	Removed   // no longer configured
	Ambiguous // its address leads to several servers
)

func (s State) String() string {
	return [...]string{"unknown", "down", "foreign", "superseded", "diverged", "lagging", "usable", "rejecting", "duplicate", "removed", "ambiguous"}[s]
}

// Node is one configured server as of its last sample. ID is its index in View.Nodes. The ID stays
// the same after the node is removed, until all its resources are released and the ID is reused.
type Node struct {
	ID      int
	Address string // host:port, as configured
	Role    Role
	State   State
	Detail  string // human-readable reason for State; for a Usable node, a warning or ""

	// Run is the server's start time, in microseconds on its own clock. It identifies a running
	// server regardless of its address, and distinguishes it from a server started from a copy of
	// its files. For a node that is down, Run is the last value seen. It is 0 if unknown.
	Run int64
	// Port is the server's port setting. Run and Port form the identity that every connection to
	// the node must report.
	Port int

	// Position is the timeline and LSN at the last health check: the replay LSN of a follower, or
	// the insert LSN of a leader, adjusted by lsn.Normalize.
	Position lsn.Position
	// Sampled is the instant just before the last sample was requested. Position covers all WAL
	// that the node had applied by then.
	Sampled Instant
	// Watched is when the watcher's current connection to the node was opened. While that
	// connection lives the server has not restarted, so its position has not moved backward.
	Watched Instant
	// Regressed is set on a leader that has restarted with less WAL, and that a failover must replace.
	Regressed bool
	// WasAhead is set on a follower that had more of the leader's timeline than the leader, until it is rebuilt.
	WasAhead bool
	// HadEveryCommit is set on a primary that has replaced a running leader, because it had all of that one's commits.
	HadEveryCommit bool

	// Silent is set for a Down node that neither responds nor refuses connections, and is the
	// instant at which this began. Existing connections to such a node may hang indefinitely. It is
	// 0 otherwise.
	Silent Instant
	// Unreachable is set for a Down node that refuses connections or does not respond even to a
	// ping, and is the instant at which this was noticed. It is 0 for a server that is only slow.
	Unreachable Instant

	// Received is the end of the node's WAL on disk: a leader's flush LSN, or a follower's receive
	// LSN (never less than its replay LSN).
	Received lsn.LSN

	// Commits is set only for a leader. It is an LSN that covers every commit that was visible on
	// the leader or any follower when the last health check began. Unlike the insert LSN, it may
	// exclude later WAL of open transactions.
	Commits lsn.LSN

	// LagBytes and Lag are how far a Usable or Lagging follower was behind the leader's flush LSN
	// at the leader's last sample. The follower has replayed all WAL that was flushed at least Lag
	// before that sample. LagUnknown and LagBytesUnknown exceed every limit.
	//
	// While the leader cannot be sampled, Lag includes the time for which it may have been writing,
	// and LagBytes is a lower bound.
	LagBytes uint64
	Lag      time.Duration
	// LagAssumed is true for a follower that is Lagging while the leader cannot be sampled, although
	// the known part of its lag is within the limits.
	LagAssumed bool
	// ReplayDelay estimates how long a follower takes to replay a position after a read first needs
	// it. It only guides the decision whether to wait, and guarantees nothing. It is 0 until
	// measured.
	ReplayDelay time.Duration
	// Fresh is a time by which the follower is up to date: it has replayed all WAL that the leader
	// had flushed by then. It is set only in the states Usable and Lagging, and is 0 if unknown.
	Fresh Instant

	// Shown is a time, set only for a follower. Every commit that was visible on the follower by
	// that time is also visible on the leader. LSNs cannot establish this; see
	// lagwatch/visibility.go.
	Shown Instant

	// Waits reports whether the server supports WAIT FOR LSN.
	Waits bool

	// Patient reports whether a follower rarely or never cancels reads for recovery conflicts: it
	// has hot_standby_feedback on, or an unlimited max_standby_streaming_delay.
	Patient bool

	// Share is the node's relative share of load-balanced reads: its weight, reduced during slow
	// start. A node with share 0 is used only if no other node can serve the read.
	Share uint

	// Drained is why a follower receives no new reads, whatever its State, or 0 if it is in read
	// rotation. A drained follower is still sampled and can still be promoted.
	Drained DrainCause
}

// Values of Node.Lag and Node.LagBytes for a follower whose lag is unknown.
const (
	LagUnknown      = time.Duration(math.MaxInt64)
	LagBytesUnknown = uint64(math.MaxUint64)
)

// MaxNodes is the maximum number of nodes in a View, including removed ones. A session records the
// nodes that it has tried in a 64-bit mask.
const MaxNodes = 64

// NoLeader is the value of View.Leader while no node may accept writes.
const NoLeader = -1

// View is a snapshot of the cluster. It is immutable once published, so any goroutine may read it.
type View struct {
	System  uint64 // system identifier; 0 until determined
	Segment uint64 // wal_segment_size in bytes
	History lsn.History
	// Reuses counts the leaders that took a timeline number which was in use. ReusedAt is when the latest
	// did, and HighestReused is the highest such number. See reuse.go.
	Reuses, HighestReused uint32
	ReusedAt              Instant
	Leader                int // ID of the node that accepts writes, or NoLeader
	// LeaderSuspended is set for a moment before a running leader is replaced without a leader record. No response of that
	// server may be accepted meanwhile, so that its last health check covers every acknowledged commit. Unlike a new Epoch,
	// it closes no idle transaction, whose end would count as a commit.
	LeaderSuspended bool
	// Epoch is the epoch of the proxies' agreed leader record. Without such a record, it is
	// incremented at each change of leader.
	Epoch  uint64
	Nodes  []Node
	Over   Snapshot // the leader's transaction snapshot at its last sample
	Reigns []Reign  // LSN histories of former leaders, oldest first
	// Repromoted is set if the leader, or else the last one, is also the node of the last entry in Reigns.
	Repromoted bool
	// Copies holds the start times of servers that were found at the leader's address while the leader of
	// timeline number CopiesOf was running.
	Copies   []int64
	CopiesOf uint32

	// AloneUntil is the time until which this proxy may assume that no other proxy is running, or 0
	// if it may not (see Lease). Until then, the leader's commit LSN in this View (Node.Commits)
	// covers every commit that another proxy has acknowledged.
	AloneUntil Instant
	// AnnouncedUntil is the instant until which this proxy may assume that all other proxies have
	// noticed it (see View.Announced).
	AnnouncedUntil Instant
	// Proxies is the number of other proxies' monitor connections at the last count on the leader.
	// A proxy has one connection for each address under which it knows the leader; older versions
	// may have more.
	Proxies int
}

// Reign is the LSN history of a former leader on one timeline. Only the most recent entries are
// kept.
type Reign struct {
	Node     int
	Timeline uint32
	Marks    []Mark // oldest first
}

// Mark pairs an instant with an LSN: every transaction that had committed by the instant lies
// before the LSN.
type Mark struct {
	At  Instant
	LSN lsn.LSN
}

// Servers returns the number of distinct servers, which excludes Duplicate and Removed nodes.
func (v *View) Servers() (count int) {
	for i := range v.Nodes {
		if s := v.Nodes[i].State; s != Duplicate && s != Removed {
			count++
		}
	}
	return count
}

// Written returns a position that covers every commit made up to the given instant on a former
// leader's timeline. It returns false if that leader was not sampled at or after the instant.
func (v *View) Written(timeline uint32, at Instant) (lsn.Position, bool) {
	for i := range v.Reigns {
		if r := &v.Reigns[i]; r.Timeline == timeline {
			for _, m := range r.Marks {
				if m.At >= at {
					return lsn.Position{Timeline: timeline, LSN: m.LSN}, true
				}
			}
		}
	}
	return lsn.Position{}, false
}

// Kept returns how much of the WAL up to position p has survived failovers. The result is p itself,
// unless the current timeline history branched off p's timeline before p; then it is the position
// of that branch.
func (v *View) Kept(p lsn.Position) lsn.Position {
	h := &v.History
	if p.IsZero() || p.Timeline >= h.Timeline || h.Contains(p) {
		return p
	}
	for _, a := range slices.Backward(h.Ancestors) {
		if a.Timeline <= p.Timeline {
			return lsn.Position{Timeline: a.Timeline, LSN: min(a.End, p.LSN)}
		}
	}
	kept := lsn.Position{Timeline: h.Timeline, LSN: p.LSN} // the switch point is unknown
	if v.Leader != NoLeader {
		kept.LSN = min(kept.LSN, v.Nodes[v.Leader].Position.LSN)
	}
	return kept
}

// TimelineOf returns the timeline on which a node accepts writes, or most recently accepted them.
// While there is no leader, the last leader is not yet in the list of former leaders (View.Reigns),
// so an older entry there for the same node must not be used, even if it is the last.
func (v *View) TimelineOf(node int) uint32 {
	last := len(v.Reigns) - 1
	if v.isLeader(node) || v.Leader == NoLeader && (last < 0 || v.Reigns[last].Node != node || v.Repromoted) {
		return v.History.Timeline
	}
	for i := last; i >= 0; i-- {
		if v.Reigns[i].Node == node {
			return v.Reigns[i].Timeline
		}
	}
	return v.History.Timeline
}

// isLeader reports whether node is the leader, or refers to the same server as the leader.
func (v *View) isLeader(node int) bool {
	return node == v.Leader || v.Leader != NoLeader && v.Nodes[node].IsSameServer(&v.Nodes[v.Leader])
}

// IsSameServer reports whether both nodes were last seen to refer to one running server.
func (n *Node) IsSameServer(o *Node) bool { return n.Run != 0 && n.Run == o.Run && n.Port == o.Port }

// Rejects reports whether the node with this address is in state Rejecting. Such a server may be
// waiting for its connections to close in order to shut down.
func (v *View) Rejects(address string) bool {
	for i := range v.Nodes {
		if v.Nodes[i].Address == address {
			return v.Nodes[i].State == Rejecting
		}
	}
	return false
}

// ServerAt returns the start time of the server that is being sampled at an address, or 0 if none
// is. It also reports whether the address leads to several servers.
func (v *View) ServerAt(address string) (run int64, ambiguous bool) {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Address == address && n.State != Down && n.State != Rejecting {
			return n.Run, n.State == Ambiguous
		}
	}
	return 0, false
}

// MayBeLeaderCopy reports whether a primary that answers at an address, with the given start time and timeline
// number, has run beside the leader of that timeline, or may be doing so.
func (v *View) MayBeLeaderCopy(address string, run int64, timeline uint32) bool {
	if timeline == v.CopiesOf && slices.Contains(v.Copies, run) {
		return true
	}
	if v.Leader == NoLeader {
		return false
	}
	leader := &v.Nodes[v.Leader]
	return leader.Address == address && leader.State == Usable && leader.Run != run && v.TimelineNumber(leader.Position.Timeline) == timeline
}

// Token returns the session token for position p in this cluster.
func (v *View) Token(p lsn.Position) lsn.Token {
	return lsn.Token{System: v.System, Position: p}
}

// Proves reports whether the last health check of node n proves that the server at the other end of
// an open connection has applied the given WAL position. The argument opened is when that
// connection was opened.
//
// A follower's position can move backward when it restarts after a crash, and a restart ends every
// connection. So if a health check began after the connection was opened, there was no restart
// between the two, and positions only grow between restarts. An earlier health check may describe
// the server before a restart.
func (v *View) Proves(n *Node, opened Instant, need lsn.Position) bool {
	if need.IsZero() {
		return true
	}
	return n.Sampled >= opened && v.History.Covers(n.Position, need)
}

// Board publishes the current View. It is safe for concurrent use.
type Board struct {
	view atomic.Pointer[View]
	mu   sync.Mutex // serializes Update calls
}

// NewBoard returns a Board whose View has one unsampled node for each address, and no leader.
func NewBoard(addresses []string) *Board {
	v := &View{Leader: NoLeader, Nodes: make([]Node, len(addresses))}
	for i, a := range addresses {
		v.Nodes[i] = Node{ID: i, Address: a, Detail: "waiting for the first health check", Share: 1}
	}
	b := &Board{}
	b.view.Store(v)
	return b
}

// View returns the current View, which the caller must not modify.
func (b *Board) View() *View { return b.view.Load() }

// Update calls the change function with a copy of the current View, then publishes and returns the
// copy. The function may modify the elements of Nodes, and must not block.
func (b *Board) Update(change func(*View)) *View {
	b.mu.Lock()
	defer b.mu.Unlock()
	old := b.view.Load()
	next := *old
	next.Nodes = append([]Node(nil), old.Nodes...)
	change(&next)
	b.view.Store(&next)
	return &next
}
