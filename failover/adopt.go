package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// In mode Promote, a rival becomes the leader only if a failover could have chosen it, or if an
// operator says so.

// planAdoption takes the place of choosing a follower if a failover finds a promoted rival. It makes
// the rival the leader, or blocks: another promotion would begin a timeline with the same number.
func (in *Input) planAdoption(rival *Node) Step {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.isReachable() && (n.Seen < in.Since || n == rival && n.Asked) {
			return Step{Phase: Measure, Node: n.Address, Why: "waiting for its final position"}
		}
	}
	c := *in.Decree.Change
	if why := in.explainUnadoptable(rival); why != "" && !(c.Adopt == rival.Address && c.AcceptsLoss) {
		s := in.newBlockedStep("%s, and it is not adopted: %s", in.describeRival(rival), why)
		s.Node = rival.Address
		return s
	}
	c.Trigger, c.Target, c.Position, c.End, c.CatchUps = Observed, rival.Address, rival.Switched, in.oldLeaderEndLSN(), nil
	c.Sync = in.latestSyncReplicationState(in.Decree.Change)
	adopted := *in
	adopted.Decree.Change = &c
	return adopted.publishLeader(rival)
}

// explainUnadoptable returns why the failover in progress could not have promoted the rival, or "".
func (in *Input) explainUnadoptable(rival *Node) string {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	branch, known := in.findBranch(rival)
	lost := bytesBehind(in.oldLeaderEndLSN(), branch)
	outlived := old != nil && old != rival && old.Led > rival.LedSince+topology.Instant(in.Timeout)
	switch {
	case rival.Priority == NeverPromote:
		return "it has the priority never"
	case in.isUnchecked(rival):
		return "it " + uncheckedProblem
	case !rival.History.Known():
		return "its timeline history cannot be read, which needs the attribute REPLICATION"
	case !known:
		return fmt.Sprintf("it lacks all WAL of timeline %d, which %s led", c.Timeline, c.Old)
	case !in.Sync && c.End == 0 && (old == nil || !in.hasUsableWAL(old)):
		return fmt.Sprintf("no running proxy has seen how much %s had written", c.Old)
	case c.End == 0 && lost > 0:
		return fmt.Sprintf("it lacks %d bytes of what %s had written, and no running proxy has seen that server fail", lost, c.Old)
	case lost > in.MaxLost:
		return fmt.Sprintf("it lacks %d bytes of what %s had written, failover.max_lost_bytes is %d", lost, c.Old, in.MaxLost)
	case c.WasShutDown && lost > 0:
		return fmt.Sprintf("%s has not failed, but was shut down for a switchover, and has written %d bytes that it lacks", c.Old, lost)
	case in.isLeaderBackWithMoreWAL(rival):
		return fmt.Sprintf("%s runs again, and has WAL that it lacks", c.Old)
	case outlived && lost > 0:
		return fmt.Sprintf("%s was still the leader then, and has written %d bytes that it lacks", c.Old, lost)
	case outlived && branch > max(in.oldLeaderEndLSN(), old.Wrote, old.Replayed):
		return fmt.Sprintf("it has more of timeline %d than %s has written, so it descends from a copy", c.Timeline, c.Old)
	}
	// The remaining checks are those of a failover, on the cluster as it was just before the promotion.
	before := *in
	before.Nodes = slices.Clone(in.Nodes)
	for i := range before.Nodes {
		n := &before.Nodes[i]
		if in.RequireAll && !n.isReachable() && n.Address != c.Old {
			return n.Address + " cannot be measured, and failover.require_all_followers is set"
		}
		if n.Address == rival.Address || isOnTimelineOf(n, rival) {
			n.Follower, n.Unread, n.Timeline, n.History, n.Received, n.Wrote = true, false, c.Timeline, lsn.History{}, branch, 0
			n.WasRival = false
		}
		if in.RequireAll && n.Unread && n.isReplayHeld() && n.Address != c.Old {
			return explainHeldFollower(n)
		}
	}
	wasTarget := branch == c.Covered // this failover promoted it, before it was declared dead and revived
	if why := before.explainSyncRiskOfBranch(branch); why != "" || wasTarget || in.isKnownServer(rival) {
		return why
	}
	return fmt.Sprintf("it was not seen as a follower of %s, or has restarted since, so it may be a copy", c.Old)
}

// explainSyncRiskOfBranch returns why a timeline that begins at the given LSN may lack a synchronous commit, or "".
func (in *Input) explainSyncRiskOfBranch(branch lsn.LSN) string {
	if !in.Sync {
		return ""
	}
	source := in.findCatchUpSource()
	if source == nil {
		return "durability is sync, and no follower shows that it has every commit"
	}
	if source.Received > branch {
		return fmt.Sprintf("durability is sync, and %s has received up to %v", source.Address, source.Received)
	}
	if why := in.explainSyncCommitRisk(source); why != "" {
		return "durability is sync: " + why
	}
	return ""
}

// isKnownServer reports whether n is the stored leader or has streamed beside it, and has not restarted since.
// A copy can have the same address and the same marker slot, but not the same start time.
func (in *Input) isKnownServer(n *Node) bool {
	is := func(s Standby) bool { return s.Identity.hasSameStartTime(n.Identity) }
	return in.Stored != nil && (in.Stored.Sync.Identity.hasSameStartTime(n.Identity) || slices.ContainsFunc(in.Stored.Sync.Servers, is))
}

