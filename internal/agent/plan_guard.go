package agent

// planGuard decides whether the guard must be written or removed. A leader has it, whether it runs or not,
// unless explainUnguarded has a reason.
func (s *situation) planGuard() (action, string) {
	unguarded, want := s.explainUnguarded(), s.buildGuard(s.guard)
	switch {
	case s.server.becomesLeader: // see serverState
	case unguarded != "" && s.server.hasStandbySignal:
		return removeGuard, unguarded
	case unguarded != "", !s.server.writable && !s.isDownWithoutGuard(), s.hasGuard && s.guard.isSame(want):
	case want.Dormant:
		return writeGuard, "as a follower, the leader would replace its WAL with that in the archive"
	default:
		return writeGuard, "a leader must restart as a follower"
	}
	return doNothing, ""
}

// explainUnguarded returns why the server may restart as the leader, or "". A start as a follower would
// empty its unlogged tables. A leader that went down with its guard keeps it until its WAL has been checked.
func (s *situation) explainUnguarded() string {
	guardIsNew := s.guardedInWindow && (s.server.pid == 0 || s.server.singleUser)
	switch {
	case s.signal.requested:
	case s.mayLeadInWindow() && (s.server.writable || s.isDownWithoutGuard() || guardIsNew):
		return "in a maintenance window the leader may restart as the leader"
	case s.mayRestartAsLeader() && (s.isStoppingLeader() || s.isDownWithoutGuard()):
		return "the leader is shutting down, and may restart as the leader while its lease lasts"
	}
	return ""
}

// isDownWithoutGuard reports whether a leader accepts no more writes, but would after its next start.
// Its control file may show a follower, because it recovers as one after a backend's crash.
func (s *situation) isDownWithoutGuard() bool {
	down := !s.server.writable && (s.server.pid == 0 || s.server.stopping || s.server.singleUser)
	return down && s.owesGuard && !s.interrupted && !s.busy
}

func (s *situation) isStoppingLeader() bool {
	return s.server.stopping && (s.server.writable || s.server.pid == s.leaderPID)
}

// findLeadingPID returns the postmaster of a leader that has finished its start and not yet its shutdown, or 0.
func (s *situation) findLeadingPID() int {
	if s.server.writable && s.server.ready || s.isStoppingLeader() {
		return s.server.pid
	}
	return 0
}

func (s *situation) mayLeadInWindow() bool {
	o := &s.order
	return s.hasCurrentOrder(s.now) && o.Maintenance && o.Fence == "" && !o.ShutDown && !s.guard.Rival && !o.Bystander
}

// mayRestartAsLeader reports whether the server's lease leaves the time to put the guard back.
func (s *situation) mayRestartAsLeader() bool {
	return s.hasCurrentOrder(s.now) && s.hasLease(s.now.Add(2*s.pollInterval())) && !s.order.RulesOutLeading() &&
		!s.order.ShutDown && !s.stoppedByUs && !s.resumeFailed
}

// trackGuard updates what the agent remembers about the guard from one situation to the next.
func (s *situation) trackGuard() {
	leads := s.server.writable || s.isStoppingLeader() || s.server.isStoppedLeader() && !s.tampered && !s.busy
	replaced := s.server.system == 0 || s.server.isRestoring || s.holdsOtherCluster()
	s.owesGuard = (s.owesGuard || leads) && !s.server.hasStandbySignal && !replaced
	// A restarted proxy names no timeline until a leader runs, so the agent must remember an earlier order against the server.
	stillLeader := s.order.Fence == "" && (s.order.Timeline == s.guard.Timeline || s.order.Timeline == 0)
	s.guardedInWindow = s.guardedInWindow && s.order.Maintenance && stillLeader && s.hasGuard && !s.stoppedByUs && !s.server.wasFollower && !replaced
}
