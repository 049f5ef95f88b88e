package memory

import (
	"math"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// NoNode is the node number that stands for no node.
const NoNode = -1

// Memory tracks what one session has written and read. Create one with New. It is not safe for
// concurrent use.
type Memory struct {
	// the session token: a WAL position that includes all of the session's reads and writes, except
	// a last one whose position is not known yet
	token   lsn.Position
	lost    lsn.Position  // a position that a failover lost and that the client must be told about
	pending pendingAccess // the last read or write, if its WAL position is not known yet

	reported  lsn.Position // the token that was last reported to the client
	reportDue bool         // the client must be sent the current token
}

// pendingAccess is a read or write on a node whose position at that time is not known yet.
type pendingAccess struct {
	node int // NoNode if nothing is pending
	at   topology.Instant

	timeline uint32 // the node's timeline if it was the leader; 0 for a follower
	written  bool   // the session committed a write on the node
}

var noAccess = pendingAccess{node: NoNode}

// New returns the Memory of a session that has not read or written anything.
func New() Memory { return Memory{pending: noAccess} }

// Token returns the WAL position that a server must have replayed to show everything that the
// session has written and read. It excludes a last read or write whose position is not known yet.
func (m *Memory) Token() lsn.Position { return m.token }

// IsResolved reports whether the WAL positions of all of the session's reads and writes are known,
// and so are included in the session token.
func (m *Memory) IsResolved() bool { return m.pending.node == NoNode }

// PendingNode returns the node of the last read or write if its WAL position is not known yet, and
// otherwise NoNode. Until the position is known, the session may continue only on this node.
func (m *Memory) PendingNode() int { return m.pending.node }

// PendingAt returns the time of the session's last read or write whose WAL position is not known
// yet.
func (m *Memory) PendingAt() topology.Instant { return m.pending.at }

// HasPendingWrite reports whether the session has committed a write whose LSN is not known yet.
func (m *Memory) HasPendingWrite() bool { return m.pending.written }

// RecordRead records a read on a node, whose WAL position is determined later. The timeline
// argument is the node's timeline if it is the leader, and 0 if it is a follower.
func (m *Memory) RecordRead(node int, timeline uint32, at topology.Instant) {
	if !m.pending.written {
		m.pending.timeline = timeline
	}
	m.pending.node, m.pending.at = node, at
}

// RecordPendingWrite records a commit whose LSN is not known yet, on the leader of the given timeline.
func (m *Memory) RecordPendingWrite(node int, timeline uint32, at topology.Instant) {
	m.pending = pendingAccess{node: node, at: at, written: true, timeline: timeline}
}

// RecordCommit records a commit that the given position covers. It also forgets any earlier read or
// write whose position was not known yet.
func (m *Memory) RecordCommit(v *topology.View, at lsn.Position) {
	m.raiseToken(v, at)
	m.pending = noAccess
	m.reportDue = m.token != m.reported
}

// ImportToken raises the session token to a WAL position that came from outside the session, such
// as a token that the client supplied.
func (m *Memory) ImportToken(v *topology.View, at lsn.Position) { m.raiseToken(v, at) }

// PendingResolvedPredicate returns a function that reports whether a snapshot of the cluster's state gives
// the WAL position of the session's last read or write, or shows that this position can never be
// found. The returned function may be called from any goroutine.
func (m *Memory) PendingResolvedPredicate() func(*topology.View) bool {
	last := m.pending
	return func(v *topology.View) bool {
		_, ok := last.coveringPosition(v)
		return ok || last.isOnFormerLeader(v)
	}
}

// ResolvePending looks up the WAL position of the session's last read or write in v, and raises the
// session token to it. It returns false if v does not have that position yet. If the last access
// was a write and reportWrite is true, the new token is scheduled to be sent to the client.
func (m *Memory) ResolvePending(v *topology.View, reportWrite bool) bool {
	if m.IsResolved() {
		return true
	}
	at, ok := m.pending.coveringPosition(v)
	if ok {
		m.raiseTokenOverPendingAccess(v, at, reportWrite)
	}
	return ok
}

// raiseTokenOverPendingAccess raises the session token to the given WAL position, which must include the session's
// last read or write. That read or write is then no longer pending.
func (m *Memory) raiseTokenOverPendingAccess(v *topology.View, at lsn.Position, reportWrite bool) {
	m.raiseToken(v, at)
	m.reportDue = m.reportDue || m.pending.written && reportWrite && m.token != m.reported
	m.pending = noAccess
}

// raiseToken raises the session token to the given WAL position. If a failover has removed that
// position from the leader's timeline history, the token is raised only to the last position that
// survived, and the lost position is saved for reporting to the client.
func (m *Memory) raiseToken(v *topology.View, at lsn.Position) {
	for _, p := range [...]*lsn.Position{&m.token, &at} {
		if kept := v.Kept(*p); kept != *p {
			m.lost, *p = *p, kept
		}
	}
	m.token = lsn.Later(m.token, at)
}

// LossStatus says whether a failover has lost anything that a session wrote or read.
type LossStatus uint8

// The possible results of checking whether a failover has lost a session's data.
const (
	NotLost   LossStatus = iota // the current leader has everything that the session wrote or read
	Lost                        // a failover has lost some of the data
	MaybeLost                   // a failover may have lost a write whose LSN was not determined in time
)

// CheckFailoverLoss reports whether something that the session wrote or read is missing from v's timeline
// history, and returns the lost position. Each loss is reported only once.
func (m *Memory) CheckFailoverLoss(v *topology.View, reportWrite bool) (LossStatus, lsn.Position) {
	fate := NotLost
	if m.pending.mayBeLost(v) {
		at, known := m.pending.coveringPosition(v)
		if !known && m.pending.written {
			fate = MaybeLost
		}
		if known || fate == MaybeLost {
			m.raiseTokenOverPendingAccess(v, at, reportWrite)
		}
	}
	m.raiseToken(v, lsn.Position{})
	lost := m.lost
	if fate == NotLost {
		if lost.IsZero() {
			return NotLost, lost
		}
		fate = Lost
	}
	m.lost, m.reportDue = lsn.Position{}, true // the client's session token points into lost WAL, so the client needs a new token
	return fate, lost
}

// HasNothingToReport reports whether the client needs no message: a failover cannot have lost any
// of the session's data, and no new session token is waiting to be sent.
func (m *Memory) HasNothingToReport(v *topology.View) bool {
	return !m.reportDue && m.lost.IsZero() && !m.pending.mayBeLost(v) && v.Kept(m.token) == m.token
}

// HasUnreportedLoss reports whether a failover has lost data that the session wrote or read, and
// the client has not been told yet.
func (m *Memory) HasUnreportedLoss() bool { return !m.lost.IsZero() }

// IsTokenReportDue reports whether the client must be sent the token.
func (m *Memory) IsTokenReportDue() bool { return m.reportDue }

// ScheduleTokenReport records that the client must be sent the token.
func (m *Memory) ScheduleTokenReport() { m.reportDue = true }

// TakeTokenReport returns the token, and records that it has been sent to the client.
func (m *Memory) TakeTokenReport() lsn.Position {
	m.reportDue, m.reported = false, m.token
	return m.token
}

// coveringPosition returns a WAL position that includes this read or write, or false if v has none.
// Normally this is the position from a later health check of the same node. If there was no such
// check, or the node may have restarted since, a later check of the leader is used. For an access
// on a former leader, that leader's recorded positions are used. Failing that, a read gets that
// leader's last known position or the last surviving one, whichever is later, and a write gets false.
func (g *pendingAccess) coveringPosition(v *topology.View) (lsn.Position, bool) {
	if g.isOnFormerLeader(v) {
		if at, ok := v.Written(g.timeline, g.at); ok {
			return at, true
		}
		// The read came after the last health check, so it saw at least what that check saw.
		if at := lastPositionOfFormerLeader(v, g.timeline); !g.written && v.Kept(at) != at {
			return at, true
		}
		return v.Kept(lsn.Position{Timeline: g.timeline, LSN: math.MaxUint64}), !g.written
	}
	n := &v.Nodes[g.node]
	if n.Sampled >= g.at && n.Watched <= g.at && n.Role != topology.RoleUnknown {
		at := n.Position
		// a read needs only the commits, not the WAL of open transactions, which may stay unflushed
		if n.Role == topology.RoleLeader && !g.written && n.Commits != 0 {
			at.LSN = n.Commits
		}
		// the result is false if the node is on a newer timeline whose leader is not known yet
		return at, n.Position.Timeline <= v.History.Timeline
	}
	return LeaderPositionSince(v, g.at)
}

// isOnFormerLeader reports whether the access was on the leader, and there is now a leader on
// another timeline.
func (g *pendingAccess) isOnFormerLeader(v *topology.View) bool {
	return g.timeline != 0 && g.timeline != v.History.Timeline && v.Leader != topology.NoLeader
}

// mayBeLost reports whether the current leader may lack the data that the access saw.
func (g *pendingAccess) mayBeLost(v *topology.View) bool {
	return g.node != NoNode && (g.isOnFormerLeader(v) || v.Nodes[g.node].State == topology.Diverged)
}

// LeaderPositionSince returns the leader's position, and whether there is a leader that was sampled
// at or after the given instant. Such a position covers everything that was committed up to that
// instant.
func LeaderPositionSince(v *topology.View, since topology.Instant) (lsn.Position, bool) {
	if v.Leader == topology.NoLeader {
		return lsn.Position{}, false
	}
	n := &v.Nodes[v.Leader]
	return n.Position, n.Sampled >= since
}

// lastPositionOfFormerLeader returns the position from the last health check of the timeline's
// leader, or zero if there is none.
func lastPositionOfFormerLeader(v *topology.View, timeline uint32) lsn.Position {
	for _, r := range v.Reigns {
		if r.Timeline == timeline && len(r.Marks) > 0 {
			return lsn.Position{Timeline: timeline, LSN: r.Marks[len(r.Marks)-1].LSN}
		}
	}
	return lsn.Position{}
}
