package failover

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Forecast is the predicted outcome of a failover if the leader were lost now.
type Forecast struct {
	Leader  string // the node that would be promoted; if another tool promotes, the recommended node
	Blocked bool   // the failover would need an operator's intervention
	Why     string
	Remedy  string // what the operator can do now so that a failover would not be blocked
}

// Known reports whether a forecast is available. There is one only after a leader has been recorded
// and checked.
func (f *Forecast) Known() bool { return f.Leader != "" || f.Blocked }

// forecastFailover simulates a failover as if the leader were lost now and the other nodes were as
// last seen. The LSN argument is the leader's flush LSN, read before the followers were checked.
// All LSNs are capped at that value, so that WAL in transit from a busy leader does not count as
// lag.
func (in Input) forecastFailover(leaderFlushLSN lsn.LSN) Forecast {
	in.hideDeadNodes()
	if leader := in.nodeAt(in.Decree.Leader); leader != nil && leader.ForeignWAL {
		return Forecast{Blocked: true, Why: foreignWALDanger, Remedy: "see docs/disaster-recovery.md"}
	}
	c := in.newLeaderChange(Failover, "")
	c.End, c.Sync = leaderFlushLSN, c.Sync.withLSNsCappedAt(leaderFlushLSN)
	in.Decree.Leader, in.Decree.Change = "", c
	in.Fenced, in.Since, in.Mark, in.Acked = true, in.Now-topology.Instant(in.Timeout), 0, nil
	in.Nodes = slices.Clone(in.Nodes)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Address == c.Old {
			n.Failed, n.Agent = "lost", false
			continue
		}
		if !n.WasAhead {
			n.Received, n.Replayed = min(n.Received, leaderFlushLSN), min(n.Replayed, leaderFlushLSN)
		}
		n.Refused = maps.Clone(n.Refused)
		delete(n.Refused, StopReceiver)
		n.Seen, n.Quieted, n.Receiving, n.Streaming, n.CatchUpFrom = min(n.Seen, 1)*in.Now, true, false, false, ""
		if n.isReplayHeldOnPurpose() {
			n.Still = min(n.Still, in.Since) // it receives WAL until the leader is lost
		}
		n.Recovered = 0 // the wait for a silent leader does not change the outcome
	}
	if in.Mode == Observe {
		if rival := in.findPromotedRival(); rival != nil && !in.isManagedByPatroni() {
			return Forecast{Leader: rival.Address, Why: servers.RivalWarning, Remedy: servers.RivalAdvice}
		}
		in.Sync, in.RequireAll, in.MaxLost = false, false, ^uint64(0)
		in.Nodes = slices.DeleteFunc(in.Nodes, func(n Node) bool { return in.isRival(&n) })
	}
	s := in.planFailover()
	switch {
	case s.Blocked:
		return Forecast{Blocked: true, Why: s.Why, Remedy: in.adviseOnBlockedForecast()}
	case s.Do != Decide || s.Decree.Change == nil:
		return Forecast{}
	}
	target := in.nodeAt(cmp.Or(s.Decree.Change.Target, s.Node)) // Step.Node is a candidate that would first catch up
	if in.Mode == Observe {
		return Forecast{Leader: target.Address, Why: "failover.mode is observe, so another tool must promote it"}
	}
	if why := in.explainMissingStandbys(target); why != "" {
		return Forecast{Blocked: true, Why: why, Remedy: "bring back another server as a follower, or start its agent"}
	}
	return Forecast{Leader: target.Address, Why: in.describeUnhealthyCandidates(target)}
}

