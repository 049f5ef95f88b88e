package failover

import (
	"cmp"
	"fmt"
	"time"
)

// stalledTimeouts is how many times Timeout a leader must be unable to commit before it is
// replaced. A disk or a standby often recovers from a pause of a few seconds.
const stalledTimeouts = 3

// detectStalledLeader returns false unless some voter reports that the leader answers but cannot
// commit. Otherwise it returns a Step that starts a failover, or that waits and says why.
func (in *Input) detectStalledLeader() (Step, bool) {
	leader := in.nodeAt(in.Decree.Leader)
	var report *Sight
	agreeing := 0
	for i := range in.Sights {
		s := &in.Sights[i]
		if s.Leader != leader.Address || s.Timeline != in.Decree.Timeline || s.Stall == "" {
			continue
		}
		report = cmp.Or(report, s)
		if s.Stall == report.Stall && s.StalledFor >= stalledTimeouts*in.Timeout {
			agreeing++
		}
	}
	if report == nil {
		return Step{}, false
	}
	why := fmt.Sprintf("%s cannot commit: %s", leader.Address, report.StallWhy)
	obstacle := in.explainWhyStalledLeaderStays(leader, report.Stall)
	if obstacle == "" && 2*agreeing <= in.Voters {
		obstacle = fmt.Sprintf("a majority must have seen this for %v (so far %d of %d proxies)", stalledTimeouts*in.Timeout, agreeing, in.Voters)
	}
	if obstacle != "" {
		return Step{Phase: Stalled, Node: leader.Address, Why: why + "; no failover starts, because " + obstacle}, true
	}
	s := in.beginAutomaticFailover(why)
	if s.Do == Decide {
		s.Decree.Change.Stall = report.Stall
	}
	return s, true
}

// explainWhyStalledLeaderStays returns the reason why a failover is not allowed or would not make
// commits work, or "" if it would.
func (in *Input) explainWhyStalledLeaderStays(leader *Node, cause CommitCause) string {
	switch {
	case in.Mode == Observe:
		return "failover.mode is observe"
	case in.Maintenance:
		return "a maintenance window is open"
	case cause == CauseReadOnly:
		return "an operator may have chosen that setting"
	case cause != CauseStandbys && cause != CauseWALFlush && cause != CauseCrashes:
		return "the leader is not at fault"
	case in.isBehindItsFollowers(leader, false):
		return "its followers have WAL that it did not write"
	}
	trial := *in
	c := in.newLeaderChange(Failover, "")
	trial.Decree.Change = c
	if cause == CauseStandbys {
		if why := trial.explainWhyStandbysAreAtFault(); why != "" {
			return why
		}
	}
	forecast := in.forecastFailover(max(c.End, leader.Received))
	target := in.nodeAt(forecast.Leader)
	if target == nil {
		return "no follower could be promoted: " + cmp.Or(forecast.Why, "their LSNs are not known yet")
	}
	if rule, ok := parseSyncStandbyNames(trial.syncStandbyNamesForNewLeader(target)); ok {
		if n := len(trial.listPossibleStandbys(rule, target)); n < rule.count {
			return fmt.Sprintf("%s would have only %d of the %d synchronous standbys that it needs", target.Address, n, rule.count)
		}
	}
	return ""
}

// explainWhyStandbysAreAtFault returns "" if enough of the leader's standbys have been running for a
// while and still confirm nothing, which puts the fault on the leader's side. Otherwise it returns
// the reason to wait for the standbys.
func (in *Input) explainWhyStandbysAreAtFault() string {
	sync, period := in.Decree.Change.Sync, stalledTimeouts*in.Timeout
	rule, ok := parseSyncStandbyNames(sync.Names)
	standbys := in.listPossibleStandbys(rule, nil)
	if !ok || len(standbys) < rule.count {
		return "too few of the listed standbys are running"
	}
	for _, n := range standbys {
		switch {
		case in.Now.Since(max(n.Began, n.Recovered)) < period:
			return n.Address + " has only just become reachable"
		case in.Now.Since(n.Still) < period && !containsFold(sync.Now, n.Name):
			return n.Address + " is catching up"
		case !n.Streaming && n.Restoring && in.timeFailedForMajority() < slowRestoreTimeouts*in.Timeout:
			return n.Address + " waits for its restore_command"
		}
	}
	return ""
}

// listPossibleStandbys returns the followers, other than except, that the rule lists and that could
// stream from a leader now. A follower whose replay is held does not reconnect.
func (in *Input) listPossibleStandbys(rule syncStandbyConfig, except *Node) (all []*Node) {
	c := in.Decree.Change
	for i := range in.Nodes {
		n := &in.Nodes[i]
		follows := n.isReachable() && in.inCluster(n) && n.Follower && n.Timeline == c.Timeline && !n.Dead
		canConnect := !n.isReplayHeld() && !(n.Streaming && n.streamsFromNonLeader(c.Old, in.Nodes))
		if n != except && n.Address != c.Old && follows && canConnect && rule.matchesStandbyName(n.Name) {
			all = append(all, n)
		}
	}
	return all
}

// restoreStalledLeaderIfStuck takes the next step of a failover, and returns it unless the failover
// replaces a stalled leader and cannot proceed. It then restores that leader, without waiting for it
// to commit: it cannot do so while its followers are detached.
func (in *Input) restoreStalledLeaderIfStuck(next Step) Step {
	c := in.Decree.Change
	overdue := next.Do == Wait && next.Phase == Measure && in.Now.Since(in.Since) >= stalledTimeouts*in.Timeout
	if c.Stall == "" || !in.Fenced || !next.Blocked && !overdue || !in.isOldLeaderBack() {
		return next
	}
	return in.restoreOldLeader(fmt.Sprintf("%s remains the leader, because the failover cannot proceed: %s", c.Old, next.Why))
}

// addCommitProblem adds a problem that blocks writes to the report. Time before the node last became
// the recorded leader does not count, so that an aborted failover is not repeated at once.
func (s *Sight) addCommitProblem(p CommitProblem, leaderFor time.Duration) {
	if p.BlocksWrites() {
		s.Stall, s.StalledFor, s.StallWhy = p.Cause, min(p.For, leaderFor), p.Why
	}
}
