package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Limit slows down repeated failovers: after Count automatic failovers within Window, the next one
// begins only when the leader has been lost for Delay. A Count of 0 disables the limit.
type Limit struct {
	Count         int
	Window, Delay time.Duration
}

// countRecentFailovers returns the number of automatic failovers within the limit's window.
func (in *Input) countRecentFailovers() (count int) {
	now := time.UnixMilli(in.Wall)
	for _, f := range in.History {
		// An entry can be in the future if it comes from another proxy's clock.
		if Trigger(f.Trigger) == Failover && now.Sub(f.PromotedAt).Abs() < in.Limit.Window {
			count++
		}
	}
	return count
}

// isLimitReached reports whether the next automatic failover would be delayed.
func (in *Input) isLimitReached() bool {
	return in.Mode == Promote && in.Limit.Count > 0 && in.countRecentFailovers() >= in.Limit.Count
}

func (in *Input) describeLimit() string {
	return fmt.Sprintf("there were %d failovers within %v, so the next one begins only after the leader has been lost for %v (failover.limit)",
		in.countRecentFailovers(), in.Limit.Window, in.Limit.Delay)
}

const limitRemedy = "find the cause of the failovers in the servers' logs; the limit ends by itself, and does not delay a switchover"

const foreignWALDanger = "the WAL archive has another server's WAL, which a follower may replay in place of the leader's"

// planPostponement returns a Step that waits instead of beginning an automatic failover, or false if
// the failover may begin. A leader that responds as a follower will never accept writes by itself,
// so there is nothing to wait for.
func (in *Input) planPostponement() (Step, bool) {
	leader := in.nodeAt(in.Decree.Leader)
	if in.isNowFollower(leader) || in.hasAdoptableRival() {
		return Step{}, false
	}
	if leader.ForeignWAL {
		why := leader.Address + " has failed, but is not replaced while its agent runs: " + foreignWALDanger
		return Step{Phase: Postponed, Node: leader.Address, Blocked: true, Why: why}, true
	}
	trial := *in
	trial.Decree.Change = in.newLeaderChange(Failover, "")
	if candidates := trial.rankCandidates(); len(candidates) > 0 {
		if why := trial.explainMissingStandbys(candidates[0]); why != "" {
			return Step{Phase: Postponed, Node: leader.Address, Blocked: true, Why: leader.Address + " has failed, but is not replaced: " + why}, true
		}
	}
	if in.isLimitReached() && in.timeFailedForMajority() < in.Limit.Delay {
		return Step{Phase: Postponed, Node: leader.Address, Why: leader.Address + " has failed, but " + in.describeLimit()}, true
	}
	return Step{}, false
}

// timeFailedForMajority returns how long a majority of the voters has seen the leader as unreachable
// or unable to commit.
func (in *Input) timeFailedForMajority() time.Duration {
	var all []time.Duration
	for _, s := range in.Sights {
		if s.Leader == in.Decree.Leader {
			all = append(all, max(s.Silent, s.StalledFor))
		}
	}
	majority := in.Voters/2 + 1
	if len(all) < majority {
		return 0
	}
	slices.Sort(all)
	return all[len(all)-majority]
}

// explainMissingStandbys returns why the candidate could not commit as the leader for lack of
// synchronous standbys, or "". Promoting it would then not restore writes, and would keep the former
// leader from restoring them when it returns.
//
// Some clusters, such as one of two servers, lack a standby after every failover. They would never
// fail over, so they are exempt.
func (in *Input) explainMissingStandbys(candidate *Node) string {
	rule, ok := parseSyncStandbyNames(in.syncStandbyNamesForNewLeader(candidate))
	if !in.Sync || !in.RequireStandby || !ok {
		return ""
	}
	listed, available := 0, 0
	var missing []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n == candidate || n.Name != "" && !rule.matchesStandbyName(n.Name) {
			continue
		}
		if n.Address != in.Decree.Change.Old {
			listed++
		}
		if in.canBecomeStandby(n) {
			available++
		} else {
			missing = append(missing, n.Address)
		}
	}
	if listed < rule.count || available >= rule.count {
		return ""
	}
	return fmt.Sprintf("durability is sync, and %s could not commit as the leader, because too few servers could confirm its commits (missing: %s)",
		candidate.Address, strings.Join(missing, ", "))
}

// canBecomeStandby reports whether n would stream from a new leader without an operator's help.
func (in *Input) canBecomeStandby(n *Node) bool {
	switch {
	case n.Dead, n.awaitsManualRejoin():
		return false
	case n.isReachable() && in.inCluster(n) && n.Follower && !in.needsRejoin(n):
		return true
	}
	// The agent of a host that was just cut off still counts as alive for a short time. So the agent
	// of a server that does not respond at all counts only when that time has passed.
	return n.Agent && (n.isReachable() || n.Down != 0 || in.Now.Since(n.Answered) < in.Timeout || in.Now.Since(n.Answered) > 2*in.Timeout)
}

// adviseOnPostponement returns what an operator can do about a postponed failover.
func (in *Input) adviseOnPostponement(s Step) string {
	if !s.Blocked {
		return limitRemedy
	}
	if rival := in.findRivalWithCommits(); rival != nil {
		return fmt.Sprintf("someone has promoted %s, which may have commits that no other server has; to make it the leader, %s; otherwise %s",
			rival.Address, seePromotionRecipe, in.adviseOnEndingPostponement(s))
	}
	return in.adviseOnEndingPostponement(s)
}

func (in *Input) adviseOnEndingPostponement(s Step) string {
	remains := s.Node + ", which then remains the leader" + in.qualifyLeaderStart()
	if in.nodeAt(s.Node).ForeignWAL {
		return "start " + remains + "; or repair the archive and stop that server's agent"
	}
	return fmt.Sprintf("bring back %s; or bring back another server as a follower, or start its agent; "+
		"or, if it is permanently lost, run lsnproxy server dead %s, and rejoin the other servers to the new leader", remains, s.Node)
}