// adviseOnBlockedForecast returns what an operator can do, while the leader is up, so that a failover
// would not be blocked.
func (in *Input) adviseOnBlockedForecast() string {
	c := in.Decree.Change
	if rival := in.findPromotedRival(); rival != nil {
		return "stop " + rival.Address + ", or make it a follower"
	}
	if source := in.findCatchUpSource(); source != nil && in.wasAheadOfLeader(source) {
		return "rebuild " + source.Address + " with lsnproxy clone --replace, unless " + c.Old + " was restored by mistake"
	}
	var advice []string
	if r, ok := parseSyncStandbyNames(c.Sync.Names); in.Sync && c.Sync.Seen && !ok {
		advice = append(advice, in.adviseOnSyncStandbyNames(c.Old))
	} else if absent := r.missingStandbyNames(c.Sync.Now); in.Sync && len(absent) > 0 {
		advice = append(advice, "bring back the standbys that synchronous_standby_names lists, or give the standbys those names (cluster_name or application_name)")
	}
	if slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Follower && n.NoFailover }) {
		advice = append(advice, "remove the Patroni tag nofailover from a follower")
	}
	if slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Follower && n.Priority == NeverPromote }) && len(in.rankCandidates()) == 0 {
		advice = append(advice, "give a follower a priority other than never in failover.priorities")
	}
	if slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Follower && n.HasTarget }) && len(in.rankCandidates()) == 0 {
		advice = append(advice, "remove a follower's recovery target, and restart it")
	}
	if advice = append(in.appendAdviceToStartFollowers(advice), in.adviseMissingPrivileges()...); len(advice) == 0 {
		return "check the followers' logs to see why they do not stream from " + c.Old
	}
	return strings.Join(advice, "; ")
}

const (
	seeRestoreRecipe   = `see "The servers were restored from a backup" in docs/disaster-recovery.md`
	seePromotionRecipe = `see "A server was promoted by hand or restored" in docs/disaster-recovery.md`
	awaitsWALProblem   = "accepts no connections until it gets WAL from a leader"
	awaitsWALAdvice    = " " + awaitsWALProblem + `: see "Many subtransactions" in docs/agent.md`
	lockAdvice         = ` keeps a lock that it has replayed: see "Locked catalogs" in docs/failover.md`
)

