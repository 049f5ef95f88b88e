package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// maxRetryDelay limits the growing delay between attempts of a repair that keeps failing.
const maxRetryDelay = time.Minute

const startByHandAdvice = `if it should lead, see "Start the leader yourself" in docs/agent.md`

// repairer is the state of the goroutine that carries out repairs.
type repairer struct {
	*agent
	situation        situation
	situationChanged <-chan struct{} // closed when its state is outdated

	attempts map[action]attempt
	epoch    uint64 // the epoch in which the attempts were made

	// quietSince is when a server process or lsnproxy last had a reason to change the server's files.
	quietSince time.Time
	processes  bool      // the server had processes at the last look
	rebuilding bool      // at the last look, an lsnproxy command was working on files that another program had changed
	lastWrite  time.Time // the result of findLastWrite before the latest attempt to use the stopped server's files
	walFiles   []string  // the WAL files before any foreign change of pg_wal

	dirs knownDirs

	startedAt time.Time // when the agent last began a start as a follower whose outcome is unknown

	stuckAt time.Time // when isStuckOnLock was last true for the current postmaster

	checkedStart bool                 // checkStart has passed since the situation was last updated
	skipVerdict  rejoiner.SkipVerdict // final unless it is HasNotFollowed
}

// attempt delays the next run of an action. A start or a rejoin that succeeded counts too, because
// the server may fail again at once.
type attempt struct {
	notBefore time.Time
	delay     time.Duration
}

func (a *agent) newRepairer() *repairer {
	return &repairer{agent: a, attempts: map[action]attempt{}, processes: true, skipVerdict: rejoiner.HasNotFollowed}
}

func (r *repairer) run(ctx context.Context) {
	for ctx.Err() == nil {
		r.updateSituation(ctx)
		s := &r.situation
		next, why := planRepair(s)
		if next == doNothing && s.problem != "" && (s.server.ready && s.order.Rejoin == "" || !s.active) {
			r.setProblem("")
		}
		if next == doNothing || s.now.Before(r.attempts[next].notBefore) {
			if s.needsBacklogCopy(doNothing) {
				r.copyBacklog(ctx)
			}
			sleep(ctx, s.pollInterval()/2, r.situationChanged)
			continue
		}
		err := r.carryOut(ctx, next, why)
		if next != verify { // the agent's own change is no request
			s.signal.modified = readSignalTime(r.Data)
		}
		r.observeServer()
		if ctx.Err() == nil && !errors.Is(err, errServerChanged) && !errors.Is(err, rejoiner.ErrBusy) {
			r.recordResult(next, err)
		} else {
			sleep(ctx, s.pollInterval()/2, nil)
		}
	}
}

