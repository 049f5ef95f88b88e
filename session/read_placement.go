package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Where a read runs is decided by placement.Pick: on the follower that the session is on, on
// another one that has what the session must see, or on the leader. Or the read has to wait:
// then the watcher wakes its task by the first View in which a usable follower has got there,
// and when the time is over the leader serves. On a quiet leader a position may stay out of
// reach, behind the open transaction of another session or an asynchronous commit; one nudge of
// the leader, shared by all who wait, ends that.
//
// A follower's position goes back when it restarts after a crash, and a restart ends every
// connection. So a sample proves something about a connection only if it was begun after that
// was opened (topology.View.Proves). Where no sample proves enough, the follower is asked on
// that very connection (the guard).
//
// That a session never reads backward costs nothing while it stays on one follower: it remembers
// the node and the time of its last read. To go to another one, settle folds into its token what
// that node had by then. It also goes when it could stay, but another follower is its own by
// weight (Options.Return).

var leaderSampleNeed = lagwatch.Need{Leader: true, Node: noNode}

// placeRead decides where a read runs: where the session is, where the view says
// that what it needs is covered, where that becomes so within the waiting
// budget, or what its policy says then. The position still has to be proved on
// the connection (assure).
func (s *session) placeRead(tried uint64, refused bool) (routeDecision, error) {
	if why := s.leaderOnlyReason(refused); why != placement.WhyNotRouted {
		s.requiredPos = lsn.Position{}
		return s.placeOnLeader(why)
	}
	return s.placeWithinBudget(tried)
}

