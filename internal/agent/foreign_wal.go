package agent

import (
	"context"
	"errors"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// runArchiveChecks looks for WAL in the archive that the leader did not write. A finding stands until a
// later check refutes it, because the guard depends on it (see guard.Dormant).
func (a *agent) runArchiveChecks(ctx context.Context) {
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		wait := s.pollInterval()
		if timeline := s.knownTimeline(time.Now()); timeline != 0 && !a.newRejoin("").IsBusy() {
			err := a.newRejoin("").CheckArchive(ctx, timeline, s.server.writable, selfTestTimeouts*s.timeout)
			if now, _ := a.snapshot(); ctx.Err() == nil && now.knownTimeline(time.Now()) == timeline {
				wait = a.recordArchiveCheck(&s, err)
			}
		}
		sleep(ctx, wait, nil)
	}
}

// knownTimeline returns the leader's timeline, or 0 while the next one may be a new leader's.
func (s *state) knownTimeline(now time.Time) uint32 {
	if s.active && s.hasCurrentOrder(now) && (s.order.OtherLeader != "" || s.isRunningLeader() && s.server.timeline <= s.order.Timeline) {
		return s.order.Timeline
	}
	return 0
}

// recordArchiveCheck stores the result of a check that began in the given state, and returns the time until
// the next one.
func (a *agent) recordArchiveCheck(was *state, err error) time.Duration {
	problem, timeline, wait := "", uint32(0), selfTestTimeouts*was.timeout
	switch {
	case errors.Is(err, rejoiner.ErrForeignWAL):
		problem, timeline = "the self-test fails: "+err.Error(), was.order.Timeline
	case err != nil && was.foreignWALOn != 0:
		return was.timeout
	case err != nil:
		problem = "the self-test fails: " + err.Error()
	}
	if err != nil || was.foreignWALOn != 0 { // a pass may only mean that the archive was unreachable
		wait = was.timeout
	}
	if problem != was.foreignWALProblem && problem != "" {
		a.Log.Error(problem)
	}
	a.update(func(s *state) bool { s.foreignWALProblem, s.foreignWALOn = problem, timeline; return false })
	return wait
}
