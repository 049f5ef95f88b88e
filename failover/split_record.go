package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A former leader's last complete segment may end inside a record, at whose start the new timeline begins.
// A follower that has received or restored that segment asks the new leader for the rest of the record, and waits
// until the leader's WAL gets there. If commits wait for that follower, it never does. A rejoin removes the record.
//
// The coordinator does not write that WAL itself: the follower would then confirm commits in the segment that it has skipped.

// minWALSegmentSize divides every wal_segment_size.
const minWALSegmentSize = 1 << 20

const splitRecordProblem = "waits for the rest of a WAL record that a former leader left incomplete"

// markSplitRecords finds such followers. Their receive LSN is only the start of the segment that they ask for,
// and would win the next failover, so it is replaced by their replay LSN.
func (in *Input) markSplitRecords() {
	leader := in.findLatestLeader()
	if leader == nil {
		return
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		isAtBranch := n.Follower && !n.isReplayHeld() && slices.ContainsFunc(leader.History.Ancestors, func(s lsn.Switch) bool { return s.End == n.Replayed })
		isAhead := n.Received > leader.Received && (leader.Seen > n.Still || !leader.isReachable())
		if isAtBranch && isAhead && n.Received%minWALSegmentSize == 0 {
			n.insideRecord, n.Received = true, n.Replayed
		}
	}
}
