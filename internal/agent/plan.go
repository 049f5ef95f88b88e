package agent

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// action is a repair.
type action string

const (
	doNothing      action = ""
	verify         action = "verify the server's address"
	writeGuard     action = "update standby.signal"
	removeGuard    action = "remove standby.signal"
	emptyGuard     action = "clear standby.signal" // the server has become an ordinary follower
	restoreSignal  action = "put standby.signal back"
	clearRecord    action = "record that the server has skipped no WAL"
	removeSignal   action = "remove a signal file"
	stopLeader     action = "stop the server"
	stopFollower   action = "stop the follower"
	stopForBacklog action = "stop the former leader"
	shutDown       action = "shut the server down"
	startServer    action = "start the server as a follower"
	resumeLeader   action = "start the server as the leader"
	rejoin         action = "rejoin the server"
	needPerson     action = "leave the server to an operator"
)

// situation is the input of planRepair.
type situation struct {
	state
	now time.Time

	guard        guard // see readGuard
	hasGuard     bool  // the server is or was a leader, and has not followed another since
	hasLeftovers bool  // such a server may have files that only a rejoin deals with
	backlog      backlogState

	owesGuard       bool // the server was seen as a leader without its guard, and nobody has replaced its directory since
	guardedInWindow bool // the stopped leader got its guard during a maintenance window, which may still be open, and has not been replaced
	signal          signalWatch

	busy          bool // an operator's lsnproxy command is working on the data directory
	toldToStop    bool // someone, such as a fence hook, waits for the suspended server to shut down
	tampered      bool // another program has changed the stopped server's files, or some are missing
	interrupted   bool // an unfinished rejoin forbids starting the server
	refused       bool // see rejoiner.WasRefused
	justCopied    bool // see rejoiner.IsUnstartedBackup
	skippedWAL    bool // see rejoiner.MayHaveSkipped
	cannotSkipWAL bool // see rejoiner.CannotSkip

	startChecked bool         // checkStart has passed in the previous situation
	startFailed  bool         // the latest attempt to start or rejoin the server failed
	cannotRejoin bool         // that attempt was a rejoin that could not begin, for example without a free connection
	lacksRoom    bool         // it found the disk full, while the server has WAL that is not archived
	resumeFailed bool         // the server cannot start as the leader of its timeline again
	stoppedByUs  bool         // the agent has stopped the server
	shutDownAt   time.Time    // when it last began a shutdown for a switchover
	shutDownPID  int          // the postmaster of that shutdown
	repairedAt   time.Time    // when the agent last started or rejoined the server
	resumedAt    [2]time.Time // the last two times that it started the server as the leader, the latest first
}

// suspendedTimeouts is how many times failover.timeout a server stays suspended in the hope that its
// lease returns. Its clients hang meanwhile.
const suspendedTimeouts = 3

// crashLoopTimeouts is the time, in multiples of failover.timeout, within which a leader's third crash
// leads to a failover.
const crashLoopTimeouts = 20

// planRepair returns the next repair and the reason for it.
func planRepair(s *situation) (action, string) {
	switch forGuard, why := s.planGuard(); {
	case !s.active:
		if s.order.Coordinator && s.hasGuard && s.server.writable {
			return removeGuard, "failover.mode is observe"
		}
		return doNothing, ""
	case s.busy && !s.server.writable:
		return doNothing, ""
	case !s.verified && (s.server.ready || s.server.pid == 0 || s.awaitsWAL):
		return verify, ""
	case !s.verified:
		return doNothing, ""
	case s.mayHoldUpFailover():
		return stopLeader, "its shutdown for a switchover has not ended, and a failover may need the server"
	case s.server.writable:
		return s.planForLeader()
	case s.order.Resume != 0 && s.wantsToResume() && s.hasLease(s.now) && s.orderedAt.After(s.serverChanged):
		return resumeLeader, "no other server has replaced it"
	case forGuard != doNothing:
		return forGuard, why
	case s.skippedWAL && s.server.runsAsFollower() && !s.server.singleUser:
		return stopFollower, skippedWALReason
	case s.skippedWAL && s.server.pid == 0 && s.hasCurrentOrder(s.now) && s.order.Maintenance:
		return needPerson, skippedWALReason + ": run lsnproxy rejoin on this host, or end the maintenance window"
	case s.cannotSkipWAL && s.server.runsAsFollower():
		return clearRecord, ""
	case s.hasCurrentOrder(s.now) && (s.order.Maintenance || s.order.ShutDown), s.server.singleUser:
		return doNothing, ""
	case s.server.pid == 0:
		return s.holdIfAhead(s.planForStoppedServer())
	default:
		return s.holdIfAhead(s.planForFollower())
	}
}

