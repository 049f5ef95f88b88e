package agent

import (
	"context"
	"os"
	"path/filepath"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// archiveLookupTimeouts is how many times failover.timeout checkStart waits for restore_command. The server's
// start would wait for the same command.
const archiveLookupTimeouts = 10

// checkStart fails if a start without a rejoin could damage a database, or discard commits that no leader change gave up.
// It can take long, so it ends with errServerChanged, and the start is planned again: an operator may have begun to work on the server.
func (r *repairer) checkStart(ctx context.Context, leader string) error {
	s, job := &r.situation, r.newRejoin("")
	job.MayDiscard, job.LeaderTimeline, job.LedTimeline = s.mayDiscard, s.order.Timeline, s.guard.Led
	branch := s.findMissedBranch()
	if branch == 0 && leader == "" && !s.hasGuard { // someone may have promoted a server that is not adopted yet
		branch, job.LeaderTimeline = job.FindArchivedBranch(ctx, s.server.timeline, archiveLookupTimeouts*s.timeout), s.server.timeline+1
	} else if branch == 0 && s.server.clean {
		return nil
	}
	if err := job.CheckCrashRecovery(ctx); err != nil {
		s.startFailed, s.cannotRejoin = true, false
		return err
	}
	if branch != 0 {
		if err := job.CheckStart(ctx, s.server.timeline, branch); err != nil {
			s.startFailed, s.cannotRejoin = true, false
			return err
		}
		if s.guard.NoCheckpointOn == s.server.timeline && job.HasNoWALToSkip(ctx, s.server.timeline, branch) {
			r.skipVerdict = rejoiner.CannotSkip
		}
	}
	r.checkedStart = true
	return errServerChanged
}

// findMissedBranch returns where a recorded leader change has left the stopped server's timeline, or 0.
// The latest one counts, because a cluster begins with timeline 1 again after pg_upgrade.
func (s *state) findMissedBranch() (branch lsn.LSN) {
	for _, l := range s.order.Losses {
		if l.Timeline == s.server.timeline && l.Timeline < s.order.Timeline {
			branch = l.Branch
		}
	}
	return branch
}

// trackStart notices a server that has ended during its start, although agent.start_command has succeeded. It may need a rejoin.
func (r *repairer) trackStart() {
	switch s := &r.situation; {
	case r.startedAt.IsZero():
	case s.server.ready:
		r.startedAt = time.Time{}
	case s.server.pid == 0 && hasRunSince(r.Data, r.startedAt) && readServerState(r.Data).pid == 0:
		r.startedAt, s.startFailed = time.Time{}, true
		r.Log.Error("the server has ended during its start")
		r.setProblem("the server has ended during its start: see its log")
	}
}

// hasRunSince reports whether a postmaster has started since the given time. It writes that file after postmaster.pid.
func hasRunSince(data string, at time.Time) bool {
	info, err := os.Stat(filepath.Join(data, "postmaster.opts"))
	return err == nil && info.ModTime().After(at)
}

// startAsFollower stops waiting for the server once it may lead again, or needs another repair to accept connections.
func (r *repairer) startAsFollower(ctx context.Context, leader string) error {
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for waiting.Err() == nil {
			s, changed := r.snapshot()
			if (s.order.Resume != 0 || s.awaitsWAL) && s.server.pid != 0 {
				stop()
			}
			sleep(waiting, s.timeout, changed)
		}
	}()
	err := r.start(waiting, leader)
	if waiting.Err() != nil && ctx.Err() == nil {
		return nil // trackStart notices if the start fails
	}
	return err
}