// adviseOnBlockedStep returns what an operator can do to unblock the step, or "" if it ends by itself.
func (in *Input) adviseOnBlockedStep(s Step) string {
	c := in.Decree.Change
	switch {
	case s.Phase == Postponed:
		return in.adviseOnPostponement(s)
	case s.Phase == Agree:
		return "if this lasts, let the proxies reach " + s.Node + ", or stop that server and any agent of it, so that it is replaced"
	case !s.Blocked:
		return ""
	case in.isLeaderUnlisted():
		return in.adviseOnUnlistedLeader()
	case in.nodeAt(s.Node) != nil && isConnectionFailure(in.nodeAt(s.Node).Refused[PrepareLeader]):
		return "let the role in failover.user log in on " + s.Node
	case in.isOldLeaderDisputed():
		return fmt.Sprintf("if %s was restored by mistake, stop it and run lsnproxy server dead %[1]s; "+
			"if on purpose, %s; if another server has written to the WAL archive instead, run lsnproxy server dead for every follower", c.Old, seeRestoreRecipe)
	case s.Phase == Unled:
		if advice := in.nodeAt(s.Node).adviseOnFailedHealthCheck(); advice != "" {
			return advice
		}
		if i := slices.IndexFunc(in.Nodes, func(n Node) bool { return n.isReachable() && in.inCluster(&n) && n.Timeline > in.Decree.Timeline }); i >= 0 {
			return in.Nodes[i].Address + servers.NewerTimelineAdvice
		}
		if f := in.forecastFailover(math.MaxUint64); f.Leader != "" {
			return fmt.Sprintf("start %s, or promote %s, which has received the most WAL (with Patroni or SELECT pg_promote())", s.Node, f.Leader)
		}
		return "start " + s.Node
	case in.Mode == Promote && in.findBlockingRival() != nil && (s.Phase == Choose || s.Phase == Maintained):
		return in.adviseOnBlockingRival(in.findBlockingRival())
	case c == nil && in.Mode == Promote && in.findRivalOfStoredLeader() != nil:
		if n := in.findRivalOfStoredLeader(); in.withStoredLeader().mayBeMovedLeader(n) {
			return "add " + in.Stored.Leader + " to nodes again" + adviseOnMovedLeader(n)
		}
		return fmt.Sprintf("start %s; if it is lost, run SELECT pg_promote() on the follower that has received the most WAL, "+
			"and then lsnproxy server adopt with its address", in.Stored.Leader)
	case c == nil || c.Trigger == Observed && in.Mode == Observe:
		return in.adviseOnMissingOrDuplicateLeader()
	case c.Phase == Promotion && s.Phase == Fence:
		return fmt.Sprintf("repair the fence hook, which is retried; or make sure that %s is stopped, and run SELECT pg_promote() on %s", c.Old, c.Target)
	case c.Phase == Promotion && c.Trigger == Switchover && in.hasTargetRefusedPromotion():
		return "wait, because the switchover may be abandoned; if it is still blocked after 30 s: " + in.adviseOnBlockedPromotion()
	case c.Phase == Promotion:
		return in.adviseOnBlockedPromotion()
	}
	var advice []string
	if c.Restored != "" {
		advice = append(advice, c.Old+" has lost WAL; to keep it anyway, "+seeRestoreRecipe,
			"otherwise stop it and its agent before you start any follower, because its WAL can replace theirs")
	} else if old := in.nodeAt(c.Old); old != nil && !old.Dead && (in.mayOldLeaderTargetRival(old) || in.wouldHaveRemainedLeader(old)) {
		advice = append(advice, "to keep "+c.Old+" as the leader, restart it "+asOwnStartRecipe)
	} else if old != nil && !old.Dead && in.isNowFollower(old) && old.Agent {
		advice = append(advice, "to keep "+c.Old+" as the leader, unless it was restored from a backup, restart it "+asOwnStartRecipe)
	} else if old != nil && !old.Dead && old.isAwaitingWAL() {
		advice = append(advice, c.Old+awaitsWALAdvice)
	} else if old != nil && !old.Dead && old.stuckOnLock && !old.isReachable() {
		advice = append(advice, c.Old+lockAdvice)
	} else if old != nil && !old.Dead && old.isStartingOrStopping() && old.AgentProblem == "" {
		advice = append(advice, c.Old+" is starting or stopping, so read its log: a shutdown waits up to wal_sender_timeout for a follower that does not answer")
	} else if old == nil || !old.Dead {
		caveat := in.qualifyLeaderStart()
		if old != nil && !old.isReachable() && old.Agent && old.AgentProblem != "" { // it may have refused the start
			caveat = ownStartCaveat
		}
		advice = append(advice, fmt.Sprintf("start %s, which then remains the leader%s", c.Old, caveat))
		if in.Maintenance && old != nil && old.Agent {
			advice = append(advice, "run lsnproxy maintenance off, so that its agent starts it")
		}
	}
	advice = slices.Concat(in.appendAdviceToStartFollowers(advice), in.adviseRevivingFollowers(), in.adviseMissingPrivileges(), in.adviseOnRestartedRivals())
	if declare := in.adviseDeclaringDead(); declare != "" {
		advice = append(advice, declare)
	}
	alive := *in
	alive.hideDeadNodes()
	n := alive.mostAdvancedFollower()
	if candidates := alive.rankCandidates(); len(c.CatchUps) > 0 && len(candidates) > 0 {
		n = candidates[0]
		advice = append(advice, fmt.Sprintf("let %s stream from %s, which needs free disk space and a pg_hba.conf entry", n.Address, alive.findCatchUpSource().Address))
	}
	if source := alive.findCatchUpSource(); source != nil && in.wasAheadOfLeader(source) {
		n = source
		advice = append(advice, fmt.Sprintf("if %s has replayed another server's WAL, run lsnproxy server dead %[1]s", n.Address),
			fmt.Sprintf("if %s was restored or rebuilt, declare that server dead instead", c.Old))
	}
	if n != nil {
		advice = append(advice, fmt.Sprintf("or accept the loss of the WAL that %s lacks: run SELECT pg_promote() on it, and then lsnproxy server adopt %[1]s --accept-data-loss", n.Address))
	}
	if len(advice) == 0 {
		return `if no follower can be made promotable, see "Keep the data of one server" in docs/disaster-recovery.md`
	}
	return strings.TrimPrefix(strings.Join(advice, "; "), "or ") // the last remedy may be the only one
}

