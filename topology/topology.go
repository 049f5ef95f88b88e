// Package topology holds the proxy's picture of the cluster.
//
// A View is one immutable picture. The Board publishes it through one atomic
// pointer: readers never lock and never see a picture half changed, writers
// copy. lagwatch writes, everybody else reads.
package topology

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Instant is a point on the process's monotonic clock, in nanoseconds. Order of
// instants is what the consistency rules stand on (a sample proves something
// only about reads that ended before it began), so they are never wall time.
type Instant int64

var processStart = time.Now()

// Now reads the monotonic clock.
func Now() Instant { return Instant(time.Since(processStart)) }

// Since returns the time from earlier to i.
func (i Instant) Since(earlier Instant) time.Duration { return time.Duration(i - earlier) }

// NextTick returns the first multiple of period after i. Periodic work that is scheduled by it shares its
// wake-ups, which cost an idle process more than the work does.
func (i Instant) NextTick(period time.Duration) Instant {
	return i - i%Instant(period) + Instant(period)
}

// UntilTick returns the time from now to the NextTick.
func UntilTick(period time.Duration) time.Duration {
	now := Now()
	return now.NextTick(period).Since(now)
}

// Role is what a node said of itself at its last sample.
type Role uint8

// The roles. Unknown is treated as neither: no write and no read goes there.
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

// The states of a node. Only Usable serves.
const (
	Unknown    State = iota // not sampled yet
	Down                    // not reachable, or the last sample failed
	Foreign                 // another system identifier, or an unsupported build
	Superseded              // says it is the leader, but a newer timeline or a second claimant exists
	Diverged                // its timeline or position is not on the leader's history
	Lagging                 // beyond the limits of lag, with its replay paused, or only just back from that
	Usable
	Rejecting // answers, but takes no new connections: it starts, or is shutting down
	Duplicate // the same server as another node, which serves
	Removed   // none of the nodes any more
	Ambiguous // its address leads to several servers
)

func (s State) String() string {
	return [...]string{"unknown", "down", "foreign", "superseded", "diverged", "lagging", "usable", "rejecting", "duplicate", "removed", "ambiguous"}[s]
}

// Node is one server as last sampled. ID is its index in View.Nodes and stays
// the same as long as anything is left of it, also when it was removed.
type Node struct {
	ID      int
	Address string // host:port, as configured
	Role    Role
	State   State
	Detail  string // why it is in that state, for people; of one that is Usable, what is wrong all the same

	// Run is when the server was started, in microseconds of its own clock. It tells servers
	// apart, whatever they are called, and one from what a copy of its disk makes. Of one that is
	// down it is what was seen last. 0: not known.
	Run int64
	// Port is the server's own setting. With Run it is the identity that every connection to the node must report.
	Port int

	// Position is what the node had at the sample: the replayed position of a
	// follower, the normalised insert position of a leader.
	Position lsn.Position
	// Sampled is the instant just before the sample was asked for: Position
	// covers everything the node had applied by then.
	Sampled Instant
	// Watched is the instant the watcher's present connection to the node was
	// opened. While that connection lives the server has not restarted, so its
	// position has not gone back.
	Watched Instant

	// Silent is the instant since when nothing comes from a node that is Down: it
	// neither answers nor refuses, so that its connections may stay open for ever. 0: it
	// does one or the other.
	Silent Instant

	// Received is the end of the log the node holds on disk: what a follower has
	// received, never less than it has replayed; what a leader has flushed.
	Received lsn.LSN

	// Commits covers, of a leader, every commit that it or any follower had shown when it was
	// Sampled. It is short of Position by what open transactions have written since.
	Commits lsn.LSN

	// LagBytes and Lag say how far a follower, Usable or Lagging, was behind what
	// the leader had flushed when it was last sampled: everything flushed by Lag
	// before that sample has been replayed. LagUnknown and LagBytesUnknown count as
	// too much.
	LagBytes uint64
	Lag      time.Duration
	// ReplayDelay estimates how long a follower takes to replay a position after a read has first asked for it.
	// It is for choosing whether to wait, and proves nothing. 0: not measured yet.
	ReplayDelay time.Duration
	// Fresh is an instant: all that the leader had flushed by then a follower,
	// Usable or Lagging, has applied. 0 if none can be told.
	Fresh Instant

	// Shown is an instant: all that a follower had shown to anybody by then the
	// leader shows, too. Positions do not tell it: see lagwatch.
	Shown Instant

	// Waits says that the server can be told to wait for a position (WAIT FOR LSN).
	Waits bool

	// Patient says that a follower cancels no read for its replay's sake, or hardly any.
	Patient bool

	// Share is the node's part of the reads that any follower may serve: its
	// weight, less while it has only just become usable. Only the proportion
	// counts; 0 is none unless nobody else will do.
	Share uint
}

// The lag of a follower of which it cannot be told.
const (
	LagUnknown      = time.Duration(math.MaxInt64)
	LagBytesUnknown = uint64(math.MaxUint64)
)

// MaxNodes is the most that a View holds, those that were removed among them: which of them a session
// has tried is noted in 64 bits.
const MaxNodes = 64

// NoLeader is View.Leader while no node may take writes.
const NoLeader = -1

