package failover

import (
	"fmt"
)

// checkLeaderLost decides whether the leader is lost: this proxy cannot reach it, a majority of
// the voters cannot either, and no follower hears from it. A leader that answers late
// still sends its followers something, so slow is not dead.
func (in *Input) checkLeaderLost() (Step, bool) {
	own := in.Sights[0]
	if own.Leader != in.Decree.Leader || own.Silent < in.Timeout {
		return Step{}, false
	}
	if in.Maintenance {
		return Step{Phase: Maintained, Node: own.Leader, Why: own.Leader + " does not answer, and is not replaced during the maintenance that was announced"}, true
	}
	silent := in.countSilent(own.Leader)
	if 2*silent <= in.Voters {
		return Step{Phase: Suspect, Node: own.Leader, Why: fmt.Sprintf("%s has not answered for %v, say %d of %d proxies",
			own.Leader, own.Silent, silent, in.Voters)}, true
	}
	if n := in.followerHearingLeader(); n != nil && !in.isNowFollower(in.node(own.Leader)) {
		return Step{Phase: Agree, Node: own.Leader, Why: fmt.Sprintf("%s does not answer, but %s heard from it %v ago",
			own.Leader, n.Address, n.Heard)}, true
	}
	c := in.newChange(Failover, fmt.Sprintf("%s has not answered %d of %d proxies for %v", own.Leader, silent, in.Voters, own.Silent))
	return in.decreeStep(Fence, "", in.Decree.Timeline, c, "%s", c.Why), true
}

// isNowFollower reports whether a node that led answers as a follower: it was built anew, or
// restarted as one. Whoever hears from it hears from no leader.
func (in *Input) isNowFollower(old *Node) bool {
	return old.isReachable() && in.inCluster(old) && old.Follower
}

// isLeaderUnreachable reports whether neither this proxy nor a majority of the voters can reach the leader.
func (in *Input) isLeaderUnreachable() bool {
	own := in.Sights[0]
	return own.Leader == in.Decree.Leader && own.Silent >= in.Timeout && 2*in.countSilent(own.Leader) > in.Voters
}

// countSilent counts the voters that cannot reach the leader.
func (in *Input) countSilent(leader string) int {
	count := 0
	for _, s := range in.Sights {
		if s.Leader == leader && s.Silent >= in.Timeout {
			count++
		}
	}
	return count
}

// followerHearingLeader gives a follower that has heard from the leader lately. One that streams from
// another follower proves nothing.
func (in *Input) followerHearingLeader() *Node {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !n.isReachable() || !n.Follower || !n.Streaming || in.Now.Since(n.Seen) > in.Timeout {
			continue
		}
		if n.streamsFromOther(in.Decree.Leader, in.Nodes) {
			continue
		}
		if n.Heard+in.Now.Since(n.Seen) < in.Timeout {
			return n
		}
	}
	return nil
}

// isOldLeaderBack reports whether the old leader answers a majority again, as the leader it was.
func (in *Input) isOldLeaderBack() bool {
	c := in.Decree.Change
	old := in.node(c.Old)
	if old == nil || !old.isReachable() || old.Follower || !in.inCluster(old) || old.Timeline != c.Timeline || old.Seen < in.Since {
		return false
	}
	answered := 0
	for _, s := range in.Sights {
		if s.Leader == c.Old && s.Silent == 0 {
			answered++
		}
	}
	return 2*answered > in.Voters
}

// restoreOldLeader decrees the old leader again, which nobody was promoted in place of.
func (in *Input) restoreOldLeader(why string) Step {
	c := *in.Decree.Change
	c.Trigger, c.Phase, c.Target, c.Position, c.Lost, c.Promoted = Returned, Repoint, c.Old, c.End, 0, in.Wall
	if old := in.node(c.Old); old != nil && old.Fenced && old.Refused[PrepareLeader] == "" {
		return Step{Do: PrepareLeader, Phase: Publish, Node: c.Old, To: old.Names, Why: why}
	}
	return in.decreeStep(Publish, c.Old, c.Timeline, &c, "%s", why)
}

// hasFinalLSN reports whether n's position is final: looked at after everybody had
// stopped to write, with its receiver stopped, or, if it would not let it be stopped,
// unchanged for a while.
func (in *Input) hasFinalLSN(n *Node) bool {
	if !n.isReachable() || n.Seen < in.Since {
		return false
	}
	if n.Refused[StopReceiver] == "" && (n.Unread || !n.Quieted) {
		return false
	}
	// One whose replay waits does not heed its settings meanwhile, and goes on to receive.
	if n.Refused[StopReceiver] == "" && !(n.Held || n.Delayed) {
		return !n.Receiving
	}
	return in.Now.Since(max(n.Still, in.Since)) >= in.Timeout/4
}

// isOverdue reports whether what is waited for since everybody stopped to write
// has not come.
func (in *Input) isOverdue() bool { return in.Now.Since(in.Since) >= in.Timeout }
