package failover

import (
	"cmp"
	"slices"

	"github.com/lsnproxy/lsnproxy/election"
)

// A leader that crashes before its first checkpoint, and restarts with its agent's standby.signal, can follow its
// successor although its tables hold lost changes. Over SQL it looks like any follower. Only its agent can tell, and
// PostgreSQL may start long before the agent does. So the coordinator stores which leaders have had no checkpoint, and
// such a server is unchecked from its replacement until its agent has cleared or rejoined it.

const uncheckedProblem = "may show wrong rows, because it may have crashed before its first checkpoint as the leader"

// findMissingCheckpoint returns the timeline that n has led without a checkpoint, or 0.
func (in *Input) findMissingCheckpoint(n *Node) (timeline uint32) {
	if in.storedTimeline() != 0 {
		timeline = in.Stored.NoCheckpointOn[n.Address]
	}
	// A promotion by hand removes the agent's record too, so a replaced leader is cleared only while it follows.
	replaced := timeline != 0 && timeline < in.Decree.Timeline
	follows := n.isReachable() && n.Follower && n.Timeline <= in.Decree.Timeline
	if reported := n.noCheckpointOn; reported != nil && (!replaced || follows && *reported == 0) {
		timeline = *reported
	}
	switch {
	case in.inCluster(n) && n.checkpointTimeline == timeline: // its agent may have been stopped before that checkpoint
		return 0
	case n.Address == in.Decree.Leader && timeline != in.Decree.Timeline: // it was promoted again, or an operator has adopted it
		return 0
	}
	return timeline
}

// listMissingCheckpoints returns the next value of StoredSync.NoCheckpointOn. A removed node may return, so
// it is kept for as long as its leader change is.
func (in *Input) listMissingCheckpoints() map[string]uint32 {
	all := map[string]uint32{}
	if in.storedTimeline() != 0 {
		for address, timeline := range in.Stored.NoCheckpointOn {
			if in.nodeAt(address) == nil && timeline+maxRecordedLosses >= in.Decree.Timeline {
				all[address] = timeline
			}
		}
	}
	for i := range in.Nodes {
		if timeline := in.findMissingCheckpoint(&in.Nodes[i]); timeline != 0 {
			all[in.Nodes[i].Address] = timeline
		}
	}
	return all
}

// isUnchecked reports whether n must neither lead nor serve reads. The WAL that it receives is still valid.
func (in *Input) isUnchecked(n *Node) bool {
	led := in.findMissingCheckpoint(n)
	return led != 0 && led < in.Decree.Timeline
}

// awaitsAgentsCheck reports whether an unchecked follower stays so until an operator acts.
func (in *Input) awaitsAgentsCheck(n *Node) bool {
	return n.isReachable() && n.Follower && !n.Dead && n.noCheckpointOn == nil && in.isUnchecked(n)
}

func adviseOnUncheckedServer(n *Node) string {
	return "start the agent of " + n.Address + `, which checks that server; see "A crash soon after a promotion" in docs/rejoin.md`
}

// ListUncheckedServers returns the sorted addresses of the former leaders that must serve no reads until their agents
// have checked them.
func ListUncheckedServers(state *election.State) (addresses []string) {
	var in Input
	if in.loadServerRecords(state); in.Stored == nil {
		return nil
	}
	d := &state.Decree // a single proxy starts without one
	in.Decree = Decree{System: cmp.Or(d.SystemID, in.Stored.System), Leader: d.Leader, Timeline: max(d.Timeline, in.Stored.Timeline)}
	for address := range in.Stored.NoCheckpointOn {
		if in.isUnchecked(&Node{Address: address}) {
			addresses = append(addresses, address)
		}
	}
	slices.Sort(addresses)
	return addresses
}
