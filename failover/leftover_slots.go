package failover

import (
	"slices"
	"strings"
)

// planSlotDrop finds an inactive replication slot to drop on a follower, typically a former leader.
// The slot must belong to a node that no longer streams from that follower. Such a slot would
// retain WAL until the disk is full. Repointing creates the slot again when it is needed.
func (in *Input) planSlotDrop() (Step, bool) {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		follows := n.Streaming || n.Upstream == in.Decree.Leader // it cannot stream once the slot has filled its disk
		if !n.isReachable() || !in.inCluster(n) || !n.Follower || !follows || n.Timeline != in.Decree.Timeline || n.Refused[DropSlot] != "" {
			continue
		}
		for j := range in.Nodes {
			o := &in.Nodes[j]
			if i != j && o.Slot != "" && slices.Contains(n.Unused, o.Slot) && in.needsNoSlotOn(n, o) {
				return Step{Do: DropSlot, Phase: Steady, Node: n.Address, To: o.Slot, Why: "dropping the unused slot of " + o.Address}, true
			}
		}
	}
	return Step{}, false
}

// needsNoSlotOn reports whether n leads or gets its WAL from the leader, and not from the given follower. A node that has
// been down since that follower led does so too, if a rebuild has created its slot on the leader.
func (in *Input) needsNoSlotOn(follower, n *Node) bool {
	leader := in.nodeAt(in.Decree.Leader)
	if n.isReachable() {
		return n == leader || n.Upstream == leader.Address
	}
	return n != leader && n.Seen < follower.Led && slices.Contains(leader.Unused, n.Slot)
}

// warnOfLeftoverSlots returns a warning for each former leader with unused physical slots that belong
// to no running node, and that planSlotDrop may therefore leave alone.
func (in *Input) warnOfLeftoverSlots() (all []Concern) {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		slots := slices.DeleteFunc(slices.Clone(n.Unused), func(name string) bool {
			return slices.ContainsFunc(in.Nodes, func(o Node) bool { return o.Slot == name && o.isReachable() && !o.Dead })
		})
		if in.Mode == Promote && n.Led != 0 && in.isNowFollower(n) && len(slots) > 0 {
			all = append(all, Concern{
				n.Address, "has unused replication slots from when it led, which retain WAL and can hold back vacuum: " + strings.Join(slots, ", "),
				"drop them there, unless their clients will return to this server",
			})
		}
	}
	return all
}