// updateSituation refreshes the input of planRepair.
func (r *repairer) updateSituation(ctx context.Context) {
	s, job := &r.situation, r.newRejoin("")
	was := s.server
	s.state, r.situationChanged = r.snapshot()
	s.now = time.Now()
	s.startChecked, r.checkedStart = r.checkedStart && s.order.Epoch == r.epoch, false
	s.guard, s.hasGuard = readGuard(r.Data, r.Node)
	if s.shutDownPID == 0 && s.server.stopping && s.guard.ShutDownPID == s.server.pid {
		s.stoppedByUs, s.shutDownAt, s.shutDownPID = true, s.now, s.server.pid
	}
	s.toldToStop = s.isSuspended() && (hasPendingShutdownSignal(s.server.pid) || s.server.stopping && s.server.pid != s.shutDownPID)
	s.hasLeftovers = s.hasGuard && !s.server.writable && (s.archiveMode == "on" || s.archiveMode == "always" || job.HasLeftovers())
	if s.hasGuard && !s.server.writable {
		s.backlog.marked = job.HasUnarchivedWAL()
	} else {
		s.backlog = backlogState{}
	}
	s.busy = s.active && !s.server.writable && job.IsBusy()
	s.interrupted, s.refused, s.justCopied = false, false, false
	if s.server.pid == 0 && s.active {
		s.interrupted, _ = job.Interrupted(ctx) // starting the server checks this again
		s.refused, s.justCopied = rejoiner.WasRefused(r.Data), rejoiner.IsUnstartedBackup(r.Data)
	}
	r.updateSkippedWAL(ctx)
	s.tampered = r.detectTampering()
	s.trackGuard()
	s.signal.update(s.findLeadingPID(), readSignalTime(r.Data))
	r.setUntouchedPID(s.findUntouchedPID())
	if s.server.ready && !s.isSuspended() {
		s.startFailed, s.cannotRejoin, s.stoppedByUs = false, false, false
		s.resumeFailed = s.resumeFailed && !s.server.writable
	}
	r.trackStart()
	if s.server.pid != was.pid {
		s.lacksRoom, r.stuckAt = false, time.Time{}
		delete(r.attempts, verify)
		delete(r.attempts, needPerson)
	}
	if s.order.Epoch != r.epoch { // a repair may succeed with another leader
		r.epoch = s.order.Epoch
		clear(r.attempts)
	}
	var resume uint32
	if s.wantsToResume() {
		resume = s.guard.Timeline
	}
	locked := s.active && !s.server.writable && !s.order.Following && r.wasRecentlyStuckOnLock()
	wasRival, demoted := s.guard.Rival, s.signal.requested || !s.hasGuard && (s.server.hasStandbySignal || s.server.lostSignalOn != 0)
	if resume != s.resume || locked != s.stuckOnLock || wasRival != s.wasRival || demoted != s.demoted {
		r.update(func(s *state) bool {
			s.resume, s.stuckOnLock, s.wasRival, s.demoted = resume, locked, wasRival, demoted
			return true
		})
	}
}

// detectTampering reports whether another program has changed the files of the stopped server, as it
// does while it fills the directory from a backup.
func (r *repairer) detectTampering() bool {
	s := &r.situation
	rebuilt := r.rebuilding && rejoiner.RejoinedAt(r.Data).After(r.quietSince)
	if r.rebuilding = s.tampered && s.busy && s.server.pid == 0; r.rebuilding {
		return true // the command may fail, and leave the files as they are
	}
	replaced := r.dirs.update(r.Data, s.server.pid) && !s.busy && !s.interrupted
	if s.server.pid != 0 || s.busy || r.processes || rebuilt {
		r.processes = s.server.pid != 0 || s.busy || len(identifyDirectory(r.Data).findServerProcesses()) > 0
		r.quietSince = time.Now()
		return !r.processes && r.hasForeignWALChange() || replaced
	}
	last, complete := findLastChange(r.Data)
	return r.hasForeignWALChange() || replaced || !complete && !s.interrupted || r.isForeignChange(last) || r.isForeignChange(r.lastWrite)
}

func (r *repairer) isForeignChange(at time.Time) bool {
	return at.After(r.quietSince) && at.After(rejoiner.RejoinedAt(r.Data))
}

