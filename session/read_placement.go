package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// placement.Pick chooses where a read runs: on the session's current follower, on another follower
// that has replayed the required WAL position, or on the leader. If the read must wait, it is woken
// when a health check shows that a usable follower has reached that position. If the wait times
// out, the configured fallback applies. On a quiet leader the position may lie in the unflushed WAL
// of an open transaction or an asynchronous commit. One forced WAL flush (a nudge) then serves all
// waiting reads.
//
// A follower's replay LSN can go back when it restarts after a crash, and a restart closes every
// connection. So a health check is valid for a connection only if it began after the connection was
// opened. If no health check confirms the position, the session queries the follower on that
// connection.
//
// Monotonic reads cost nothing while a session stays on one follower: the session records only the
// node and the time of its last read. Before the session switches to another follower, it adds the
// old follower's position to its token. A session also switches when the weights assign it to
// another follower (Options.Return), or when its follower has no free connection (read_load.go).

var leaderSampleNeed = lagwatch.Need{Leader: true, Node: noNode}

// chooseNodeForRead chooses the node for a read. It prefers the session's current follower, then another
// follower that has replayed the required WAL position or does so within the wait budget. Otherwise
// the policy's fallback applies. The caller must still confirm the position on the connection with
// verifyReplayLSN.
func (s *session) chooseNodeForRead(tried uint64, refused bool) (routeDecision, error) {
	s.readQueue.resetForNodeChoice(tried, &s.footprint)
	if why := s.leaderOnlyReason(refused); why != placement.WhyNotRouted {
		s.requiredPos = lsn.Position{}
		return s.routeToLeader(why)
	}
	return s.chooseNodeWithinTimeout(tried)
}

// chooseNodeWithinTimeout chooses a node for a read that may run on a follower, and records how long the
// read waited.
func (s *session) chooseNodeWithinTimeout(tried uint64) (routeDecision, error) {
	s.requiredPos, s.soleProxy = lsn.Position{}, false
	var deadline time.Time // set only when there is something to wait for
	r, err := s.chooseFollower(tried, func() time.Time {
		if deadline.IsZero() {
			deadline = time.Now().Add(s.policy.Budget() - s.failedSpeculation.waited)
		}
		return deadline
	})
	r.requiredPos, r.soleProxy = s.requiredPos, s.soleProxy
	if !deadline.IsZero() {
		r.waited = s.policy.Budget() - time.Until(deadline)
	}
	return r, err
}

// chooseFollower finds a follower that has replayed the required WAL position, waiting for one if
// necessary, or applies the fallback. It calls the deadline function only when it may have to wait,
// so that the common path does not read the clock.
func (s *session) chooseFollower(tried uint64, deadline func() time.Time) (routeDecision, error) {
	p := s.policy
	if need, lacks := s.followersLackKnownCommit(tried); lacks && !s.readQueue.hasAbandonedWait() {
		s.requiredPos = need
		s.srv.watcher.Want(need)
		return s.chooseFallbackNode(p.Spent, placement.WhyTablesChanged, tried)
	}
	var levelPos lsn.Position
	if p.Level == placement.LevelStrong || p.Level == placement.LevelService || p.Level == placement.LevelAuto || p.Level == placement.LevelBounded && p.MaxBytes > 0 {
		var ok bool
		if levelPos, ok = s.requiredPositionAtArrival(s.leaderCheckDeadline(deadline())); !ok {
			return s.chooseFallbackUnlessCancelled(p.Spent, placement.WhyTokenUnresolved, tried)
		}
	}
	previousNode := noNode // the follower that the session is leaving, if it moves in order to balance the load
	// the required WAL position for the whole database, and the one for only the tables that the
	// read uses
	var fullPos, tablePos lsn.Position
	byTables := false                                           // the WAL stream provided tablePos
	var awaitedPos lsn.Position                                 // the WAL position last waited for; the required position may be higher after the wait
	mayMove, waitedForRoom := s.shouldConsiderPoolLoad(), false // whether the read may move to a less busy node, and whether it has waited for one
	for waited := false; ; {
		v := s.srv.board.View()
		if err := s.checkForLostWritesInView(v); err != nil { // the leader may have changed during a wait
			return routeDecision{}, err
		}
		req := s.routingInputForRead(v, tried, levelPos)
		d := placement.Pick(v, req)
		if s.shouldTryPerTableFreshness(d) {
			if req.Need != fullPos {
				fullPos = req.Need
				tablePos, byTables = s.awaitPositionForTables(fullPos, &s.footprint, s.leaderCheckDeadline(deadline()))
				continue // the View may have changed during the wait
			}
			req.Need = tablePos
			d = placement.Pick(v, req)
		}
		if mayMove && !d.Wait && d.Why != placement.WhyNoFollower {
			var restart bool
			if d, restart = s.rerouteIfFollowerPoolFull(v, &req, d, !waitedForRoom); restart {
				waitedForRoom = true
				continue
			}
		}
		s.requiredPos = req.Need
		switch {
		case d.Why == placement.WhyFollowersBusy:
			return s.chooseFallbackNode(placement.FallbackLeader, d.Why, tried)
		case d.Why == placement.WhyNoFollower:
			return s.chooseFallbackNode(p.NoFollower, d.Why, tried)
		case d.Wait && waited && awaitedPos == req.Need:
			s.srv.watcher.Want(req.Need)
			return s.chooseFallbackUnlessCancelled(p.Spent, s.waitTimeoutReason(byTables), tried)
		case d.Wait && s.usesShortWait():
			waited, awaitedPos = true, req.Need
			s.awaitFollowerBriefly(v, req)
			continue
		case d.Wait && placement.AllFollowersLagBeyond(v, req, p.Budget()):
			s.srv.watcher.Want(req.Need)
			return s.chooseFallbackNode(p.Spent, placement.WhyFollowersTooFarBehind, tried)
		case d.Wait:
			waited, awaitedPos = true, req.Need
			if !s.awaitFollower(v, req, deadline()) && s.cancelled {
				return routeDecision{}, errCancelled
			}
			continue
		case s.wouldSwitchFollower(d.Node) && d.Why == placement.WhyLessLoaded:
			// If the position of the session's last read cannot be determined, the read stays on
			// its follower and waits for a connection there.
			mayMove = s.updateTokenWithPendingLSNs(time.Now().Add(minSampleWait))
			continue
		case s.wouldSwitchFollower(d.Node):
			if d.Why == placement.WhyRebalanced {
				previousNode = s.tokenState.PendingNode()
			}
			s.rebalanceCheckedAt = s.tokenState.PendingAt()
			if !s.updateTokenWithPendingLSNs(s.leaderCheckDeadline(deadline())) && d.Why != placement.WhyRebalanced {
				return s.chooseFallbackUnlessCancelled(p.Spent, placement.WhyTokenUnresolved, tried)
			}
			continue
		}
		if req.Return {
			s.rebalanceCheckedAt = s.tokenState.PendingAt()
		}
		switch {
		case waited:
			d.Why = placement.WhyWaited
		case previousNode != noNode && d.Node != previousNode:
			d.Why = placement.WhyRebalanced
		}
		if p.Level == placement.LevelBounded {
			s.requiredPos = v.Nodes[d.Node].Position // record the follower's position, which is within the staleness limit
		}
		return routeDecision{node: d.Node, why: d.Why, level: p.Level, view: v}, nil
	}
}

