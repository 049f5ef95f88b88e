package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// A new leader archives the WAL that it received as a follower, unless the former leader's agent does.
// Only one of them may, because an archive_command may refuse a file that the archive has.

// predecessorTimeouts is how many times failover.timeout a former leader has to return.
const predecessorTimeouts = 5

// slowArchiveTimeouts is how many times failover.timeout the archiving may take without a warning.
const slowArchiveTimeouts = 10

// archiver is the state of the goroutine that closes gaps in the WAL archive.
type archiver struct {
	*agent
	gap string // what the archive lacks for good

	kept   map[string]bool // the files that the agent has kept as the leader of keptOn
	keptOn uint32

	runningAt map[uint32]time.Time // when each timeline's former leader was last known to be archiving
}

// runArchiver decides which WAL this agent archives, and copies it to DATA.unarchived. That must go on
// while archive_command fails or hangs, so runArchiveCommands has its own goroutine.
func (a *agent) runArchiver(ctx context.Context) {
	r := archiver{agent: a, runningAt: map[uint32]time.Time{}}
	a.repeatArchiveStep(ctx, func(s *state) error {
		if a.newRejoin("").IsBusy() {
			r.report(0) // a rejoin may have finished a timeline, and the host may be shut down soon
			return nil
		}
		takenOver, err := r.updateRecord(ctx, s)
		err = errors.Join(err, r.keepWALInWindow(ctx, s))
		r.report(takenOver)
		return err
	}, func(s *state, problem string) { s.keepWALProblem = cmp.Or(problem, r.gap) })
}

func (a *agent) runArchiveCommands(ctx context.Context) {
	a.repeatArchiveStep(ctx, func(s *state) error {
		if s.env.variables == nil { // the agent has just started
			a.recordServerEnv(s.server)
		}
		return a.archiveKeptWAL(ctx, slowArchiveTimeouts*s.timeout)
	}, func(s *state, problem string) { s.archiveProblem = problem })
}

// repeatArchiveStep calls step until ctx ends, less often while it fails. A repeated failure is a problem.
func (a *agent) repeatArchiveStep(ctx context.Context, step func(*state) error, setProblem func(*state, string)) {
	var delay time.Duration
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		sleep(ctx, max(s.timeout/3, delay), nil)
		if s, _ = a.snapshot(); !s.active || !s.verified {
			continue
		}
		problem, failedBefore := "", delay != 0
		if err := step(&s); err == nil || ctx.Err() != nil {
			delay = 0
		} else if delay = min(max(2*delay, s.timeout/3), maxRetryDelay); failedBefore {
			problem = err.Error()
			a.Log.Error("could not archive WAL", "error", err, "retry_in", delay)
		}
		a.update(func(s *state) bool { setProblem(s, problem); return false })
	}
}

// keepWALInWindow does for the archive what a former leader's rejoin would, which a maintenance window
// postpones. If that server is started meanwhile, its restartpoints delete the WAL that it has not archived.
func (r *archiver) keepWALInWindow(ctx context.Context, s *state) error {
	if !s.hasCurrentOrder(time.Now()) || !s.order.Maintenance || !s.orderedAt.After(s.serverChanged) {
		return nil
	}
	handedOver := s.hasHandedOver()
	g, hasGuard := readGuard(r.Data, r.Node)
	if !hasGuard || !handedOver && !s.order.Following {
		return nil
	}
	job := r.newRejoin("")
	switch err := job.KeepLedWAL(ctx); {
	case errors.Is(err, rejoiner.ErrNoRoom), errors.Is(err, rejoiner.ErrBusy):
		return nil
	case err != nil || !handedOver || g.Led != s.server.timeline || job.HasUnarchivedWAL():
		return err
	}
	return job.RecordFinishedTimeline(g.Led)
}

// maxCheckpointBytes exceeds the length of a checkpoint record, including a page header within it.
const maxCheckpointBytes = 256

// hasHandedOver reports whether the server is stopped, and the next timeline begins right after its
// shutdown checkpoint. The leader then has all its WAL, and it has all of its timeline.
func (s *state) hasHandedOver() bool {
	end := s.server.shutDownLSN
	return s.server.pid == 0 && end != 0 && slices.ContainsFunc(s.order.Losses, func(l agentproto.Loss) bool {
		return l.Timeline == s.server.timeline && l.Branch > end && l.Branch-end <= maxCheckpointBytes
	})
}

// archiveKeptWAL warns while the archiving takes longer than the limit. Like PostgreSQL, it does not end
// an archive_command that hangs.
func (a *agent) archiveKeptWAL(ctx context.Context, limit time.Duration) error {
	done := make(chan error, 1)
	s, _ := a.snapshot()
	job := a.newRejoin("")
	if !s.server.writable { // a follower's variables archive nothing else, so nobody would notice that one is missing
		job.Env = a.formerLeaderVariables(&s)
	}
	go func() { done <- job.ArchiveKeptWAL(ctx) }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
	}
	problem := fmt.Sprintf("the WAL in %s.unarchived is not archived after %v; if archive_command hangs, end it, and it is run again", a.Data, limit)
	a.Log.Warn(problem)
	a.update(func(s *state) bool { s.archiveProblem = problem; return false })
	return <-done
}

