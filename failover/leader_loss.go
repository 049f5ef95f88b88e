package failover

import (
	"fmt"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// detectLeaderLoss returns false while both this proxy and a majority of the voters can reach the
// leader. Otherwise it returns a Step. That Step starts a failover if a majority of the voters
// cannot reach the leader and no follower receives messages from it; if not, the Step only waits.
// An overloaded leader still sends messages to its followers, so it is not replaced.
func (in *Input) detectLeaderLoss() (Step, bool) {
	leader := in.Decree.Leader
	own := in.Sights[0]
	if !in.isLeaderUnreachable() && (own.Leader != leader || own.Silent < in.Timeout) {
		return Step{}, false
	}
	if why := in.explainWindowHold(in.nodeAt(leader)); why != "" {
		return Step{Phase: Maintained, Node: leader, Why: leader + why}, true
	}
	silent := in.countVotersUnableToReachLeader(leader)
	if !in.isLeaderUnreachable() {
		return Step{Phase: Suspect, Node: leader, Why: fmt.Sprintf("%s has not answered for %v, say %d of %d proxies",
			leader, own.Silent.Round(time.Millisecond), silent, in.Voters)}, true
	}
	n := in.nodeAt(leader)
	if s, ok := in.planKeepLeaderInContact(n); ok {
		return s, true
	}
	if n.isReachable() && !n.Follower && in.Now.Since(max(n.Began, n.LedSince)) < in.Timeout {
		return Step{Phase: Suspect, Node: leader, Why: "it has just started, and the other proxies may not have checked it since"}, true
	}
	// Right after an abandoned switchover, the other proxies' reports still include the time of that switchover.
	aboutToResume := n.wouldResume != 0 && in.isNowFollower(n) && own.Silent < in.Timeout
	if aboutToResume || in.mayStartAfterWindow(n) || n.Resumed != 0 && in.Now.Since(n.Resumed) < in.Timeout {
		return Step{Phase: Suspect, Node: leader, Why: "its agent is starting it as the leader again"}, true
	}
	return in.beginAutomaticFailover(fmt.Sprintf("%s has not answered %d of %d proxies for %v", leader, silent, in.Voters, in.Timeout)), true
}

// planKeepLeaderInContact returns a Step that waits, if a follower shows that the leader is alive.
func (in *Input) planKeepLeaderInContact(leader *Node) (Step, bool) {
	n := in.followerInContactWith(leader.Address)
	if n == nil || in.isNowFollower(leader) || leader.InRecovery {
		return Step{}, false
	}
	return Step{Phase: Agree, Node: leader.Address, Why: fmt.Sprintf("%s does not answer, but %s heard from it %v ago", leader.Address, n.Address, n.Heard)}, true
}

// detectReplacedLeaderData returns a Step if the server at the leader's address accepts writes, but
// is not the recorded leader any more: someone has promoted it, or restored an older copy of it.
func (in *Input) detectReplacedLeaderData(leader *Node) (Step, bool) {
	var why string
	var restored RestoreEvidence
	switch {
	case !leader.isReachable() || !in.inCluster(leader) || leader.Follower:
		return Step{}, false
	case leader.Timeline > in.Decree.Timeline:
		why = in.describeRival(leader)
		if in.Maintenance && !in.hasAdoptableRival() {
			return Step{Phase: Maintained, Node: leader.Address, Blocked: !leader.Asked, Why: why}, true
		}
	case leader.Timeline == in.Decree.Timeline && leader.Regressed,
		leader.Timeline < in.Decree.Timeline && in.Fenced && leader.Seen >= in.Since: // an earlier check may precede its promotion
		why = fmt.Sprintf("%s has restarted without WAL that it had written before, as after a restore", leader.Address)
		restored = restoreSeen
	case leader.Timeline == in.Decree.Timeline && in.seemsRestored(leader, true):
		why, restored = leader.Address+" has less WAL than its followers, as after a restore", restoreDisputed
	default:
		return Step{}, false
	}
	c := in.newLeaderChange(Failover, why)
	c.Restored = restored
	return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, c, "%s", why), true
}

// beginAutomaticFailover returns the Step that stops all writes in order to replace the recorded
// leader. Every failover that no operator requested begins here, unless it is postponed.
func (in *Input) beginAutomaticFailover(why string) Step {
	if s, postponed := in.planPostponement(); postponed {
		return s
	}
	return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, in.newLeaderChange(Failover, why), "%s", why)
}

// isNowFollower reports whether the former leader responds as a follower, after being rebuilt or
// restarted as one. Messages from it then do not prove that a leader is alive.
func (in *Input) isNowFollower(formerLeader *Node) bool {
	return formerLeader.isReachable() && in.inCluster(formerLeader) && formerLeader.Follower
}

// isLeaderUnreachable reports whether a majority of the voters has been unable to reach the leader
// for Timeout. This proxy need not be one of them.
func (in *Input) isLeaderUnreachable() bool {
	return 2*in.countVotersUnableToReachLeader(in.Decree.Leader) > in.Voters
}