// shouldTryPerTableFreshness reports whether to try requiring only the commits that changed the read's
// tables, instead of all commits. That helps if no follower has replayed all commits, or if the
// session would have to switch followers.
func (p *consistencyState) shouldTryPerTableFreshness(d placement.Decision) bool {
	return p.policy.Remembers() && (d.Wait || d.Why == placement.WhyFollowerCaughtUp && p.wouldSwitchFollower(d.Node))
}

// wouldSwitchFollower reports whether a read on the given node would move the session away from
// another node where it has seen data that its token does not cover yet.
func (p *consistencyState) wouldSwitchFollower(node int) bool {
	return p.policy.Remembers() && p.tokenState.PendingNode() != noNode && node != p.tokenState.PendingNode()
}

// leaderOnlyReason returns the reason why a read must run on the leader, regardless of how far the
// followers have replayed. It returns WhyNotRouted if a follower may serve the read.
func (s *session) leaderOnlyReason(refused bool) placement.Why {
	switch {
	case s.readOnly:
		return placement.WhyNotRouted
	case refused:
		return placement.WhyRefused
	case s.policy.Advise:
		return placement.WhyDryRun
	default:
		return s.noFollowerReason()
	}
}

// noFollowerReason returns the routing reason if the consistency level or a missing catalog keeps
// reads off followers. Otherwise it returns WhyNotRouted.
func (s *session) noFollowerReason() placement.Why {
	switch {
	case s.policy.Level == placement.LevelLeader:
		return placement.WhyLevel
	case s.db.Catalog() == nil:
		return placement.WhyNoCatalog
	default:
		return placement.WhyNotRouted
	}
}

// chooseFallbackUnlessCancelled is like chooseFallbackNode, but fails with SQLSTATE 57014
// (query_canceled) if the statement has been cancelled in the meantime.
func (s *session) chooseFallbackUnlessCancelled(f placement.Fallback, why placement.Why, tried uint64) (routeDecision, error) {
	if s.cancelled {
		return routeDecision{}, errCancelled
	}
	return s.chooseFallbackNode(f, why, tried)
}

// routingInputForRead builds the session's input to placement.Pick. The argument levelPos is the WAL
// position that the consistency level requires, in addition to the session's own writes and reads.
func (s *session) routingInputForRead(v *topology.View, tried uint64, levelPos lsn.Position) placement.Ask {
	a := placement.Ask{Stay: s.tokenState.PendingNode(), Tried: tried, Turn: s.followerSeed, Nearest: s.srv.options().Nearest}
	a.Patient = s.hasConflictFreeFollower(tried)
	if every := s.srv.options().Return; every > 0 {
		a.Return = s.tokenState.PendingAt().Since(s.rebalanceCheckedAt) > every
	}
	levelPos = v.Kept(levelPos)
	switch p := s.policy; p.Level {
	case placement.LevelEventual:
	case placement.LevelBounded:
		a.Need, a.MaxAge, a.Now = levelPos, p.MaxAge, topology.Now()
	default:
		a.Need = lsn.Later(s.tokenState.Token(), levelPos)
	}
	return a
}