// report updates what the requests say about the archive.
func (r *archiver) report(takenOver uint32) {
	job := r.newRejoin("")
	timelines, kept := job.FinishedTimelines()
	if kept && job.IsArchivingPostponed() || r.isCopiedDirectory() { // a rewind can take long
		timelines = nil // the leader must not wait for this agent
	}
	r.update(func(s *state) bool {
		if s.archiving, s.archivedBefore = (agentproto.Archiving{Done: timelines}), takenOver; kept {
			s.archiving, s.archivedBefore = agentproto.Archiving{Running: timelines}, 0
		}
		if s.server.stopping && s.server.shutDownLSN != 0 { // the server is archiving the rest itself
			s.archiving.Running = append(s.archiving.Running, s.server.timeline)
		}
		return false
	})
}

// updateRecord stores how far the archive is complete, and returns rejoiner.ArchiveRecord.TakenOver.
func (r *archiver) updateRecord(ctx context.Context, s *state) (takenOver uint32, err error) {
	was := rejoiner.ReadArchiveRecord(r.Data)
	if !s.server.ready {
		return was.TakenOver, nil
	}
	record := was
	if s.isArchiveCompleteAsOrdered(was) {
		record.Complete = max(was.Complete, s.order.Archived)
	}
	// An operator may promote a follower before any leader is recorded. With a guard, it may be a leader that is recovering.
	if _, hasGuard := readGuard(r.Data, r.Node); !s.server.writable && (s.order.OtherLeader != "" || !hasGuard) {
		record.Complete = max(record.Complete, rejoiner.NothingArchived)
	}
	if timeline := s.server.timeline; s.isRunningLeader() && s.hasCurrentOrder(time.Now()) && s.order.Timeline == timeline {
		if err = r.keepCopiedBacklog(ctx, timeline); err == nil && was.TakenOver != timeline {
			var done bool
			if done, err = r.takeOver(ctx, s, record.Complete); done {
				record.TakenOver = timeline
			}
		}
	}
	if record != was {
		text, _ := json.Marshal(record) // it has only a string and a number
		err = errors.Join(err, writeFile(filepath.Join(r.Data, rejoiner.ArchiveRecordFile), text))
	}
	return record.TakenOver, err
}

// isArchiveCompleteAsOrdered reports whether the record may advance to the order's segment. The progress of
// a leader does not show that its predecessor has left no gap.
func (s *state) isArchiveCompleteAsOrdered(was rejoiner.ArchiveRecord) bool {
	const timelineDigits = 8
	if s.order.ArchivedUnchecked && len(was.Complete) > timelineDigits {
		return strings.HasPrefix(s.order.Archived, was.Complete[:timelineDigits])
	}
	// The coordinator may not have heard from this agent yet.
	return !s.server.writable || was.TakenOver == s.server.timeline || s.order.Archived < fmt.Sprintf("%08X", s.server.timeline)
}

func (r *archiver) keptFiles(timeline uint32) map[string]bool {
	if r.keptOn != timeline {
		r.kept, r.keptOn = map[string]bool{}, timeline
	}
	return r.kept
}

// keepCopiedBacklog is for a former leader that leads again without having rejoined.
func (r *archiver) keepCopiedBacklog(ctx context.Context, timeline uint32) error {
	names, err := r.newRejoin("").KeepCopiedBacklog(ctx, timeline)
	for _, name := range names {
		r.keptFiles(timeline)[name] = true // takeOver must not report a gap
	}
	return err
}

// awaitsPredecessor reports whether the former leader of a timeline archives its WAL, or may yet do so.
// Its agent reports nothing between the end of a shutdown and the rejoin.
func (r *archiver) awaitsPredecessor(s *state, timeline uint32, now time.Time) bool {
	if slices.Contains(s.order.Predecessors.Running, timeline) {
		r.runningAt[timeline] = now
	}
	return now.Sub(r.runningAt[timeline]) < 2*s.timeout || now.Sub(s.serverChanged) < predecessorTimeouts*s.timeout
}

// takeOver keeps the WAL after the given segment that no former leader archives. It returns false
// while one of them is at work or may yet return, and while there is no room for the rest.
func (r *archiver) takeOver(ctx context.Context, s *state, complete string) (done bool, err error) {
	if complete == "" {
		return true, nil // the server led before it had this agent
	}
	waiting, job := false, r.newRejoin("")
	job.RunningArchiveMode = s.archiveMode
	err = job.KeepReceivedWAL(ctx, complete, s.server.timeline, r.keptFiles(s.server.timeline), func(timeline uint32) bool {
		if slices.Contains(s.order.Predecessors.Done, timeline) {
			return false
		}
		wait := r.awaitsPredecessor(s, timeline, time.Now())
		waiting = waiting || wait
		return !wait
	})
	if errors.Is(err, rejoiner.ErrNoRoom) {
		return false, nil
	}
	if errors.Is(err, rejoiner.ErrArchiveGap) {
		r.Log.Error(err.Error())
		r.gap, err = err.Error()+"; restart the agent to clear this warning", nil
	}
	if err == nil && !waiting {
		err = job.MarkEarlierWAL(ctx, s.server.timeline)
	}
	return err == nil && !waiting, err
}