// countVotersUnableToReachLeader returns the number of voters that have been unable to reach leader for Timeout.
func (in *Input) countVotersUnableToReachLeader(leader string) int {
	count := 0
	for _, s := range in.Sights {
		// A report on an earlier timeline is from before the same server was promoted again.
		if s.Leader == leader && s.Timeline == in.Decree.Timeline && s.Silent >= in.Timeout {
			count++
		}
	}
	return count
}

// followerInContactWith returns a follower that received a message from the given leader recently,
// or nil. Cascading followers do not count. From a leader that is shutting down, only WAL counts: it
// sends keepalives for as long as a logical consumer holds up the shutdown.
func (in *Input) followerInContactWith(address string) *Node {
	leader := in.nodeAt(address)
	stopping := leader != nil && leader.isStartingOrStopping()
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !n.isReachable() || !n.Follower || !n.Streaming || in.Now.Since(n.Seen) > in.Timeout {
			continue
		}
		if n.streamsFromNonLeader(address, in.Nodes) || n.Timeline > in.Decree.Timeline {
			continue
		}
		if n.Sender != address && in.findUpstreamFollower(n) != nil {
			continue
		}
		if n.Heard+in.Now.Since(n.Seen) < in.maxMessageGap(n) && (!stopping || in.Now.Since(n.streamedAt) < in.Timeout) {
			return n
		}
	}
	return nil
}

func (n *Node) isStartingOrStopping() bool {
	return strings.Contains(n.Failed, "SQLSTATE "+sqlstate.CannotConnectNow)
}

// maxMessageGap returns how old a follower's last message from the leader may be and still prove that
// the leader is alive. A follower of an idle leader asks for a message after half of
// wal_receiver_timeout. If that is within Timeout, the gap leaves time for the reply and for the next
// health check.
func (in *Input) maxMessageGap(follower *Node) time.Duration {
	if ping := follower.ReceiverTimeout / 2; ping <= in.Timeout {
		return max(in.Timeout, ping+in.Timeout/3)
	}
	return in.Timeout
}

// isOldLeaderBack reports whether a majority of the voters can reach the former leader again, still
// as the leader of its timeline.
func (in *Input) isOldLeaderBack() bool {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	if old == nil || !old.isReachable() || old.Seen < in.Since || !in.mayStillLead(old) {
		return false
	}
	answered := 0
	for _, s := range in.Sights {
		if s.Leader == c.Old && s.Silent == 0 && !s.Unanswered {
			answered++
		}
	}
	return 2*answered > in.Voters
}

// mayStillLead reports whether the former leader's last health check found it leading its timeline, with all its WAL.
func (in *Input) mayStillLead(old *Node) bool {
	return !old.Follower && !old.Regressed && in.inCluster(old) && old.Timeline == in.Decree.Change.Timeline &&
		!in.holdsRestoreAgainst(old) && !in.seemsRestored(old, true)
}

// restoreOldLeader aborts a leader change before any node was promoted. It makes the former leader
// writable, if necessary, and records it as the leader again.
func (in *Input) restoreOldLeader(why string) Step {
	c := *in.Decree.Change
	c.Trigger, c.Phase, c.Target, c.Position, c.Lost, c.Promoted = Returned, Repoint, c.Old, c.End, 0, in.Wall
	if old := in.nodeAt(c.Old); old != nil {
		if s, ok := planPrepareLeader(old, old.Names, Publish, why); ok {
			return s
		}
	}
	return in.newLeaderRecordStep(Publish, c.Old, c.Timeline, &c, "%s", why)
}

// isReceiveLSNFinal reports whether the follower's receive LSN can no longer grow. That requires a health
// check, made after the proxies stopped writing, that found the WAL receiver stopped. If the
// receiver cannot be stopped, the LSN must have been unchanged for a quarter of Timeout.
func (in *Input) isReceiveLSNFinal(n *Node) bool {
	if !n.isReachable() || n.Seen < in.Since {
		return false
	}
	if n.Refused[StopReceiver] == "" && (n.Unread || !n.Quieted) {
		return false
	}
	// While replay is paused or delayed, a follower ignores the new primary_conninfo and keeps
	// receiving. The WAL receiver of one that has diverged may wait for ever, without streaming.
	// A recovery conflict is waited for, so that the follower cannot confirm the old leader's commits later.
	diverged := n.Receiving && !n.Streaming && n.Timeline < in.Decree.Timeline
	if n.Refused[StopReceiver] == "" && !n.isReplayHeldOnPurpose() && !diverged {
		return !n.Receiving
	}
	return in.Now.Since(max(n.Still, in.Since)) >= in.Timeout/4 && (!n.Unread || in.hasReplayStopped(n))
}

// hasTimeoutPassedSinceFence reports whether Timeout has passed since all proxies stopped writing to the former
// leader.
func (in *Input) hasTimeoutPassedSinceFence() bool { return in.Now.Since(in.Since) >= in.Timeout }