// mayHoldUpFailover reports whether the server is still shutting down for a switchover, while that leader change or a later
// one finds no target, or has lost it. It may wait for a standby or the archive, also after its shutdown checkpoint.
func (s *situation) mayHoldUpFailover() bool {
	o := &s.order
	undecided := s.hasCurrentOrder(s.now) && !o.ShutDown && (o.Fence == "" || o.TargetLost) && o.OtherLeader == "" && o.Timeline >= s.server.timeline
	overdue := s.now.Sub(s.shutDownAt) >= 2*s.timeout && s.now.Sub(s.repairedAt) >= s.timeout // a later change ends the rejoin
	return undecided && overdue && !o.Maintenance && s.server.stopping && s.shutDownPID != 0 && s.server.pid == s.shutDownPID
}

// holdIfAhead leaves a follower that was ahead of the leader to an operator. Streaming may have replaced
// its last WAL segment with the leader's, which a restart never notices, and a rejoin not always.
func (s *situation) holdIfAhead(next action, why string) (action, string) {
	if s.order.WasAhead && (next == rejoin || next == startServer) {
		return needPerson, "the server had WAL that the leader lacked: " + agentproto.AheadAdvice
	}
	return next, why
}

func (s *situation) planForLeader() (action, string) {
	current := s.hasCurrentOrder(s.now)
	switch {
	case s.server.pid == 0:
		return stopLeader, "backends have outlived the postmaster"
	case s.isSuspended() && s.order.Fence != "" && (s.order.OtherLeader != "" || s.order.Dead || s.server.becomesLeader || s.toldToStop):
		return stopLeader, s.order.Fence
	case s.isSuspended() && s.now.Sub(s.suspendedAt) >= suspendedTimeouts*s.timeout:
		return stopLeader, "its lease has not returned"
	case s.server.ready && (s.server.hasRecoverySignal || s.server.hasPromoteSignal):
		return removeSignal, "a promotion can leave it behind"
	case current && s.order.ShutDown && !s.server.stopping:
		return shutDown, "a switchover replaces it"
	}
	return s.planGuard()
}

// startDelay leaves time for a restart by an operator or a service manager. After a deliberate
// shutdown, it also lets a failover choose another server.
func (s *situation) startDelay() time.Duration {
	switch {
	case s.stoppedByUs:
		return 0
	case s.server.clean:
		return 2 * s.timeout
	}
	return s.timeout / 3
}

// wantsToResume reports whether the agent would start the server as the leader again, if the
// coordinator allowed it. It asks a moment before it would start the server as a follower.
func (s *situation) wantsToResume() bool {
	switch {
	case !s.active || !s.verified || !s.hasGuard || s.guard.Rival || s.server.writable || s.server.stopping || s.order.OtherLeader != "" || s.order.ShutDown:
		return false
	case s.busy || s.server.singleUser || s.tampered || s.interrupted || s.server.isRestoring || s.resumeFailed || s.signal.requested:
		return false
	case s.guard.ShutDownPID == 0 && s.now.Sub(s.resumedAt[1]) < crashLoopTimeouts*s.timeout:
		return false
	}
	return s.server.pid != 0 || !s.order.Maintenance && s.now.Sub(s.serverChanged) >= s.startDelay()-3*s.pollInterval()
}

func (s *situation) planForStoppedServer() (action, string) {
	current := s.hasCurrentOrder(s.now)
	hasLeader := current && s.order.OtherLeader != ""
	switch {
	case s.server.isStoppedLeader() && s.holdsOtherCluster():
		return needPerson, "the data directory now holds another cluster"
	case s.server.isStoppedLeader() && !s.interrupted && !s.tampered:
		return doNothing, "" // someone may restart it as the leader
	case s.order.Dead, s.mayBeStoppedForWork(), s.now.Sub(s.serverChanged) < s.startDelay(), hasLeader && s.order.Recording:
		return doNothing, ""
	case current && s.hasGuard && !hasLeader && min(s.now.Sub(s.serverChanged), s.now.Sub(s.windowEndedAt)) < s.timeout/3:
		return doNothing, "" // the coordinator is about to let it resume, or to name its successor
	case s.server.system == 0:
		return needPerson, "the data directory has no readable control file; lsnproxy clone fills an empty one"
	case s.tampered:
		return needPerson, "another program has changed the stopped server's files, or a tablespace or other directory is missing; when the files are complete, start the server yourself"
	case s.order.Restored, s.guard.Restored && !current:
		return needPerson, "the server was restored, and its WAL could replace a follower's: do not start it before another server is the leader"
	case s.interrupted && hasLeader:
		return rejoin, "an earlier rejoin was interrupted"
	case s.interrupted:
		return doNothing, ""
	case s.server.isRestoring:
		return needPerson, `the data directory has backup_label or recovery.signal; after a crash during an exclusive backup, see "Limits" in docs/agent.md; otherwise, when the backup is restored, start the server yourself`
	case !s.server.hasStandbySignal:
		return needPerson, `the follower has no standby.signal; create that file, or after a failed promotion see "Limits" in docs/agent.md`
	case hasLeader && (s.skippedWAL || s.hasGuard && !s.mustUndoStop()):
		return s.planForReplacedLeader()
	case s.skippedWAL:
		return needPerson, skippedWALReason + `: it is rejoined when there is a leader; if a failover waits for it, see "A crash soon after a promotion" in docs/rejoin.md`
	case s.refused && hasLeader:
		return rejoin, "the latest rejoin was refused or has failed"
	case s.refused: // it could follow a newer timeline from the archive, and remove its own WAL
		return needPerson, "the server may have commits that the last leader lacked, and a start can discard them, or a rejoin has found a volume missing: mount all its volumes and copy its data directory before you start it yourself"
	case hasLeader && s.cannotRejoin: // commits that wait for this server may hold all of the leader's connections
		return startServer, "it could not be rejoined"
	case hasLeader && s.startFailed && s.justCopied && s.server.timeline == s.order.Timeline:
		return startServer, "it has not started since its base backup" // each further rejoin could keep another copy
	case hasLeader && s.startFailed:
		return rejoin, "the server does not start, or could not be rejoined"
	case hasLeader && !s.server.clean && s.server.timeline < s.order.Timeline:
		// A start would follow the leader even if the server has changed files for WAL that the leader lacks.
		return rejoin, "the server crashed before it followed " + s.order.OtherLeader
	case s.guard.Rival:
		return needPerson, "the server has accepted writes beside the leader, so it is started only after it has rejoined one"
	case !current && s.knowsLaterTimeline(): // a former leader could follow that timeline from the archive, and remove its own WAL
	case current || s.hasGuard:
		return startServer, "it is stopped"
	}
	return doNothing, ""
}

