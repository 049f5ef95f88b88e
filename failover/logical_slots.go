package failover

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Replication slots are not part of the WAL. A logical slot survives a leader change only if the new
// leader has a copy: a failover slot of PostgreSQL 17 or later, or one that an extension keeps.

// LogicalSlot is a logical replication slot: a row of pg_replication_slots.
type LogicalSlot struct {
	Name      string
	Failover  bool    // on a leader: followers synchronize the slot
	Synced    bool    // on a follower: the slot is the synchronized copy of the leader's
	Confirmed lsn.LSN // the consumer has confirmed the changes up to this LSN
}

// LogicalSlotsQuery returns a server's valid, permanent logical slots as one JSON array of
// LogicalSlot. It reads the columns that older versions lack through JSON.
const LogicalSlotsQuery = `SELECT COALESCE(json_agg(json_build_object('Name', slot_name, 'Failover', to_json(s)->'failover', 'Synced', to_json(s)->'synced',
  'Confirmed', COALESCE(confirmed_flush_lsn - '0/0', 0)) ORDER BY slot_name), '[]')::text FROM pg_replication_slots AS s
 WHERE slot_type = 'logical' AND NOT temporary AND wal_status IS DISTINCT FROM 'lost' AND to_json(s)->>'invalidation_reason' IS NULL`

// findCopy returns the follower's copy of the leader's slot, or nil. A failover slot of the same name
// that is not synchronized is left from when the follower led.
func (s *LogicalSlot) findCopy(onFollower []LogicalSlot) *LogicalSlot {
	i := slices.IndexFunc(onFollower, func(o LogicalSlot) bool { return o.Name == s.Name && (o.Synced || !o.Failover && !s.Failover) })
	if i < 0 {
		return nil
	}
	return &onFollower[i]
}

// MissingSlots returns the names of the leader's logical slots that a promotion of the follower
// would lose.
func MissingSlots(onLeader, onFollower []LogicalSlot) (names []string) {
	for i := range onLeader {
		if onLeader[i].findCopy(onFollower) == nil {
			names = append(names, onLeader[i].Name)
		}
	}
	return names
}

// listMissingSlots is like MissingSlots. It does not count a slot that the follower has kept from when it
// led: that one ends before the leader's timeline, on which the consumer has gone on. Nor does it count those
// of a cascading follower, which PostgreSQL does not synchronize.
func (in *Input) listMissingSlots(leader, follower *Node) []string {
	if in.findUpstreamFollower(follower) != nil {
		return MissingSlots(leader.LogicalSlots, nil)
	}
	copies := slices.DeleteFunc(slices.Clone(follower.LogicalSlots), func(c LogicalSlot) bool {
		return !c.Synced && c.Confirmed <= leader.Switched &&
			slices.ContainsFunc(leader.LogicalSlots, func(s LogicalSlot) bool { return s.Name == c.Name && s.Confirmed > leader.Switched })
	})
	return MissingSlots(leader.LogicalSlots, copies)
}

// isNeededForItsSlots reports whether n is the former leader, has restarted as a follower with every WAL record, and has a
// logical slot that a follower lacks. Without its agent it would still lead, and a rejoin would remove that slot. If it
// lacks a follower's failover slot itself, it has been restored.
func (in *Input) isNeededForItsSlots(n *Node) (needed bool) {
	if !in.isBackWithFlushedWAL(n) || n.demoted {
		return false
	}
	// A crash can leave a partial record on the followers. But a restored copy may have other WAL of a similar length.
	endsAtSameRecord := func(o Node) bool { return o.Address != n.Address && in.hasUsableWAL(&o) && o.Replayed == n.Replayed }
	if in.findFollowerAheadOf(n) != nil && !slices.ContainsFunc(in.Nodes, endsAtSameRecord) {
		return false
	}
	isLost := func(c LogicalSlot) bool {
		return c.Synced && !slices.ContainsFunc(n.LogicalSlots, func(s LogicalSlot) bool { return s.Name == c.Name })
	}
	for i := range in.Nodes {
		if o := &in.Nodes[i]; o.Address != n.Address && in.hasUsableWAL(o) {
			if slices.ContainsFunc(o.LogicalSlots, isLost) {
				return false
			}
			needed = needed || len(MissingSlots(n.LogicalSlots, o.LogicalSlots)) > 0
		}
	}
	return needed
}

