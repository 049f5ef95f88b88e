// Package memory is what a session has written and seen, and the answer to the
// question that every read begins with: what must its server have applied?
//
// A session tells its Memory of four events: it has read on a node (Saw), a commit was
// acknowledged with its position (Committed) or without (Wrote), and a token came from
// elsewhere (Import). What follows is held against a View of the cluster:
//
//   - Token is the position that a server must have applied, once Settled.
//   - Settle folds into it what was seen or written where no position was told: any
//     position that the node has shown later covers that.
//   - Check tells, once, what a failover has lost of it.
//
// Nothing here asks a server, waits or looks at a clock. The promises Read your writes,
// Monotonic reads and Honest about loss are kept by those who do as they are told here.
package memory

import (
	"math"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// NoNode is the number of no node.
const NoNode = -1

// Memory is what one session has written and seen. New makes one.
type Memory struct {
	token   lsn.Position  // covers it all, but for last
	lost    lsn.Position  // what of it a failover has lost, which the session is to be told
	pending pendingAccess // what the token does not cover yet

	reported  lsn.Position // the token that the client was told last
	reportDue bool         // it is to be told the present one, which covers a write that it has not heard of
}

// pendingAccess is a read or a write on a node whose position at the time is not known:
// something at or before that position was seen.
type pendingAccess struct {
	node int // Nowhere if there was none
	at   topology.Instant

	timeline uint32 // that the node led; 0 for a follower
	written  bool   // the session has committed something there
}

var noAccess = pendingAccess{node: NoNode}

// New returns a Memory of nothing.
func New() Memory { return Memory{pending: noAccess} }

// Token returns the position that a server must have applied to show all that the
// session has written and seen. It is complete when Settled is true.
func (m *Memory) Token() lsn.Position { return m.token }

// Settled reports whether the token covers everything.
func (m *Memory) Settled() bool { return m.pending.node == NoNode }

// Node returns where the session has read or written last, if the token does not cover
// that: only there it may go on as it is. Else Nowhere.
func (m *Memory) Node() int { return m.pending.node }

// At returns when that was.
func (m *Memory) At() topology.Instant { return m.pending.at }

// Unplaced reports whether there is a write whose position was not learnt.
func (m *Memory) Unplaced() bool { return m.pending.written }

// Saw notes that the session has read on a node. timeline is the one that the node
// leads, 0 if it follows.
func (m *Memory) Saw(node int, timeline uint32, at topology.Instant) {
	if !m.pending.written {
		m.pending.timeline = timeline
	}
	m.pending.node, m.pending.at = node, at
}

// Wrote notes a commit on the leader of a timeline whose position is not known yet.
func (m *Memory) Wrote(node int, timeline uint32, at topology.Instant) {
	m.pending = pendingAccess{node: node, at: at, written: true, timeline: timeline}
}

// Committed notes a commit that at covers.
func (m *Memory) Committed(v *topology.View, at lsn.Position) {
	m.raiseToken(v, at)
	m.pending = noAccess
	m.reportDue = m.token != m.reported
}

// Import makes the memory cover what somebody else has written or seen.
func (m *Memory) Import(v *topology.View, at lsn.Position) { m.raiseToken(v, at) }

// Settleable returns a question to Views: can Settle do its work, or tell that it never
// can? It may be asked on any goroutine.
func (m *Memory) Settleable() func(*topology.View) bool {
	last := m.pending
	return func(v *topology.View) bool {
		_, ok := last.coveringPosition(v)
		return ok || last.isOnFormerLeader(v)
	}
}

// Settle makes the token cover everything; false: v does not tell how. Of a write that
// it covers now the client is to be told, if remind says so.
func (m *Memory) Settle(v *topology.View, reportWrite bool) bool {
	if m.Settled() {
		return true
	}
	at, ok := m.pending.coveringPosition(v)
	if ok {
		m.mergePending(v, at, reportWrite)
	}
	return ok
}

// mergePending makes the token cover the last glimpse, which at covers.
func (m *Memory) mergePending(v *topology.View, at lsn.Position, reportWrite bool) {
	m.raiseToken(v, at)
	m.reportDue = m.reportDue || m.pending.written && reportWrite && m.token != m.reported
	m.pending = noAccess
}

// raiseToken makes the token cover what at stands for, too. Positions can only be compared on
// one history. So of what a failover has taken out of v's counts what was kept, and Check
// tells of the rest.
func (m *Memory) raiseToken(v *topology.View, at lsn.Position) {
	for _, p := range [...]*lsn.Position{&m.token, &at} {
		if kept := v.Kept(*p); kept != *p {
			m.lost, *p = *p, kept
		}
	}
	m.token = lsn.Later(m.token, at)
}

// Fate is what has become of what a session has written and seen.
type Fate uint8

// The fates.
const (
	Kept    Fate = iota // all of it is in the leader's history
	Lost                // a failover has lost some
	Unknown             // it may have lost a write whose position was not learnt in time
)

// Check tells, once, when something that the session has written or seen is not in the
// history of v, and the position of it.
func (m *Memory) Check(v *topology.View, reportWrite bool) (Fate, lsn.Position) {
	fate := Kept
	if m.pending.mayBeLost(v) {
		at, known := m.pending.coveringPosition(v)
		if !known && m.pending.written {
			fate = Unknown
		}
		if known || fate == Unknown {
			m.mergePending(v, at, reportWrite)
		}
	}
	m.raiseToken(v, lsn.Position{})
	lost := m.lost
	if fate == Kept {
		if lost.IsZero() {
			return Kept, lost
		}
		fate = Lost
	}
	m.lost, m.reportDue = lsn.Position{}, true // the client has a token that stands for the lost
	return fate, lost
}

// Sound reports whether Check would have nothing to do or to tell, and no token is owed.
func (m *Memory) Sound(v *topology.View) bool {
	return !m.reportDue && m.lost.IsZero() && !m.pending.mayBeLost(v) && v.Kept(m.token) == m.token
}

// HasLost reports whether Check has something to tell.
func (m *Memory) HasLost() bool { return !m.lost.IsZero() }

// Owed reports whether the client is to be told the token.
func (m *Memory) Owed() bool { return m.reportDue }

// Owe says that it is.
func (m *Memory) Owe() { m.reportDue = true }

// Tell returns the token, which the client is told now.
func (m *Memory) Tell() lsn.Position {
	m.reportDue, m.reported = false, m.token
	return m.token
}

// coveringPosition returns a position that covers what was seen: that of the node, as sampled
// later. If that cannot be had, or the node may have gone back meanwhile, the leader's
// covers it too. Of a leader that is gone its samples tell. Where they do not, it is what
// was kept of its timeline: false, if the session has written there.
func (g *pendingAccess) coveringPosition(v *topology.View) (lsn.Position, bool) {
	if g.isOnFormerLeader(v) {
		if at, ok := v.Written(g.timeline, g.at); ok {
			return at, true
		}
		return v.Kept(lsn.Position{Timeline: g.timeline, LSN: math.MaxUint64}), !g.written
	}
	n := &v.Nodes[g.node]
	if n.Sampled >= g.at && n.Watched <= g.at && n.Role != topology.RoleUnknown {
		at := n.Position
		if n.Role == topology.RoleLeader && !g.written && n.Commits != 0 { // a read does not see open transactions, whose WAL may stay unflushed
			at.LSN = n.Commits
		}
		return at, n.Position.Timeline <= v.History.Timeline // or who leads that is not known yet
	}
	return LeaderAt(v, g.at)
}

// isOnFormerLeader reports whether the node led, and there is a leader on another timeline now.
func (g *pendingAccess) isOnFormerLeader(v *topology.View) bool {
	return g.timeline != 0 && g.timeline != v.History.Timeline && v.Leader != topology.NoLeader
}

// mayBeLost reports whether the present leader may not have what was seen.
func (g *pendingAccess) mayBeLost(v *topology.View) bool {
	return g.node != NoNode && (g.isOnFormerLeader(v) || v.Nodes[g.node].State == topology.Diverged)
}

// LeaderAt returns the leader's position if there is a leader and it was sampled after an
// instant: it covers all that was committed by then.
func LeaderAt(v *topology.View, since topology.Instant) (lsn.Position, bool) {
	if v.Leader == topology.NoLeader {
		return lsn.Position{}, false
	}
	n := &v.Nodes[v.Leader]
	return n.Position, n.Sampled >= since
}
