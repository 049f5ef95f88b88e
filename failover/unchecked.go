package failover

import (
	"cmp"
	"encoding/json"
	"maps"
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
		for _, address := range n.listAddresses() {
			timeline = max(timeline, in.Stored.NoCheckpointOn[address])
		}
	}
	// The agent's record is in standby.signal, which a promotion by hand removes, and which a leader may lack for a while.
	replaced := timeline != 0 && timeline < in.Decree.Timeline
	leader := in.findLatestLeader()
	stillLeads := !replaced && (leader == nil || in.isServerAt(n, leader.Address))
	follows := n.isReachable() && n.Follower && n.Timeline <= in.Decree.Timeline && !stillLeads
	if r := n.noCheckpointOn; r != nil && (*r == 0 && follows || *r != 0 && !replaced) {
		timeline = *r
	}
	switch {
	case in.inCluster(n) && n.checkpointTimeline == timeline:
		return 0
	case n.Address == in.Decree.Leader && timeline != in.Decree.Timeline: // it was promoted again, or an operator has adopted it
		return 0
	}
	return timeline
}

// listMissingCheckpoints returns the next value of StoredSync.NoCheckpointOn. It has each address of a server, because
// any of them may be the first to answer. A removed node may return, so it is kept for as long as its leader change is.
func (in *Input) listMissingCheckpoints() map[string]uint32 {
	all := map[string]uint32{}
	if in.storedTimeline() != 0 {
		maps.Copy(all, in.Stored.NoCheckpointOn)
		maps.DeleteFunc(all, func(_ string, timeline uint32) bool { return timeline+maxRecordedLosses < in.Decree.Timeline })
	}
	for i := range in.Nodes {
		for _, address := range in.Nodes[i].listAddresses() {
			all[address] = in.findMissingCheckpoint(&in.Nodes[i])
		}
	}
	maps.DeleteFunc(all, func(_ string, timeline uint32) bool { return timeline == 0 })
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
	return "start or upgrade the agent of " + n.Address + `, which checks that server; see "A crash soon after a promotion" in docs/rejoin.md`
}

// ListUncheckedServers returns the sorted addresses of the former leaders that must serve no reads until their agents
// have checked them. It is meant for election.Options.ListUnchecked.
func ListUncheckedServers(d election.Decree, syncSet json.RawMessage) (addresses []string) {
	var in Input
	if in.loadServerRecords(&election.State{SyncSet: syncSet}); in.Stored == nil {
		return nil
	}
	// A single proxy starts without a leader record.
	in.Decree = Decree{System: cmp.Or(d.SystemID, in.Stored.System), Leader: d.Leader, Timeline: max(d.Timeline, in.Stored.Timeline)}
	for address := range in.Stored.NoCheckpointOn {
		if in.isUnchecked(&Node{Address: address}) {
			addresses = append(addresses, address)
		}
	}
	slices.Sort(addresses)
	return addresses
}