func (r *repairer) carryOut(ctx context.Context, next action, why string) error {
	s := &r.situation
	if !s.busy { // the repair may stop a postmaster that has accepted no login yet
		r.recordServerEnv(s.server)
	}
	switch {
	case next == verify:
		return r.verifyNode(ctx)
	case next == needPerson:
		return errors.New(why)
	case s.server.pid == 0 && !s.server.writable:
		if err := r.checkNoOtherServer(ctx, s.timeout/3); err != nil {
			return err
		}
		if next == startServer || next == resumeLeader || next == rejoin { // a copy over existing files changes no directory
			if r.lastWrite = findLastWrite(r.Data); r.isForeignChange(r.lastWrite) {
				return errServerChanged
			}
		}
	case next == stopForBacklog, next == rejoin: // commits may need the running server
		if err := r.checkRestart(ctx, &s.state); err != nil {
			return err
		}
	case next == resumeLeader: // a copy of the leader's host has its guard, and may not have been tested yet
		limited, cancel := context.WithTimeout(ctx, s.timeout/3)
		defer cancel()
		if err := r.verifyRunningServer(limited); mayBeOtherServer(err) && !(mayComeFromLockedLogins(err) && r.wasRecentlyStuckOnLock()) {
			return fmt.Errorf("another server may be running at %s: %w", r.Node, err)
		}
	}
	mayStillLead := next == startServer && s.hasGuard && !s.knowsLaterTimeline()
	// As a follower, it would replace its WAL with that in the archive, which may or may not be a new leader's.
	if mayStillLead && errors.Is(r.newRejoin("").CheckArchive(ctx, s.guard.Timeline, true, rejoiner.BriefArchiveCheck), rejoiner.ErrForeignWAL) {
		return errors.New("the archive has WAL that the server did not write, so it waits until the proxies know the leader; " + startByHandAdvice)
	}
	if s.needsBacklogCopy(next) && r.copyBacklog(ctx) {
		return errServerChanged
	}
	if next == startServer && !s.startChecked {
		if err := r.runWhileLeaderIs(ctx, s.order.OtherLeader, r.checkStart); err != nil {
			return err
		}
	}
	r.Log.Info("agent: "+string(next), "why", why)
	switch next {
	case writeGuard:
		s.guardedInWindow = s.order.Maintenance && !s.server.writable
		return r.writeGuard(&s.state)
	case removeSignal:
		if s.server.hasPromoteSignal {
			return os.RemoveAll(filepath.Join(r.Data, promoteSignalFile))
		}
		return os.RemoveAll(filepath.Join(r.Data, recoverySignalFile))
	case removeGuard:
		s.owesGuard = true // trackGuard does not take a stopped server with changed files for the leader
		return removeStandbySignal(r.Data)
	case restoreSignal:
		return writeStandbySignal(r.Data, nil, false)
	case clearRecord:
		return clearPromotionRecord(r.Data, s.guard)
	case emptyGuard:
		return errors.Join(r.newRejoin("").RecordFinishedTimeline(s.guard.Led), writeStandbySignal(r.Data, nil, false))
	case stopLeader:
		s.stoppedByUs = true
		s.signal.requested = s.signal.requested && (s.toldToStop || s.server.stopping) // a fence is not the operator's restart
		return r.stopLeader(&s.state)
	case stopForBacklog:
		s.backlog.stoppedPID = s.server.pid
		fallthrough
	case stopFollower:
		s.stoppedByUs = true
		return killServer(r.Data)
	case shutDown:
		s.stoppedByUs, s.shutDownAt, s.shutDownPID = true, time.Now(), s.server.pid
		return r.shutDownLeader(ctx, &s.state)
	}
	run := map[action]func(context.Context, string) error{startServer: r.startAsFollower, resumeLeader: r.resumeLeader, rejoin: r.rejoinLeader}[next]
	began := time.Now()
	err := r.runWhileLeaderIs(ctx, s.order.OtherLeader, run)
	if r.startedAt = (time.Time{}); next == startServer && err == nil {
		r.startedAt = began
	}
	s.repairedAt = time.Now()
	if next == startServer && err == nil && s.untouchedPID != 0 {
		r.setUntouchedPID(readServerState(r.Data).pid)
	} else {
		r.setUntouchedPID(0)
	}
	r.processes = !errors.Is(err, errServerChanged) // otherwise detectTampering must see that change
	if now, _ := r.snapshot(); now.serverChanged.After(s.serverChanged) {
		s.stoppedByUs = false // it has run since, and an operator may have stopped it
	}
	if errors.Is(err, errResumeWithdrawn) {
		return errServerChanged // plan again
	}
	if next == resumeLeader {
		if s.resumeFailed = err != nil; s.guard.ShutDownPID == 0 { // an abandoned switchover is no crash
			s.resumedAt = [2]time.Time{s.repairedAt, s.resumedAt[0]}
		}
	} else {
		startWouldHarm := errors.Is(err, rejoiner.ErrForeignWAL) || errors.Is(err, rejoiner.ErrMissingVolume)
		s.startFailed, s.cannotRejoin = err != nil, errors.As(err, new(rejoiner.NotBegunError)) && !startWouldHarm
		s.lacksRoom = errors.Is(err, syscall.ENOSPC) && r.newRejoin("").HasUnarchivedWAL()
	}
	if err != nil && mayStillLead {
		return fmt.Errorf("%w; %s", err, startByHandAdvice)
	}
	return err
}

