package agent

import (
	"context"
	"time"
)

// prepareForExit leaves the server in a state that is safe without an agent: it is not suspended, and a leader has its guard
// unless that is dormant, or it may lead in a maintenance window. A lease is no such exception, because nothing would write the guard at its end.
func (r *repairer) prepareForExit(ctx context.Context) error {
	r.observeServer()
	r.updateSituation(ctx)
	switch s := &r.situation; {
	case s.isSuspended():
		return r.stopForExit("it is fenced")
	case !s.active || !s.verified || s.mayLeadInWindow():
	case s.server.writable:
		if !r.awaitEndOfRecovery(&s.state) {
			return r.stopForExit("its start as the leader has outlasted the lease")
		}
		return r.writeGuard(&s.state)
	case s.isDownWithoutGuard(): // no new search for another server: a silent port would fail it, and there is no second attempt
		return r.writeGuard(&s.state)
	}
	return nil
}

func (r *repairer) stopForExit(why string) error {
	r.Log.Warn("agent: "+string(stopLeader), "why", why+", and the agent exits")
	return r.stopLeader(&r.situation.state)
}

// awaitEndOfRecovery waits while the server becomes a leader. It returns false if the lease ends first.
func (a *agent) awaitEndOfRecovery(s *state) bool {
	for ; readServerState(a.Data).becomesLeader; time.Sleep(lockFileInterval) {
		if fence, _ := s.explainFence(time.Now()); fence != "" {
			return false
		}
	}
	return true
}