func (s *session) routeToLeader(why placement.Why) (routeDecision, error) {
	node, err := s.awaitLeader(time.Now().Add(s.srv.options().LeaderWait))
	return routeDecision{node: node, onLeader: true, why: why, level: s.policy.Level, view: s.srv.board.View()}, err
}

// awaitFollower waits until a usable follower satisfies the request, or until the cluster's
// timeline differs from the one in v, which makes the request outdated. It returns false at the
// deadline or if the client cancels.
func (s *session) awaitFollower(v *topology.View, req placement.Ask, deadline time.Time) bool {
	timeline := v.History.Timeline
	start := time.Now()
	ok := s.awaitClusterState(lagwatch.Need{Followers: true, Leader: req.MaxAge > 0, Node: noNode, Position: req.Need}, func(v *topology.View) bool {
		now := req // a copy, because this function runs on other goroutines
		if req.MaxAge > 0 {
			now.Now = topology.Now()
		}
		return !placement.Pick(v, now).Wait || v.History.Timeline != timeline
	}, deadline)
	s.loopState.counts.followerWaits.observe(time.Since(start))
	if !ok {
		s.loopState.counts.followerWaitTimeouts++
	}
	return ok
}

// awaitClusterState waits until the current cluster snapshot satisfies the condition, the deadline passes,
// or the statement is cancelled. It reports whether the condition is satisfied.
func (s *session) awaitClusterState(need lagwatch.Need, cond func(*topology.View) bool, deadline time.Time) bool {
	for !cond(s.srv.board.View()) {
		w := s.srv.watcher.AwaitTask(need, cond, s.waker()) // each registration wakes the task only once
		cause := s.task.Wait(deadline)
		w.Cancel()
		if s.cancelled || cause&(reactor.Deadline|reactor.Closed) != 0 {
			return cond(s.srv.board.View())
		}
	}
	return true
}

// verifyReplayLSN reports whether the follower of the held connection has replayed the read's
// required position, and queries the follower if necessary. If the result is false, the session no
// longer holds the connection.
func (s *session) verifyReplayLSN(r *routeDecision) (bool, error) {
	if s.srv.options().IgnorePositions {
		return true, nil
	}
	conn := s.serverConn
	v := s.srv.board.View()
	n := &v.Nodes[conn.Node]
	if s.followerMayHaveRestarted() {
		if !s.updateTokenWithPendingLSNs(time.Now().Add(s.policy.Budget())) || s.tokenState.HasUnreportedLoss() {
			s.releaseConn()
			return false, nil
		}
		s.requiredPos = lsn.Later(s.requiredPos, s.tokenState.Token())
	}
	if s.isReplayConfirmed() {
		return true, nil
	}
	s.srv.counters.ReplayChecks.Add(1)
	at, err := s.queryReplayLSN()
	if err != nil {
		return false, nil // the connection was lost; the read is retried on another node
	}
	conn.Floor = lsn.Position{Timeline: n.Position.Timeline, LSN: at}
	if at != 0 && v.History.Covers(conn.Floor, s.requiredPos) {
		return true, nil
	}
	s.srv.counters.ReplayChecksFailed.Add(1)
	s.releaseConn()
	return false, nil
}

// followerMayHaveRestarted reports whether the follower that the session is connected to may have
// restarted since the session's last read there. A restart is possible if the connection was opened
// after that read, unless one monitoring connection to the follower has stayed open through both
// events.
func (s *session) followerMayHaveRestarted() bool {
	conn, last := s.serverConn, s.tokenState.PendingAt()
	if !s.tracksReads || s.tokenState.PendingNode() != conn.Node || conn.Opened <= last {
		return false
	}
	n := &s.srv.board.View().Nodes[conn.Node]
	return n.Watched > last || n.Sampled < conn.Opened
}

// isReplayConfirmed reports whether the follower that the session is connected to is already known
// to have replayed the WAL that the read requires.
func (s *session) isReplayConfirmed() bool {
	v := s.srv.board.View()
	return v.Proves(&v.Nodes[s.serverConn.Node], s.serverConn.Opened, s.requiredPos) || v.History.Covers(s.serverConn.Floor, s.requiredPos)
}

// queryReplayLSN queries the replay LSN on the held connection, leaving the current batch unsent.
// It discards the connection on error.
func (s *session) queryReplayLSN() (lsn.LSN, error) {
	var at lsn.LSN
	err := s.runInternalQueries(func() (err error) {
		at, err = s.queryLSN(oidReplayLSN)
		return err
	})
	if err != nil {
		s.discardConn()
	}
	return at, err
}