// mayBeStoppedForWork reports whether someone may have stopped the server in a maintenance window, which only a
// coordinator can rule out. The agent may have restarted since the window opened, or never have heard of it.
func (s *situation) mayBeStoppedForWork() bool {
	return !s.hasCurrentOrder(s.now) && !s.stoppedByUs && (s.server.clean || s.order.Maintenance)
}

// knowsLaterTimeline reports whether a coordinator has named a timeline after the one that the server has led.
func (s *situation) knowsLaterTimeline() bool { return s.order.Timeline > s.guard.Timeline }

// planForReplacedLeader does not undo a promotion or a point-in-time recovery, even one without commits.
func (s *situation) planForReplacedLeader() (action, string) {
	if s.guard.Promoted || s.guard.Timeline > s.order.Timeline {
		return needPerson, "someone has promoted or restored the server: run lsnproxy rejoin on this host to make it a follower, " +
			"or see docs/disaster-recovery.md to make it the leader"
	}
	return rejoin, s.order.OtherLeader + " is the leader"
}

func (s *situation) planForFollower() (action, string) {
	switch {
	case s.hasCurrentOrder(s.now) && s.order.Restored && s.server.hasStandbySignal && !s.server.isRestoring:
		return stopFollower, "it is a restored leader, whose WAL could replace a follower's"
	case s.hasCurrentOrder(s.now) && s.server.lostSignalOn != 0 && s.server.lostSignalOn <= max(s.server.checkpointTimeline, s.order.Timeline):
		return restoreSignal, "without it, a promotion crashes the follower, and a restart makes it a leader"
	case !s.hasCurrentOrder(s.now) || s.order.OtherLeader == "" || s.order.Dead || s.order.Recording || s.server.isRestoring:
	case s.hasGuard && s.order.Following && !s.hasLeftovers && !s.guard.Rival && s.guard.NoCheckpointOn == 0:
		return emptyGuard, "the server follows " + s.order.OtherLeader
	case s.hasGuard && s.guard.Promoted && s.server.hasStandbySignal:
		return stopFollower, "someone has promoted or restored the server, and its WAL could pass for the leader's"
	case s.hasGuard && s.lacksRoom && s.server.hasStandbySignal:
		return stopFollower, "the disk is too full for a rejoin, and a restartpoint would delete WAL that is not archived"
	case s.needsStopForBacklog():
		return stopForBacklog, "it needs a rejoin, and a restartpoint would delete WAL that is not archived"
	case s.hasGuard:
		return s.planForReplacedLeader()
	case s.order.Rejoin != "" && s.orderedAt.Sub(s.repairedAt) > s.timeout: // the coordinator has checked the server since
		return rejoin, s.order.Rejoin
	}
	return doNothing, ""
}

// mayDiscard is the agent's last check before a rewind, a copy or a start. It reports whether a recorded leader
// change gave up the commit. One failover.timeout allows for the difference between the hosts' clocks.
func (s *state) mayDiscard(c rejoiner.DivergedCommit) bool {
	return slices.ContainsFunc(s.order.Losses, func(l agentproto.Loss) bool {
		return c.Branch == l.Branch && c.Timeline <= l.Timeline && c.End > l.Expected && uint64(c.End-c.Branch) <= l.Bytes &&
			c.Time.Before(s.orderedAt.Add(s.timeout-l.Age))
	})
}
