package agent

import (
	"context"
	"errors"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// backlogState is about the WAL that a former leader has not archived. It is reset when the server leads or has rejoined.
type backlogState struct {
	marked     bool // files in pg_wal are marked as waiting for the archiver
	stoppedPID int  // the postmaster that stopForBacklog has ended, or 0
	copied     bool // copyBacklog has finished, with or without success
}

// mayLoseBacklog reports whether the server is a former leader that may follow a later timeline before its
// rejoin, and so delete the WAL that it has not archived.
func (s *situation) mayLoseBacklog() bool {
	switch {
	case !s.active || !s.verified || s.busy || s.backlog.copied:
		return false
	case !s.hasGuard || s.guard.Rival || s.guard.Restored || s.server.isRestoring:
		return false
	}
	return !s.hasCurrentOrder(s.now) || s.knowsLaterTimeline()
}

// needsBacklogCopy reports whether copyBacklog comes before next, the repair that is due.
func (s *situation) needsBacklogCopy(next action) bool {
	return s.mayLoseBacklog() && (next == startServer || next == doNothing && s.server.runsAsFollower())
}

// needsStopForBacklog reports whether the server must stop before the checks of its rejoin, during which it could
// catch up and reach a restartpoint. Synchronous commits may need one that streams. If someone starts it again, it gets a copy.
func (s *situation) needsStopForBacklog() bool {
	return s.mayLoseBacklog() && s.backlog.marked && s.backlog.stoppedPID == 0 && s.server.runsAsFollower() && !s.order.Following
}

// mustUndoStop reports whether the agent has stopped the server for a rejoin that cannot begin, and must start it
// again. Synchronous commits that wait for this standby may hold all of the leader's connections.
func (s *situation) mustUndoStop() bool {
	return s.backlog.stoppedPID != 0 && s.backlog.stoppedPID == s.lastPID && s.cannotRejoin && !s.lacksRoom && !s.refused
}

// copyBacklog ends early if the state changes, because any other repair is more urgent. A failure is not
// retried: a failover may be waiting for the server. The result tells whether the plan may be outdated.
func (r *repairer) copyBacklog(ctx context.Context) (outdated bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func(changed <-chan struct{}) {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	}(r.situationChanged)
	added, err := r.newRejoin("").CopyBacklog(ctx, r.situation.guard.Timeline)
	switch {
	case ctx.Err() != nil || errors.Is(err, rejoiner.ErrBusy):
		return true
	case err != nil:
		r.Log.Warn("could not copy the WAL that is not archived, so the server may delete it before it has rejoined", "error", err)
	case added > 0:
		r.Log.Info("copied the WAL that is not archived", "directory", r.Data+".backlog", "files", added)
	}
	r.situation.backlog.copied = true
	return added > 0
}