// countFailoverSlots returns the number of failover slots that count in a candidate's favour. Unlike listMissingSlots,
// it works for a coordinator that has never seen the failed leader, and for a follower that cascades in order to catch up.
func (in *Input) countFailoverSlots(n *Node) (count int) {
	if n.isReplayHeldOnPurpose() || bytesBehind(max(in.Decree.Change.End, n.Received), n.Replayed) > maxSwitchoverLag {
		return 0 // its promotion can take long
	}
	old := in.nodeAt(in.Decree.Change.Old)
	for _, s := range n.LogicalSlots {
		// A follower that has stopped synchronizing keeps its copy of a dropped slot.
		dropped := old != nil && old.Seen != 0 && !old.Follower && !slices.ContainsFunc(old.LogicalSlots, func(o LogicalSlot) bool { return o.Name == s.Name })
		if s.Synced && !dropped || s.Failover && n.Address == in.Decree.Change.Old {
			count++
		}
	}
	return count
}

func describeSlots(names []string) string {
	if len(names) == 1 {
		return "the logical replication slot " + names[0]
	}
	return "the logical replication slots " + strings.Join(names, ", ")
}

func (in *Input) describeSlotLoss(leader, target *Node) string {
	return target.Address + " lacks " + describeSlots(in.listMissingSlots(leader, target)) +
		", which the switchover would lose; to go ahead, run lsnproxy switchover --accept-slot-loss"
}

// SlotLossAdvice says how logical slots can survive a leader change.
const SlotLossAdvice = "on PostgreSQL 17 and later, use failover slots (docs/switchover.md); otherwise the consumer needs a new slot after a leader change"

// warnOfSlotLoss returns a warning if a follower that may be promoted lacks some of the leader's slots.
func (in *Input) warnOfSlotLoss(leader *Node) (Concern, bool) {
	var followers, slots []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if missing := in.listMissingSlots(leader, n); len(missing) > 0 && n.isReachable() && in.inCluster(n) && n.Follower && !n.Dead && n.Priority != NeverPromote {
			followers, slots = append(followers, n.Address), append(slots, missing...)
		}
	}
	slices.Sort(slots)
	why := "a leader change to " + strings.Join(followers, " or ") + " would lose " + describeSlots(slices.Compact(slots))
	return Concern{leader.Address, why, SlotLossAdvice}, in.Mode == Promote && len(slots) > 0
}

// listOutdatedSlots returns the failover slots whose copies on the follower are behind. A consumer would get
// changes again that it has confirmed.
func listOutdatedSlots(leader, follower *Node) (names []string) {
	for _, s := range leader.LogicalSlots {
		if c := s.findCopy(follower.LogicalSlots); c != nil && c.Synced && c.Confirmed < s.Confirmed {
			names = append(names, s.Name)
		}
	}
	return names
}

// explainSlotAbort returns why a switchover must be aborted for the leader's slots, or "". Clients are waiting, so
// the target has only half of Drain to synchronize them.
func (in *Input) explainSlotAbort(leader, target *Node) string {
	switch outdated := listOutdatedSlots(leader, target); {
	case in.Decree.Change.AcceptSlotLoss:
	case len(in.listMissingSlots(leader, target)) > 0: // a slot may be newer than the check before the switchover
		return in.describeSlotLoss(leader, target)
	case len(outdated) > 0 && in.Now.Since(in.Since) >= in.Drain/2:
		return target.Address + " has not synchronized " + describeSlots(outdated) +
			", so changes would be sent again; check its log and retry, or run lsnproxy switchover --accept-slot-loss"
	}
	return ""
}

// planSlotSync waits until the target's copies of the failover slots are current. The target's worker sleeps for
// up to 30 seconds between two rounds, so it is woken.
func (in *Input) planSlotSync(leader, target *Node) (Step, bool) {
	s := Step{Phase: Replay, Node: target.Address, Why: "waiting until its failover slots are synchronized"}
	if in.Now.Since(target.Woken) > in.Timeout/checksPerTimeout && target.Refused[WakeFollower] == "" {
		s.Do = WakeFollower
	}
	givesUp := in.Decree.Change.AcceptSlotLoss && in.Now.Since(in.Since) >= in.Timeout/2
	return s, len(listOutdatedSlots(leader, target)) > 0 && !givesUp
}
