package failover

// A former leader may have archived a segment that ends inside a record, at whose start the new timeline
// begins. A follower that restores that segment asks the new leader for the rest of the record, and waits
// until the leader's WAL gets there. If commits wait for that follower, it never does.
//
// The coordinator does not write that WAL itself: the follower would then confirm commits in the segment that it has skipped.

// minWALSegmentSize divides every wal_segment_size.
const minWALSegmentSize = 1 << 20

const splitRecordAdvice = "remove its restore_command, run lsnproxy rejoin on its host, and then set restore_command again"

// markSplitRecords finds such followers. Their receive LSN is only the start of the segment that they ask for,
// and would win the next failover, so it is replaced by their replay LSN.
func (in *Input) markSplitRecords() {
	leader := in.findLatestLeader()
	if leader == nil || len(leader.History.Ancestors) == 0 {
		return
	}
	branch := leader.History.Ancestors[len(leader.History.Ancestors)-1].End
	for i := range in.Nodes {
		n := &in.Nodes[i]
		isAtBranch := n.Follower && n.Replayed == branch && !n.isReplayHeld()
		if isAtBranch && n.Received%minWALSegmentSize == 0 && n.Received > leader.Received && leader.Seen > n.Still {
			n.insideRecord, n.Received = true, n.Replayed
		}
	}
}
