package agent

import (
	"context"
	"errors"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// needsBacklogCopy reports whether the server is a former leader that may follow a later timeline before its
// rejoin, and so delete the WAL that it has not archived. next is the repair that is due.
func (s *situation) needsBacklogCopy(next action) bool {
	switch {
	case !s.active || !s.verified || s.busy || s.backlogCopied:
		return false
	case !s.hasGuard || s.guard.Led == 0 || s.guard.Rival || s.guard.Restored || s.server.isRestoring:
		return false
	case s.hasCurrentOrder(s.now) && !s.knowsLaterTimeline():
		return false
	}
	runsAsFollower := s.server.pid != 0 && !s.server.writable && !s.server.stopping && s.server.hasStandbySignal
	return next == startServer || next == doNothing && runsAsFollower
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
	added, err := r.newRejoin("").CopyBacklog(ctx, r.situation.guard.Led)
	switch {
	case ctx.Err() != nil || errors.Is(err, rejoiner.ErrBusy):
		return true
	case err != nil:
		r.Log.Warn("could not copy the WAL that is not archived, so the server may delete it before it has rejoined", "error", err)
	case added > 0:
		r.Log.Info("copied the WAL that is not archived", "directory", r.Data+".backlog", "files", added)
	}
	r.situation.backlogCopied = true
	return added > 0
}