// recordResult reports a failure, and delays the next attempt of the action.
func (r *repairer) recordResult(done action, err error) {
	if err == nil && done != startServer && done != rejoin {
		delete(r.attempts, done)
		return
	}
	last, now := r.attempts[done], time.Now()
	delay := r.situation.timeout / 3
	if r.situation.now.Sub(last.notBefore) < r.situation.timeout {
		delay = min(2*last.delay, maxRetryDelay)
	}
	r.attempts[done] = attempt{now.Add(delay), delay}
	switch {
	case err == nil:
		r.setProblem("")
	case done == needPerson:
		r.Log.Error("the server needs an operator", "why", err)
		r.setProblem(err.Error())
	default:
		r.Log.Error("could not "+string(done), "error", err, "retry_in", delay)
		r.setProblem(fmt.Sprintf("could not %s: %v", done, err))
	}
}

func (a *agent) setProblem(text string) {
	a.update(func(s *state) bool { s.problem = text; return false })
}

// runWhileLeaderIs calls f with the leader's address, which may be empty. It cancels f if a different
// server becomes the leader, or if the server is suspended, since the repair must then be planned again.
func (r *repairer) runWhileLeaderIs(ctx context.Context, leader string, f func(ctx context.Context, leader string) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() {
		for ctx.Err() == nil {
			s, changed := r.snapshot()
			if now := s.order.OtherLeader; now != "" && now != leader {
				cancel(fmt.Errorf("%s has become the leader", now))
			} else if s.isSuspended() && s.server.writable {
				cancel(errors.New("the server was fenced"))
			}
			sleep(ctx, s.timeout, changed)
		}
	})
	return f(ctx, leader)
}

func (a *agent) newRejoin(source string) *rejoiner.Rejoin {
	s, _ := a.snapshot()
	return &rejoiner.Rejoin{
		Data: a.Data, Source: source, Bin: a.Bin, Config: a.ServerConfig, Unattended: true, KeepAll: true, DeleteRedundant: true,
		Env: a.serverVariables(&s), Log: a.Log, NoSync: a.NoSync, Command: a.Command,
	}
}

// start starts the stopped server.
func (r *repairer) start(ctx context.Context, _ string) error {
	if len(r.StartCommand) == 0 {
		return r.newRejoin("").Start(ctx, "")
	}
	if err := rejoiner.PrepareStart(ctx, r.newRejoin("")); err != nil {
		return err
	}
	return r.runStartCommand(ctx)
}

// rejoinLeader makes the server a follower of the leader, and starts it.
func (r *repairer) rejoinLeader(ctx context.Context, leader string) error {
	source, err := r.conninfoFor(leader)
	if err != nil {
		return err
	}
	job := r.newRejoin(source.String())
	s := &r.situation
	job.MayDiscard, job.LeaderTimeline, job.LedTimeline = s.mayDiscard, s.order.Timeline, s.guard.Led
	job.MayGoOn, job.CheckUnchanged = r.checkNoWindow, r.checkUnchanged
	if len(r.StartCommand) == 0 {
		err = job.Follow(ctx, "")
	} else if err = job.Run(ctx); err == nil {
		if err = r.checkNoWindow(); err == nil {
			err = r.start(ctx, leader)
		}
	}
	if errors.Is(err, rejoiner.ErrRefused) {
		return fmt.Errorf("run lsnproxy rejoin on this host if its commits may be discarded, but not if the leader was restored by mistake: %w", err)
	}
	return err
}

// checkUnchanged fails if another program has written to the server's files since the given time. It records
// both times, so that detectTampering finds the same change after the rejoin has ended.
func (r *repairer) checkUnchanged(since time.Time) error {
	if r.quietSince, r.lastWrite = since, findLastWrite(r.Data); r.isForeignChange(r.lastWrite) {
		return errServerChanged
	}
	return nil
}

// checkNoWindow ends a rejoin at a point where that is safe. Canceling it at once could leave a partly
// rewound server, which the operator could not start.
func (r *repairer) checkNoWindow() error {
	if s, _ := r.snapshot(); s.hasCurrentOrder(time.Now()) && s.order.Maintenance {
		return errors.New("a maintenance window has opened")
	}
	return nil
}