// adviseOnMissingOrDuplicateLeader returns advice on how to get exactly one leader, for setups in which the proxy
// only observes and does not promote.
func (in *Input) adviseOnMissingOrDuplicateLeader() string {
	if older, newer := in.findOpenChoice(); older != nil {
		return fmt.Sprintf("run lsnproxy server adopt with %s or %s, whichever has the data that you want to keep; if that server no longer runs as a primary, %s",
			older.Address, newer.Address, seeChoiceRecipe)
	}
	leaders, denied := 0, false
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.Seen != 0 && !n.Follower && !n.Dead && n.Timeline >= in.Decree.Timeline {
			leaders, denied = leaders+1, denied || n.Denial != ""
		}
	}
	sole, _ := in.findSoleLeader()
	switch {
	case leaders > 1:
		return in.adviseOnSeveralLeaders()
	case sole != nil && in.isClaimDisputed(sole) && in.nodeAt(in.Decree.Change.Old).Seen == 0:
		return fmt.Sprintf("start %[1]s; if it is permanently lost and %[2]s has the right data, remove it from nodes on every proxy", in.Decree.Change.Old, sole.Address)
	case sole != nil && in.isClaimDisputed(sole):
		return fmt.Sprintf("promote %[1]s if its data is right; otherwise: %[2]s", in.Decree.Change.Old, in.adviseOnRejoin(in.nodeAt(in.Decree.Change.Old), sole.Address))
	case denied:
		return "run patronictl list to see what Patroni is waiting for"
	}
	for i := range in.Nodes {
		if in.Nodes[i].isAwaitingWAL() {
			return in.Nodes[i].Address + awaitsWALAdvice
		}
		if advice := in.Nodes[i].adviseOnFailedHealthCheck(); advice != "" {
			return advice
		}
	}
	return "start the leader, or run SELECT pg_promote() on the follower that has received the most WAL"
}

// adviseOnFailedHealthCheck returns what to do if the node's server is running but fails its health check. It
// returns "" otherwise, and for a nil node.
func (n *Node) adviseOnFailedHealthCheck() string {
	if n == nil || servers.AdviceForHealthCheckError(n.Failed) == "" {
		return ""
	}
	return n.Address + ": " + servers.AdviceForHealthCheckError(n.Failed)
}

// appendAdviceToStartFollowers appends the advice to start each unreachable follower, and the agent of each unchecked one.
func (in *Input) appendAdviceToStartFollowers(advice []string) []string {
	for i := range in.Nodes {
		switch n := &in.Nodes[i]; {
		case in.awaitsAgentsCheck(n):
			advice = append(advice, adviseOnUncheckedServer(n))
		case n.Address == in.Decree.Change.Old || n.isReachable() || n.Dead:
		case in.wasRival(n):
			advice = append(advice, n.Address+" has accepted writes and must not start as a follower; to rejoin it or make it the leader, "+seePromotionRecipe)
		case n.stuckOnLock:
			advice = append(advice, n.Address+lockAdvice)
		case n.isAwaitingWAL():
			advice = append(advice, n.Address+awaitsWALAdvice)
		default:
			advice = append(advice, cmp.Or(n.adviseOnFailedHealthCheck(), in.adviseAgainstPlainStart(n), "start "+n.Address))
		}
	}
	return advice
}

// adviseMissingPrivileges returns GRANT advice for the privileges that were found to be missing.
func (in *Input) adviseMissingPrivileges() (advice []string) {
	for _, missing := range []struct {
		do    Do
		grant string
	}{{PromoteNode, "GRANT EXECUTE ON FUNCTION pg_promote"}, {PrepareLeader, "GRANT ALTER SYSTEM ON PARAMETER synchronous_standby_names, default_transaction_read_only"}} {
		if slices.ContainsFunc(in.Nodes, func(n Node) bool { return strings.Contains(n.Refused[missing.do], "permission denied") }) {
			advice = append(advice, missing.grant+" to the role in failover.user")
		}
	}
	if slices.ContainsFunc(in.Nodes, func(n Node) bool { return strings.Contains(n.Refused[PrepareLeader], alterSystemRefusal) }) {
		advice = append(advice, "set allow_alter_system = on in postgresql.conf on every server, and reload")
	}
	return advice
}

// adviseOnSyncStandbyNames says how to make the reachable followers the leader's synchronous standbys.
func (in *Input) adviseOnSyncStandbyNames(leader string) string {
	var names []string
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.isReachable() && in.inCluster(n) && n.Follower {
			names = append(names, `"`+strings.NewReplacer(`"`, `""`, "'", "''").Replace(n.Name)+`"`)
		}
	}
	if len(names) == 0 {
		return "once a follower runs, name it in synchronous_standby_names on " + leader
	}
	return fmt.Sprintf("on %s: ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (%s)'; SELECT pg_reload_conf()", leader, strings.Join(names, ", "))
}

// mostAdvancedFollower returns the promotable follower with the highest receive LSN, or nil.
func (in *Input) mostAdvancedFollower() (best *Node) {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.isPromotable(n) && (best == nil || n.Received > best.Received) {
			best = n
		}
	}
	return best
}

