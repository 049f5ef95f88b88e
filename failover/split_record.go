package failover

// A former leader may have archived a segment that ends inside a record, at whose start the new timeline
// begins. A follower that restores that segment asks the new leader for the rest of the record, and waits
// until the leader's WAL gets there. If commits wait for that follower, it never does.
//
// The coordinator does not write that WAL itself: the follower would then confirm commits in the segment that it has skipped.

// minWALSegmentSize divides every wal_segment_size.
const minWALSegmentSize = 1 << 20

const splitRecordAdvice = "remove its restore_command, run lsnproxy rejoin on its host, and then set restore_command again"

// waitsInsideRecord reports whether n is such a follower. Its receive LSN is then the start of the segment that it asks for.
func (in *Input) waitsInsideRecord(n, leader *Node) bool {
	isAtBranch := in.isNowFollower(n) && leader.Switched != 0 && n.Replayed == leader.Switched && !n.isReplayHeld()
	return isAtBranch && n.Received%minWALSegmentSize == 0 && n.Received > leader.Received && leader.Seen > n.Still
}