// placeWithinBudget is place for a read that may run on a follower.
func (s *session) placeWithinBudget(tried uint64) (routeDecision, error) {
	s.requiredPos, s.soleProxy = lsn.Position{}, false
	var deadline time.Time // begun only when there is something to wait for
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

// chooseFollower is seek without the clock: waiting ends when begin says, which is called only when
// there is something to wait for.
func (s *session) chooseFollower(tried uint64, deadline func() time.Time) (routeDecision, error) {
	p := s.policy
	if need, lacks := s.followersLackKnownCommit(tried); lacks {
		s.requiredPos = need
		s.srv.watcher.Want(need)
		return s.placeFallback(p.Spent, placement.WhyTablesChanged, tried)
	}
	var levelPos lsn.Position
	if p.Level == placement.LevelStrong || p.Level == placement.LevelService || p.Level == placement.LevelAuto || p.Level == placement.LevelBounded && p.MaxBytes > 0 {
		var ok bool
		if levelPos, ok = s.levelPosition(s.sampleDeadline(deadline())); !ok {
			return s.placeFallbackUnlessCancelled(p.Spent, placement.WhyTokenUnresolved, tried)
		}
	}
	previousNode := noNode             // to return
	var fullPos, tablePos lsn.Position // what was last lowered, and to what
	byTables := false                  // the WAL stream has told that
	var awaitedPos lsn.Position        // the token may grow after a wait; the deadline stays
	for waited := false; ; {
		v := s.srv.board.View()
		if err := s.checkForLostWritesIn(v); err != nil { // there may be a new leader since
			return routeDecision{}, err
		}
		req := s.placementRequest(v, tried, levelPos)
		d := placement.Pick(v, req)
		if s.shouldCheckTables(d) {
			if req.Need != fullPos {
				fullPos = req.Need
				tablePos, byTables = s.awaitPositionForTables(fullPos, &s.footprint, s.sampleDeadline(deadline()))
				continue // time may have passed
			}
			req.Need = tablePos
			d = placement.Pick(v, req)
		}
		s.requiredPos = req.Need
		switch {
		case d.Why == placement.WhyNoFollower:
			return s.placeFallback(p.NoFollower, d.Why, tried)
		case d.Wait && waited && awaitedPos == req.Need:
			s.srv.watcher.Want(req.Need)
			return s.placeFallbackUnlessCancelled(p.Spent, s.waitTimeoutReason(byTables), tried)
		case d.Wait && s.usesShortWait():
			waited, awaitedPos = true, req.Need
			s.awaitFollowerBriefly(v, req)
			continue
		case d.Wait && placement.AllFollowersLagBeyond(v, req, p.Budget()):
			s.srv.watcher.Want(req.Need)
			return s.placeFallback(p.Spent, placement.WhyFollowersTooFarBehind, tried)
		case d.Wait:
			if node := s.pickWaitForLSNNode(v, req); node != noNode {
				return routeDecision{node: node, why: placement.WhyWaited, level: p.Level, view: v, waitOnFollower: true}, nil
			}
			waited, awaitedPos = true, req.Need
			if !s.awaitFollower(v, req, deadline()) && s.cancelled {
				return routeDecision{}, errCancelled
			}
			continue
		case s.switchesFollower(d.Node):
			if d.Why == placement.WhyRebalanced {
				previousNode = s.tokenState.PendingNode()
			}
			s.rebalanceCheckedAt = s.tokenState.PendingAt()
			if !s.completeToken(s.sampleDeadline(deadline())) && d.Why != placement.WhyRebalanced {
				return s.placeFallbackUnlessCancelled(p.Spent, placement.WhyTokenUnresolved, tried)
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
			s.requiredPos = v.Nodes[d.Node].Position // what it was chosen for
		}
		return routeDecision{node: d.Node, why: d.Why, level: p.Level, view: v}, nil
	}
}

// shouldCheckTables reports whether it is worth finding out what the read's own tables need: no follower
// has all that its level asks for, or only another than the one that the session is on.
func (p *consistencyState) shouldCheckTables(d placement.Decision) bool {
	return p.policy.Remembers() && (d.Wait || d.Why == placement.WhyFollowerCaughtUp && p.switchesFollower(d.Node))
}

// switchesFollower reports whether a read on node would leave the one where the session has seen more than its token covers.
func (p *consistencyState) switchesFollower(node int) bool {
	return p.policy.Remembers() && p.tokenState.PendingNode() != noNode && node != p.tokenState.PendingNode()
}

// leaderOnlyReason says why a read has to run on the leader whatever the followers have
// applied; nothing if it has not.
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

// noFollowerReason is leaderOnlyReason for a read that has not run, were it not for a dry run.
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

// placeFallbackUnlessCancelled is placeFallback, but a statement that was cancelled meanwhile gets 57014.
func (s *session) placeFallbackUnlessCancelled(f placement.Fallback, why placement.Why, tried uint64) (routeDecision, error) {
	if s.cancelled {
		return routeDecision{}, errCancelled
	}
	return s.placeFallback(f, why, tried)
}

// placementRequest is what the session asks of a node; beside is what its level asks for
// beside its token.
func (s *session) placementRequest(v *topology.View, tried uint64, levelPos lsn.Position) placement.Ask {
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

func (s *session) placeOnLeader(why placement.Why) (routeDecision, error) {
	node, err := s.awaitLeader(time.Now().Add(s.srv.options().LeaderWait))
	return routeDecision{node: node, onLeader: true, why: why, level: s.policy.Level, view: s.srv.board.View()}, err
}

// awaitFollower waits until a usable follower will do, or what is asked for by v has to be
// held against another history.
func (s *session) awaitFollower(v *topology.View, req placement.Ask, deadline time.Time) bool {
	timeline := v.History.Timeline
	start := time.Now()
	ok := s.awaitView(lagwatch.Need{Followers: true, Leader: req.MaxAge > 0, Node: noNode, Position: req.Need}, func(v *topology.View) bool {
		now := req // this runs on other goroutines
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

// awaitView parks until the view is as wanted, the deadline has passed or the
// statement is cancelled, and reports whether the view is as wanted.
func (s *session) awaitView(need lagwatch.Need, cond func(*topology.View) bool, deadline time.Time) bool {
	for !cond(s.srv.board.View()) {
		w := s.srv.watcher.AwaitTask(need, cond, s.waker()) // it wakes once
		cause := s.task.Wait(deadline)
		w.Cancel()
		if s.cancelled || cause&(reactor.Deadline|reactor.Closed) != 0 {
			return cond(s.srv.board.View())
		}
	}
	return true
}

// verifyReplayLSN makes sure that the follower at the other end of the held connection
// has applied what the read needs. If not, it gives the
// connection back.
func (s *session) verifyReplayLSN(r *routeDecision) (bool, error) {
	if s.srv.options().IgnorePositions {
		return true, nil
	}
	conn := s.serverConn
	v := s.srv.board.View()
	n := &v.Nodes[conn.Node]
	if s.followerMayHaveRestarted() {
		if !s.completeToken(time.Now().Add(s.policy.Budget())) || s.tokenState.HasUnreportedLoss() {
			s.releaseConn()
			return false, nil
		}
		s.requiredPos = lsn.Later(s.requiredPos, s.tokenState.Token())
	}
	if s.isReplayConfirmed() {
		return true, nil
	}
	if r.waitOnFollower {
		return s.runWaitForLSN(r), nil
	}
	s.srv.counters.ReplayChecks.Add(1)
	at, err := s.queryReplayLSN()
	if err != nil {
		return false, nil // the connection is gone, the read goes elsewhere
	}
	conn.Floor = lsn.Position{Timeline: n.Position.Timeline, LSN: at}
	if at != 0 && v.History.Covers(conn.Floor, s.requiredPos) {
		return true, nil
	}
	s.srv.counters.ReplayChecksFailed.Add(1)
	s.releaseConn()
	return false, nil
}

// followerMayHaveRestarted reports whether the follower of the held connection may have done so since the
// session's last read there: the connection is younger than that, and the watcher's own has not
// lived through both.
func (s *session) followerMayHaveRestarted() bool {
	conn, last := s.serverConn, s.tokenState.PendingAt()
	if !s.tracksReads || s.tokenState.PendingNode() != conn.Node || conn.Opened <= last {
		return false
	}
	n := &s.srv.board.View().Nodes[conn.Node]
	return n.Watched > last || n.Sampled < conn.Opened
}

// isReplayConfirmed reports whether it is known that the follower at the other end of the held
// connection has applied what the read needs.
func (s *session) isReplayConfirmed() bool {
	v := s.srv.board.View()
	return v.Proves(&v.Nodes[s.serverConn.Node], s.serverConn.Opened, s.requiredPos) || v.History.Covers(s.serverConn.Floor, s.requiredPos)
}

// queryReplayLSN asks the follower itself how far it has replayed. The gathered steps
// wait meanwhile.
func (s *session) queryReplayLSN() (lsn.LSN, error) {
	var at lsn.LSN
	err := s.queryQuietly(func() (err error) {
		at, err = s.queryLSN(oidReplayLSN)
		return err
	})
	if err != nil {
		s.discardConn()
	}
	return at, err
}