// missingStandbyNames returns the names in synchronous_standby_names for which no standby is streaming.
// The argument lists the standbys that are synchronous now. With ANY, every streaming standby is
// synchronous. With FIRST, a standby listed after the synchronous ones may be streaming as a
// potential standby, so it counts as missing only if there are too few synchronous standbys.
func (r syncStandbyConfig) missingStandbyNames(currentSyncStandbys []string) (names []string) {
	last := len(r.names) - 1
	if !r.any && len(currentSyncStandbys) >= r.count {
		for last >= 0 && !containsFold(currentSyncStandbys, r.names[last]) {
			last--
		}
	}
	for _, name := range r.names[:last+1] {
		if name != "*" && !containsFold(currentSyncStandbys, name) {
			names = append(names, name)
		}
	}
	return names
}

// Concern is a warning about a node while the cluster has a leader, with a suggested action.
type Concern struct {
	Node   string
	Why    string
	Remedy string
}

// findWarnings returns warnings about nodes that do not follow the leader, missing privileges and
// missing synchronous standbys.
func (in *Input) findWarnings() (all []Concern) {
	leader := in.nodeAt(in.Decree.Leader)
	all = in.deadServerWarnings()
	if leader == nil || in.Decree.Change != nil {
		return all
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		led := n.Seen != 0 && in.inCluster(n) && !n.Follower && n.Timeline < in.Decree.Timeline
		switch {
		case n == leader, n.Dead:
		case n.isReachable() && in.inCluster(n) && n.Timeline > in.Decree.Timeline && !in.hasLeaderAnsweredSince(0):
			all = append(all, Concern{
				n.Address, fmt.Sprintf("is on timeline %d, and this proxy cannot confirm that %s leads timeline %d", n.Timeline, leader.Address, in.Decree.Timeline),
				"this proxy may have missed a leader change, or cannot check that server: find out which one leads before you change either",
			})
		case in.isRival(n):
			all = append(all, in.warnOfRival(n))
		case n.WasAhead && !in.isManagedByPatroni():
			all = append(all, Concern{n.Address, "had WAL that the leader lacked", agentproto.AheadAdvice})
		case n.isReachable() && in.inCluster(n) && n.Follower && n.Timeline > in.Decree.Timeline:
			all = append(all, Concern{
				n.Address, fmt.Sprintf("follows timeline %d, but the leader is on timeline %d", n.Timeline, in.Decree.Timeline),
				adviseOnRemovingTimeline(n.Timeline) + "; then: " + in.adviseOnRejoin(n, leader.Address),
			})
		case in.awaitsAgentsCheck(n):
			all = append(all, Concern{n.Address, uncheckedProblem, adviseOnUncheckedServer(n)})
		case led:
			all = append(all, Concern{n.Address, fmt.Sprintf("former leader on old timeline %d", n.Timeline), in.adviseOnRejoin(n, leader.Address)})
		case in.certainlyNeedsRejoin(n):
			all = append(all, Concern{n.Address, fmt.Sprintf("has replayed WAL that diverges from timeline %d", in.Decree.Timeline), in.adviseOnRejoin(n, leader.Address)})
		case n.Failed != "" && n.stuckOnLock:
			all = append(all, Concern{
				n.Address, "keeps a lock that it has replayed, and does not stream; the health check fails: " + n.Failed,
				"if that lasts, and its replay is not paused or delayed on purpose, " + RejoinCommand(n.Address, leader.Address),
			})
		case n.adviseOnFailedHealthCheck() != "":
			all = append(all, Concern{n.Address, "the health check fails: " + n.Failed, servers.AdviceForHealthCheckError(n.Failed)})
		case n.Failed != "":
			all = append(all, Concern{n.Address, "unreachable: " + n.Failed, in.adviseOnUnreachableNode(n, leader.Address)})
		case n.insideRecord:
			all = append(all, Concern{n.Address, splitRecordProblem, in.adviseOnRejoin(n, leader.Address)})
		case in.explainLimitPause(n) != "":
			all = append(all, Concern{n.Address, in.explainLimitPause(n), "raise the setting there, and restart that server"})
		case n.Follower && n.invalidConninfo && !n.Streaming:
			all = append(all, Concern{n.Address, "cannot stream, because its primary_conninfo has a syntax error", "correct that setting, and reload the server"})
		case n.Held && !n.Streaming:
			all = append(all, Concern{n.Address, "cannot reconnect while its replay is paused", "run SELECT pg_wal_replay_resume() on it"})
		case !n.Streaming && n.restoreTime > max(in.Timeout, in.Now.Since(n.lastProgress())/2):
			all = append(all, Concern{n.Address, "waits for restore_command, and does not stream meanwhile", "check the WAL archive, and end the command if it hangs"})
		case n.isReachable() && in.inCluster(n) && n.Follower && !n.Streaming && n.Timeline < in.Decree.Timeline && (n.Delayed || !in.lacksSlot(n)):
			advice := "point its primary_conninfo to " + leader.Address + " and check its log"
			if n.Delayed && n.Upstream == leader.Address {
				advice = "wait until its delay has passed; if its log then says that the leader has removed WAL, run lsnproxy rejoin on its host"
			}
			all = append(all, Concern{n.Address, fmt.Sprintf("not streaming timeline %d", in.Decree.Timeline), advice})
		case in.lacksSlot(n) && !n.Delayed:
			all = append(all, Concern{n.Address, "cannot stream, because the leader lacks its replication slot " + n.Slot + ", or has invalidated it", in.adviseOnRejoin(n, leader.Address)})
		case in.inCluster(n) && in.seemsToStreamFromOutside(n):
			all = append(all, Concern{
				n.Address, "streams from " + n.Sender + ", but no node sends it WAL",
				"if that server is a copy, stop the follower before it can be promoted, and rebuild it with lsnproxy clone --replace",
			})
		}
		if why := n.Refused[RepointNode]; why != "" && !isConnectionFailure(why) && in.isNowFollower(n) && !n.Dead && n.Upstream != leader.Address {
			all = append(all, Concern{n.Address, "could not be repointed: " + why, "correct that, or point its primary_conninfo to " + leader.Address})
		}
		if n.fixedTimeline && !n.HasTarget && in.isNowFollower(n) && !n.Dead {
			all = append(all, Concern{n.Address, "cannot follow a new leader, because its recovery_target_timeline is not latest", "remove that setting, and restart the server"})
		}
	}
	all = append(all, in.warnOfLeftoverSlots()...)
	if grants := in.adviseMissingPrivileges(); len(grants) > 0 {
		all = append(all, Concern{leader.Address, "failover.user lacks privileges that a failover needs", strings.Join(grants, "; ")})
	}
	if c, ok := in.warnOfSlotLoss(leader); ok {
		all = append(all, c)
	}
	if c, ok := leader.warnOfArchiveFailure(); ok {
		all = append(all, c)
	}
	all = slices.Concat(all, in.warnOfArchiveModeOff(leader), in.warnOfFollowersStandbyNames(leader))
	if in.isLimitReached() {
		all = append(all, Concern{leader.Address, in.describeLimit(), limitRemedy})
	}
	if c, ok := in.missingStandbyWarning(leader); ok {
		all = append(all, c)
	}
	return all
}