// View is one picture of the cluster. It is never changed once published.
type View struct {
	System  uint64 // system identifier; 0 until a node was sampled
	Segment uint64 // wal_segment_size in bytes
	History lsn.History
	Leader  int // ID of the node that takes writes, or NoLeader
	// Epoch is that of the decree which says so. Where the servers themselves do, it
	// counts the leaders seen.
	Epoch  uint64
	Nodes  []Node
	Over   Snapshot // of the leader, as last sampled
	Reigns []Reign  // that are over, the latest last

	// AloneUntil is the end of this proxy's lease (see Lease). Before that instant, the leader's Commits in
	// this View cover every commit that another proxy has acknowledged. 0: there is no lease.
	AloneUntil Instant
	// AnnouncedUntil is the instant before which Announced is true.
	AnnouncedUntil Instant
	// Proxies is the number of other proxies' monitor connections that were last counted on the leader. A proxy
	// has one for each name by which it knows the leader, and one of an older version may have more.
	Proxies int
}

// Reign is the time that a node led on one timeline, as far as it is remembered.
type Reign struct {
	Node     int
	Timeline uint32
	Marks    []Mark // oldest first
}

// Mark says that all that was committed by At lies before LSN.
type Mark struct {
	At  Instant
	LSN lsn.LSN
}

// Servers is how many servers there are, each counted once, whatever names it has.
func (v *View) Servers() (count int) {
	for i := range v.Nodes {
		if s := v.Nodes[i].State; s != Duplicate && s != Removed {
			count++
		}
	}
	return count
}

// Written returns a position that covers all that was committed by at on a
// timeline whose leader is gone. false: it was not sampled since.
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

// Kept returns a position that covers what the present history has of all that p stands
// for: p itself, or where that history left the one of p, if p lies beyond.
func (v *View) Kept(p lsn.Position) lsn.Position {
	h := &v.History
	if p.IsZero() || p.Timeline >= h.Timeline || h.Contains(p) {
		return p
	}
	for i := len(h.Ancestors) - 1; i >= 0; i-- {
		if a := h.Ancestors[i]; a.Timeline <= p.Timeline {
			return lsn.Position{Timeline: a.Timeline, LSN: min(a.End, p.LSN)}
		}
	}
	kept := lsn.Position{Timeline: h.Timeline, LSN: p.LSN} // where that was is not known
	if v.Leader != NoLeader {
		kept.LSN = min(kept.LSN, v.Nodes[v.Leader].Position.LSN)
	}
	return kept
}

// TimelineOf returns the timeline on which a node that takes writes, or has taken
// some a moment ago, did so. While nobody leads, the latest reign is not among those
// that are over yet: the node that led may have led an earlier one, too.
func (v *View) TimelineOf(node int) uint32 {
	last := len(v.Reigns) - 1
	if v.isLeader(node) || v.Leader == NoLeader && (last < 0 || v.Reigns[last].Node != node) {
		return v.History.Timeline
	}
	for i := last; i >= 0; i-- {
		if v.Reigns[i].Node == node {
			return v.Reigns[i].Timeline
		}
	}
	return v.History.Timeline
}

// isLeader reports whether a node is the leader, by this name or another.
func (v *View) isLeader(node int) bool {
	return node == v.Leader || v.Leader != NoLeader && v.Nodes[node].Run != 0 && v.Nodes[node].Run == v.Nodes[v.Leader].Run
}

// Rejects reports whether the node of an address takes no new connections, and may be
// waiting for those that it has to end.
func (v *View) Rejects(address string) bool {
	for i := range v.Nodes {
		if v.Nodes[i].Address == address {
			return v.Nodes[i].State == Rejecting
		}
	}
	return false
}

// ServerAt returns the Run of the server that is being sampled at an address, or 0 if none is, and
// whether the address leads to several servers.
func (v *View) ServerAt(address string) (run int64, ambiguous bool) {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Address == address && n.State != Down && n.State != Rejecting {
			return n.Run, n.State == Ambiguous
		}
	}
	return 0, false
}

// Token makes a token of position p in this system.
func (v *View) Token(p lsn.Position) lsn.Token {
	return lsn.Token{System: v.System, Position: p}
}

// Proves reports whether what is known of node n proves that a connection to
// it opened at opened and still alive has applied need.
//
// A follower's position goes backwards when it restarts after a crash, and a
// restart ends every connection. So a sample begun after the connection was
// opened and the connection itself belong to the same run of the server, in
// which positions only grow; a sample begun before may be of an earlier run.
func (v *View) Proves(n *Node, opened Instant, need lsn.Position) bool {
	if need.IsZero() {
		return true
	}
	return n.Sampled >= opened && v.History.Covers(n.Position, need)
}

// Board publishes the present View.
type Board struct {
	view atomic.Pointer[View]
	mu   sync.Mutex // held by writers, so that none overwrites another's change
}

// NewBoard starts with a picture of nodes of which nothing is known yet.
func NewBoard(addresses []string) *Board {
	v := &View{Leader: NoLeader, Nodes: make([]Node, len(addresses))}
	for i, a := range addresses {
		v.Nodes[i] = Node{ID: i, Address: a, Detail: "not sampled yet", Share: 1}
	}
	b := &Board{}
	b.view.Store(v)
	return b
}

// View returns the present picture; the caller must not change it.
func (b *Board) View() *View { return b.view.Load() }

// Update publishes a changed copy of the present picture and returns it. change
// gets a copy whose Nodes it may write; it must not block.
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
