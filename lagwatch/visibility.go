package lagwatch

import (
	"math"
	"slices"
	"strconv"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A commit can be visible on a follower before it is visible on the leader. The leader's backends
// see a transaction only after it has left the list of running transactions
// (ProcArrayEndTransaction). By then its commit record has been flushed and sent, and a follower
// may have replayed it while the committing backend waited for a CPU or a synchronous standby. LSNs
// do not reveal this, so each sample includes the node's snapshot. Once every transaction that may
// have ended in a follower's snapshot has ended in the leader's, all commits that were visible on
// the follower when its sample began are visible on the leader. It does not matter when the
// leader's snapshot was taken.

// maxCheckedXIDs is the most transactions whose status one query checks on a follower.
const maxCheckedXIDs = 1000

// updateCommitVisibility runs after a node's health check. For each follower whose visible commits are
// now all visible on the leader too, it records in v the time up to which that holds.
func (b *viewBuilder) updateCommitVisibility(v *topology.View, id int) {
	if v.Leader == topology.NoLeader {
		return
	}
	leader := &b.nodes[v.Leader]
	v.Over = leader.snapshot
	for i := range b.nodes {
		r := &b.nodes[i]
		if (i == id || id == v.Leader) && r.up && !r.leader && r.begun > v.Nodes[i].Shown && leader.snapshot.Passed(r.snapshot.Xmax) {
			v.Nodes[i].Shown = r.begun
		}
	}
}

// resetCommitVisibilityIfLeaderChanged clears all visibility information if the leader or its timeline has changed,
// because on another timeline the same xids denote different transactions.
func (b *viewBuilder) resetCommitVisibilityIfLeaderChanged(v *topology.View, before leaderTerm) {
	if leaderAndTimeline(v) == before {
		return
	}
	v.Over = topology.Snapshot{}
	for i := range v.Nodes {
		v.Nodes[i].Shown = 0
		if i != v.Leader {
			// no leader's snapshot can reach this Xmax, so nothing counts as visible until the
			// node's next health check
			b.nodes[i].snapshot = topology.Snapshot{Xmax: math.MaxUint64}
		}
	}
}

// leaderAndTimeline returns the leader and timeline of v.
func leaderAndTimeline(v *topology.View) leaderTerm { return leaderTerm{v.Leader, v.History.Timeline} }

// recordCommitsVisibleOnLeader records that all commits visible on follower id at the given instant are
// visible on the leader. It does nothing if the leader has changed.
func (b *viewBuilder) recordCommitsVisibleOnLeader(v *topology.View, id int, by topology.Instant, leader leaderTerm) {
	if n := &v.Nodes[id]; leaderAndTimeline(v) == leader && b.nodes[id].up && !b.nodes[id].leader {
		n.Shown = max(n.Shown, by)
	}
}

// listXIDsNotEndedOnLeader returns the transactions that may have ended in the follower's sample s but not yet
// on the leader. It also returns the current leader and timeline. The list is nil if no caller is
// waiting for the result, or if it would be longer than maxCheckedXIDs.
func (n *nodeMonitor) listXIDsNotEndedOnLeader(s *sample) ([]uint64, leaderTerm) {
	w := n.w
	w.mu.Lock()
	defer w.mu.Unlock()
	v := w.board.View()
	if s.leader || v.Leader == topology.NoLeader || v.Nodes[n.id].Shown >= s.begun {
		return nil, leaderTerm{}
	}
	if !slices.ContainsFunc(w.mu.waits.open, func(wait *Wait) bool { return wait.need.Shown != 0 && wait.needsSampleOf(v, n) }) {
		return nil, leaderTerm{}
	}
	xids := w.mu.builder.nodes[v.Leader].snapshot.Behind(s.snapshot.Xmax, maxCheckedXIDs)
	if len(xids) > maxCheckedXIDs {
		return nil, leaderTerm{}
	}
	return xids, leaderAndTimeline(v)
}

// isAnyTransactionCommitted reports whether any of the transactions has committed on the connection's server.
func (l *monitorConn) isAnyTransactionCommitted(xids []uint64) (bool, error) {
	sql := "SELECT count(*) FROM unnest('{"
	for i, xid := range xids {
		if i > 0 {
			sql += ","
		}
		sql += strconv.FormatUint(xid, 10)
	}
	sql += "}'::pg_catalog.xid8[]) x WHERE pg_catalog.pg_xact_status(x) = 'committed'"
	row, err := l.queryRow(sql)
	return len(row) != 1 || row[0] != "0", err
}