// missingStandbyWarning returns a warning if standbys listed in the leader's
// synchronous_standby_names are not streaming.
func (in *Input) missingStandbyWarning(leader *Node) (Concern, bool) {
	sync := in.newLeaderChange(Failover, "").Sync
	r, ok := parseSyncStandbyNames(sync.Names)
	if !ok || !leader.isReachable() || len(sync.Now) >= len(in.Nodes)-1 {
		return Concern{}, false
	}
	absent := slices.DeleteFunc(r.missingStandbyNames(sync.Now), func(name string) bool { return strings.EqualFold(name, leader.Name) })
	why := fmt.Sprintf("synchronous_standby_names is %s, but no standby streams as %s", sync.Names, strings.Join(absent, ", "))
	remedy := "bring that standby back, or set its cluster_name or application_name to that name"
	if len(sync.Now) < r.count {
		if len(absent) == 0 {
			why = fmt.Sprintf("synchronous_standby_names is %s, but the number of synchronous standbys is only %d", sync.Names, len(sync.Now))
		}
		why += ": every commit waits"
	} else if len(absent) == 0 {
		return Concern{}, false
	}
	return Concern{leader.Address, why, remedy}, true
}

// RejoinCommand returns advice that contains the "lsnproxy rejoin" command for making the given
// node a follower of the given leader.
func RejoinCommand(node, leader string) string {
	_, host, port, _ := servers.SplitAddress(leader) // the address was validated with the configuration
	return fmt.Sprintf(`on the host of %s: lsnproxy rejoin --data DIR --source "host=%s port=%s user=..."`, node, host, port)
}
