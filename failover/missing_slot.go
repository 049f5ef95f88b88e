package failover

import "slices"

// usableSlotsQuery lists the slots from which a follower can stream. Before PostgreSQL 18, that includes invalidated ones.
const usableSlotsQuery = `SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical'
 AND (wal_status IS DISTINCT FROM 'lost' OR current_setting('server_version_num')::int < 180000)`

// maxArchiveLag is how many bytes a follower may lack and still count as having replayed the whole archive.
const maxArchiveLag = 64 << 20

// lacksSlot reports whether the follower n cannot stream from the leader for want of its replication slot.
func (in *Input) lacksSlot(n *Node) bool {
	leader := in.nodeAt(in.Decree.Leader)
	return leader != nil && leader.isReachable() && in.isNowFollower(n) && !n.Streaming && n.Upstream == leader.Address &&
		n.Slot != "" && !slices.Contains(leader.usableSlots, n.Slot)
}

// lacksOnlyItsSlot reports whether more replay from the archive cannot help n. While n is far behind, a new slot
// would only fill the leader's disk, which may be why an operator has dropped it.
func (in *Input) lacksOnlyItsSlot(n *Node) bool {
	return in.lacksSlot(n) && bytesBehind(in.nodeAt(in.Decree.Leader).Received, n.Replayed) <= maxArchiveLag
}
