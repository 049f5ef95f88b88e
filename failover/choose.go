package failover

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// planFailover plans the part of a failover between the fence (the proxies have stopped writing)
// and the choice of the follower to promote. It stops the WAL receiver of every reachable follower,
// waits for their final LSNs, and then selects the follower.
func (in *Input) planFailover() Step {
	if !in.Fenced {
		return in.newWaitForFenceStep()
	}
	c := in.Decree.Change
	if c.Stall == "" && in.isOldLeaderBack() { // a stalled leader has been reachable all along
		return in.restoreOldLeader(fmt.Sprintf("%s became reachable again before any follower was promoted", c.Old))
	}
	var missing []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		switch {
		case n.Address == c.Old && !(n.isReachable() && n.Follower), n.Seen != 0 && !in.inCluster(n):
			// Skip the former leader and nodes of another cluster. A follower at the former
			// leader's address is not skipped.
		case !n.isReachable():
			missing = append(missing, n.Address)
		case n.Follower && !n.Quieted && n.Refused[StopReceiver] == "":
			return Step{Do: StopReceiver, Phase: Measure, Node: n.Address, Why: "stopping the WAL receiver to get a final LSN"}
		case n.Unread && (n.Held || n.Delayed) && in.hasTimeoutPassedSinceFence():
			missing = append(missing, n.Address) // do not wait for this follower: replaying its local WAL to the end may take hours
		case n.Follower && !in.isReceiveLSNFinal(n):
			return Step{Phase: Measure, Node: n.Address, Why: "waiting for its final position"}
		}
	}
	if len(missing) > 0 && !in.hasTimeoutPassedSinceFence() {
		return Step{Phase: Measure, Why: "waiting for " + strings.Join(missing, ", ")}
	}
	if len(missing) > 0 && in.RequireAll {
		return in.newBlockedStep("%s cannot be measured, and failover.require_all_followers is set", strings.Join(missing, ", "))
	}
	return in.selectPromotionTarget()
}

// selectPromotionTarget returns a Step that records the best follower as the one to promote. It returns a
// blocked Step if promoting that follower would lose too much data.
func (in *Input) selectPromotionTarget() Step {
	c := in.Decree.Change
	best := in.bestPromotionCandidate(c.Want)
	if best == nil {
		return in.newBlockedStep("no follower on timeline %d can be promoted: %s", c.Timeline, in.explainUnpromotableNodes())
	}
	if in.Sync {
		if why := in.explainSyncCommitRisk(best); why != "" {
			return in.newBlockedStep("durability is sync: %s", why)
		}
	}
	lost := bytesBehind(in.oldLeaderEndLSN(), best.Received)
	if lost > in.MaxLost {
		return in.newBlockedStep("%s lacks %d bytes of what %s had written, failover.max_lost_bytes is %d", best.Address, lost, c.Old, in.MaxLost)
	}
	return in.planSavePromotionTarget(best, lost)
}

func (in *Input) newBlockedStep(why string, args ...any) Step {
	return Step{Phase: Choose, Blocked: true, Why: fmt.Sprintf(why, args...)}
}

// planSavePromotionTarget returns the Step that records n as the node to promote. From then on no other node
// may be promoted.
func (in *Input) planSavePromotionTarget(n *Node, lostBytes uint64) Step {
	c := *in.Decree.Change
	c.Phase, c.Target, c.Position, c.Lost = Promotion, n.Address, n.Received, lostBytes
	c.End = in.oldLeaderEndLSN()
	return in.newLeaderRecordStep(Choose, "", in.Decree.Timeline, &c, "%s has the highest receive LSN, %v", n.Address, n.Received)
}

// oldLeaderEndLSN returns the highest LSN that the former leader is known to have written. It uses
// the proxies' health checks, their acknowledged commits, and every follower's receive LSN,
// including those of unreachable followers.
func (in *Input) oldLeaderEndLSN() lsn.LSN {
	c := in.Decree.Change
	end := max(c.End, in.Mark, in.highestAckedCommitLSN(c.Timeline))
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.inCluster(n) && n.Follower && n.Timeline == c.Timeline {
			end = max(end, n.Received)
		}
	}
	return end
}

// highestAckedCommitLSN returns the highest known LSN of a commit acknowledged to a client on the timeline.
func (in *Input) highestAckedCommitLSN(timeline uint32) (end lsn.LSN) {
	for _, p := range in.Acked {
		if p.Timeline == timeline {
			end = max(end, p.LSN)
		}
	}
	return end
}

// isPromotable reports whether n may be promoted. It must be a reachable follower of this cluster
// and be on the former leader's timeline. It must not have refused promotion or have the Patroni
// tag nofailover. A follower on an older timeline may have diverged, and promoting it would reuse a
// timeline number.
func (in *Input) isPromotable(n *Node) bool {
	unread := n.Unread && n.Refused[StopReceiver] == ""
	return in.inCluster(n) && n.isReachable() && n.Follower && !n.NoFailover && !unread && n.Timeline == in.Decree.Change.Timeline && n.Refused[PromoteNode] == ""
}

// bestPromotionCandidate returns the promotable node with the highest receive LSN, or nil. In a tie, the
// node at the requested address is preferred.
func (in *Input) bestPromotionCandidate(preferredAddress string) *Node {
	var best *Node
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.isPromotable(n) {
			continue
		}
		if best == nil || n.Received > best.Received || n.Received == best.Received && in.isBetterPromotionCandidate(n, best, preferredAddress) {
			best = n
		}
	}
	return best
}

// isBetterPromotionCandidate reports whether n is a better target than other, which has the same receive LSN. The
// criteria are, in order: being the requested node, being a synchronous standby, having no apply
// delay, and having the higher replay LSN.
func (in *Input) isBetterPromotionCandidate(n, other *Node, preferredAddress string) bool {
	if n.Address == preferredAddress || other.Address == preferredAddress {
		return n.Address == preferredAddress
	}
	if in.Sync {
		now := in.latestSyncReplicationState(in.Decree.Change).Now
		if a, b := containsFold(now, n.Name), containsFold(now, other.Name); a != b {
			return a
		}
	}
	if n.Delayed != other.Delayed {
		return other.Delayed
	}
	return n.Replayed > other.Replayed
}

// explainUnpromotableNodes lists the nodes, each with the reason that it cannot be promoted.
func (in *Input) explainUnpromotableNodes() string {
	var all []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		why := ""
		switch {
		case n.Address == in.Decree.Change.Old && !(n.isReachable() && n.Follower):
			why = "the old leader"
		case !n.isReachable():
			why = n.Failed
		case !in.inCluster(n):
			why = "of another system"
		case !n.Follower:
			why = "not a follower"
		case n.NoFailover:
			why = "has the Patroni tag nofailover"
		case n.Refused[PromoteNode] != "":
			why = n.Refused[PromoteNode]
		case n.Unread:
			why = "has not read all of its own log yet"
		default:
			why = fmt.Sprintf("on timeline %d", n.Timeline)
		}
		all = append(all, n.Address+": "+why)
	}
	return strings.Join(all, "; ")
}

func containsFold(names []string, name string) bool {
	for _, n := range names {
		if strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}