// isOnTimelineOf reports whether n was last seen as a follower on the leader's timeline.
func isOnTimelineOf(n, leader *Node) bool {
	return n.Follower && n.System == leader.System && n.Timeline == leader.Timeline && !leader.History.ConflictsWith(n.History)
}

// hasAdoptableRival reports whether a failover that began now would only adopt a rival.
func (in *Input) hasAdoptableRival() bool {
	rival := in.findPromotedRival()
	if rival == nil {
		return false
	}
	trial := *in
	trial.Decree.Change = in.newLeaderChange(Failover, "")
	return trial.explainUnadoptable(rival) == ""
}

// takeClusterBackAdvice is for a server whose WAL has the same file names as other WAL in the followers and in the archive.
const takeClusterBackAdvice = `to keep its data, do not promote it again, but see "Keep the data of one server" in docs/disaster-recovery.md`

// planAdoptCommand returns the Step with which an operator makes the server at address the leader,
// and a description of the effect.
func (in Input) planAdoptCommand(address string, acceptLoss bool) (Step, string, error) {
	node, _, err := in.newDeclaration(address)
	if err != nil {
		return Step{}, "", err
	}
	in.hideDeadNodes()
	working := in.explainUnfailedLeader()
	n := in.nodeAt(node.Address)
	if n == nil || !n.isReachable() || !in.inCluster(n) || n.Follower {
		return Step{}, "", fmt.Errorf("cannot adopt %s: it is not a running primary of this cluster, or it is declared dead; if you have just promoted it, try again", address)
	}
	effect := n.Address + " becomes the leader."
	if d := &in.Decree; d.Leader == "" && d.Change == nil && in.findRivalOfStoredLeader() == n {
		in = *in.withStoredLeader()
	} else if d.Leader == "" && d.Change == nil {
		older, _ := in.findOpenChoice()
		if older == nil {
			return Step{}, "", errors.New("cannot adopt " + address + ": the proxies are not waiting for a choice; see lsnproxy status")
		}
		if n == older {
			return in.newLeaderRecordStep(Publish, n.Address, n.Timeline, nil, "chosen by an operator"), effect, nil
		}
		d.Leader, d.Timeline, d.System = older.Address, older.Timeline, in.systemID()
	}
	switch {
	case in.mayBeMovedLeader(n):
		return in.newLeaderAddressStep(n), fmt.Sprintf("%s is now the address of the leader %s.", n.Address, in.Decree.Leader), nil
	case n.Timeline <= in.Decree.Timeline && !in.isServerAt(n, in.Decree.Leader):
		return Step{}, "", fmt.Errorf("cannot adopt %s: it is on timeline %d, and needs one after %d; %s", address, n.Timeline, in.Decree.Timeline, takeClusterBackAdvice)
	case in.hasConflictingHistory(n):
		return Step{}, "", fmt.Errorf("cannot adopt %s: it has used the number of one of the leader's timelines for another; %s", address, takeClusterBackAdvice)
	case !in.isRival(n):
		return Step{}, "", fmt.Errorf("cannot adopt %s: it is the leader already, or a failover is promoting it", address)
	}
	c := in.newObservedChange("an operator adopted " + n.Address)
	c.Adopt, c.AcceptsLoss = n.Address, acceptLoss
	if old := in.nodeAt(c.Old); old != nil && old.Timeline == c.Timeline {
		c.End = max(c.End, old.Wrote)
	}
	step := in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, c, "%s", c.Why)
	why := c.Old + " is the leader and responds, and its latest commits would be lost"
	if !in.hasLeaderAnsweredSince(0) {
		in.Decree = step.Decree
		why = cmp.Or(in.explainUnadoptable(n), working)
	}
	switch {
	case why == "":
		return step, effect, nil
	case !acceptLoss:
		return Step{}, "", fmt.Errorf("%s. It is not adopted: %s. To accept that, run lsnproxy server adopt %s --accept-data-loss", in.describeRival(n), why, address)
	}
	return step, effect + "\nDATA LOSS ACCEPTED: the commits that it lacks are lost. Agents rewind the other servers, or ask for lsnproxy rejoin.", nil
}

// explainUnfailedLeader returns why the latest leader does not count as failed, whatever this proxy sees of it, or "".
func (in *Input) explainUnfailedLeader() string {
	if c := in.Decree.Change; in.Decree.Leader == "" && c != nil && c.Trigger == Switchover {
		return c.Old + " has not failed, and a switchover is in progress"
	}
	if leader := in.nodeAt(in.Decree.Leader); leader != nil {
		if why := in.explainWorkingLeader(*leader); why != "" {
			return leader.Address + " may still accept writes, because " + why + "; if it has just failed, try again"
		}
	}
	return ""
}

// Adopt makes the server at address the leader, after someone else has promoted it, and returns a
// description of the effect. Unless acceptLoss is set, it fails if a failover could not have chosen
// that server. It works only on the coordinator.
func (r *Runner) Adopt(ctx context.Context, address string, acceptLoss bool) (string, error) {
	return r.runOperatorCommand(ctx, func(ctx context.Context, in *Input, state *election.State) (string, error) {
		step, effect, err := in.planAdoptCommand(address, acceptLoss)
		if err != nil {
			return "", err
		}
		return effect, r.commitLeaderRecord(ctx, state, in, step)
	})
}
