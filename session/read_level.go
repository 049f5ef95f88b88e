package session

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A read's policy comes from the configuration. A session can override it by a startup parameter or
// SET, a transaction by SET or a hint on its BEGIN, and a batch by hints, which are combined if
// there are several (chooseBatchPolicy). The policy's level says what a follower must have
// replayed:
//
//   - strong: the leader's position in a sample taken after the read arrived. All waiting reads
//     share that sample.
//   - auto: while this is the only proxy (topology.Lease), the latest commit known from its own
//     clients, the leader's last sample and the WAL stream. Otherwise the same as strong.
//   - service: the latest commit that this proxy has acknowledged.
//   - bounded: a state no older than the time bound (topology.Node.Fresh). For a bound in bytes,
//     the leader's current position minus the bound.
//   - eventual: nothing.
//
// Except at bounded and eventual, the follower must also have what the session has written and
// read, and the read is tracked. A strong read on the leader waits for leader visibility with
// respect to every follower, because any of them may have shown a client a commit that is not yet
// visible on the leader.

// sharedConsistency is the knowledge about the leader's commits that all sessions share. It is safe
// for concurrent use.
type sharedConsistency struct {
	acked            memory.AckedCommits
	leaderSnapshot   leaderSnapshotCache
	defaultIsolation isolationCache

	streamStalledLSN  atomic.Uint64 // the LSN that the WAL stream had reached when a read last timed out waiting for the stream
	shortWaitMissedAt atomic.Int64  // the instant at which a short wait for a follower last timed out
}

// Acknowledged returns, for each of the latest timelines, the highest known position of a commit
// that this proxy has acknowledged.
func (s *Server) Acknowledged() []lsn.Position {
	v := s.board.View()
	s.acked.ForgetLostWAL(v, topology.Now) // the failover runner calls this at each of its checks
	placed, _ := s.acked.ResolvePositions(v)
	var numbered []lsn.Position
	for _, p := range placed {
		if number, ok := v.CurrentNumber(p.Timeline); ok {
			numbered = append(numbered, lsn.Position{Timeline: number, LSN: p.LSN})
		}
	}
	return numbered
}

// Unplaced returns the past timelines on which this proxy acknowledged commits without learning
// their LSNs. Those commits may have been lost in a failover, even if every position from
// [Server.Acknowledged] survived.
func (s *Server) Unplaced() []uint32 {
	v := s.board.View()
	_, unplaced := s.acked.ResolvePositions(v)
	var numbers []uint32
	for _, id := range unplaced {
		if number, ok := v.CurrentNumber(id); ok {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

// positionRequiredByLevel returns the WAL position that a follower must have replayed to satisfy the
// session's consistency level, apart from what the session's token requires. It returns false if
// the position could not be determined by the deadline.
func (s *session) positionRequiredByLevel(deadline time.Time) (lsn.Position, bool) {
	level := s.policy.Level
	if s.txnMayWriteLater() {
		level = placement.LevelStrong
	}
	switch level {
	case placement.LevelBounded: // a staleness limit in bytes must also count the WAL written since the leader's last health check
		at, ok := s.awaitLeaderPosition(topology.Now(), deadline)
		at.LSN -= min(at.LSN, lsn.LSN(s.policy.MaxBytes))
		return at, ok
	case placement.LevelAuto:
		at, sole := s.latestCommitIfSoleProxy()
		s.soleProxy = sole
		if sole {
			return at, true
		}
		fallthrough
	case placement.LevelStrong:
		return s.awaitLeaderCommitPosition(cmp.Or(s.failedSpeculation.arrivedAt, topology.Now()), deadline)
	case placement.LevelService:
		at, unknownUntil := s.acknowledgedCommitPosition()
		if unknownUntil != 0 {
			leaderPos, ok := s.awaitLeaderPosition(unknownUntil, deadline)
			if !ok {
				return at, false
			}
			s.srv.acked.MarkResolved(leaderPos, unknownUntil)
			at, _ = s.srv.acked.Latest()
		}
		return at, true // no check for commits lost in a failover: only the session that wrote one is told
	default:
		return lsn.Position{}, true
	}
}

// positionRequiredByLevelNoWait returns, without waiting, the WAL position that a follower must
// have replayed to satisfy the session's consistency level. The second result is false if a server
// must be queried first. The third result is true if the position is a guess, which the leader must
// confirm before the read's response is forwarded.
func (s *session) positionRequiredByLevelNoWait() (at lsn.Position, known, speculative bool) {
	switch s.policy.Level {
	case placement.LevelBounded:
		return at, s.policy.MaxBytes == 0, false
	case placement.LevelAuto:
		if at, known = s.latestCommitIfSoleProxy(); known {
			return at, true, false
		}
		fallthrough
	case placement.LevelStrong:
		at, known = s.positionForSpeculativeRead()
		return at, known, true
	case placement.LevelService:
		at, unknownUntil := s.acknowledgedCommitPosition()
		return at, unknownUntil == 0, false
	default:
		return at, true, false
	}
}

// minSampleWait is the minimum timeout for the health check of the leader that a read at
// consistency level auto may have to wait for.
const minSampleWait = 50 * time.Millisecond

// leaderCheckDeadline returns the time until which a read may wait for the leader to report the WAL
// position that the read requires. Normally that is the end of the read's configured wait time
// (budgetEnd). At consistency level auto a very short wait time is extended, because a wait time of
// 0 would otherwise send all reads to the leader.
func (s *session) leaderCheckDeadline(budgetEnd time.Time) time.Time {
	if s.policy.Level != placement.LevelAuto || s.policy.Budget() >= minSampleWait {
		return budgetEnd
	}
	return budgetEnd.Add(minSampleWait)
}

// latestCommitIfSoleProxy returns the WAL position of the latest commit, and whether that position
// is known without querying the leader. It can be known only if no other proxy uses the leader.
func (s *session) latestCommitIfSoleProxy() (lsn.Position, bool) {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || topology.Now() >= v.AloneUntil || s.srv.isTakeOverInProgress() {
		return lsn.Position{}, false
	}
	if _, ok := s.srv.leaderEpochIfWritable(v.Leader); !ok { // other proxies may have a new leader by now
		return lsn.Position{}, false
	}
	if s.srv.stream.Paused() { // commits that bypass the proxy would be noticed late
		s.srv.stream.RecordDependentRead()
		return lsn.Position{}, false
	}
	acked, unknownUntil := s.srv.acked.Latest()
	return s.latestKnownCommit(v, acked), unknownUntil <= v.Nodes[v.Leader].Sampled
}

// latestKnownCommit returns the latest of three WAL positions: the last acknowledged commit (the
// acked argument), the last commit seen by the leader's health check, and the end of the decoded
// WAL stream.
func (s *session) latestKnownCommit(v *topology.View, acked lsn.Position) lsn.Position {
	leader := &v.Nodes[v.Leader]
	at := lsn.Later(lsn.Position{Timeline: leader.Position.Timeline, LSN: leader.Commits}, v.Kept(acked))
	s.srv.stream.RecordDependentRead()
	if decoded := s.srv.stream.Decoded(); decoded.Timeline == at.Timeline {
		at.LSN = max(at.LSN, decoded.LSN)
	}
	return at
}

// acknowledgedCommitPosition returns the WAL position that a read at level service requires: that of the commits
// acknowledged to clients. If the result unknownUntil is not 0, the position may miss commits that
// were acknowledged up to that instant, because their LSNs are not known.
func (s *session) acknowledgedCommitPosition() (at lsn.Position, unknownUntil topology.Instant) {
	at, unknownUntil = s.srv.acked.Latest()
	if s.srv.isTakeOverInProgress() {
		unknownUntil = topology.Now() // during a take-over, the other proxy process also acknowledges commits
	}
	return at, unknownUntil
}

// awaitLeaderPosition returns the leader's WAL position from a health check made after the given
// instant. It returns false if there is no such check by the deadline.
func (s *session) awaitLeaderPosition(since topology.Instant, deadline time.Time) (lsn.Position, bool) {
	if n := s.awaitLeaderHealthCheck(since, deadline); n != nil {
		return n.Position, true
	}
	return lsn.Position{}, false
}

// awaitLeaderCommitPosition returns a WAL position that covers all commits on the leader, from a health
// check made after the given instant. The position may exclude the WAL of open transactions. The
// second result is false if there is no such check by the deadline.
func (s *session) awaitLeaderCommitPosition(since topology.Instant, deadline time.Time) (lsn.Position, bool) {
	if n := s.awaitLeaderHealthCheck(since, deadline); n != nil {
		return lsn.Position{Timeline: n.Position.Timeline, LSN: n.Commits}, true
	}
	return lsn.Position{}, false
}

// awaitLeaderHealthCheck returns the leader's state from a health check made after the given instant. It
// returns nil if there is no such check by the deadline, or if the proxy has no write lease. One
// check serves all reads that arrived before it began.
func (s *session) awaitLeaderHealthCheck(since topology.Instant, deadline time.Time) *topology.Node {
	sampled := func(v *topology.View) bool { _, ok := memory.LeaderPositionSince(v, since); return ok }
	s.awaitClusterState(lagwatch.Need{Leader: true, Node: noNode, Next: true}, sampled, deadline)
	v := s.srv.board.View()
	if !sampled(v) {
		return nil
	}
	if _, ok := s.srv.leaderEpochIfWritable(v.Leader); !ok { // other proxies may have a new leader by now
		return nil
	}
	return &v.Nodes[v.Leader]
}

// chooseFallbackNode handles a read that no follower can serve at the required consistency level.
// Depending on the fallback f, it chooses the leader, chooses a stale follower, or returns an
// error.
func (s *session) chooseFallbackNode(f placement.Fallback, why placement.Why, tried uint64) (routeDecision, error) {
	if s.readOnly && f == placement.FallbackLeader && s.policy.Spent == placement.FallbackError { // reads.no_follower has its default
		f = placement.FallbackError
	}
	if s.readOnly && f != placement.FallbackError {
		f = placement.FallbackStale
		if err := s.awaitAnyFollower(tried); err != nil {
			return routeDecision{}, err
		}
	}
	switch f {
	case placement.FallbackError:
		s.countFallback(f, why)
		return routeDecision{}, &wire.Error{
			Code: sqlstate.NoFollower, Message: "no follower can serve this read at level " + s.policy.Level.String(),
			Detail: "Reason: " + why.String() + ".",
			Hint:   "Increase lsnproxy.wait, choose another lsnproxy.consistency, or set lsnproxy.fallback to leader.",
		}
	case placement.FallbackStale:
		if node := s.pickStaleFollower(tried); node != noNode {
			s.requiredPos = lsn.Position{}
			s.countFallback(f, why)
			return routeDecision{node: node, why: placement.WhyStale, level: s.policy.Level, view: s.srv.board.View()}, nil
		}
	}
	if s.readOnly {
		return routeDecision{}, errNoFollower
	}
	s.countFallback(placement.FallbackLeader, why)
	return s.routeToLeader(why)
}

// needsMonotonicReads reports whether the session's later reads must see data at least as new as this
// read does. The argument r is the read's routing decision.
func (p *consistencyState) needsMonotonicReads(r routeDecision) bool {
	return r.onLeader || p.policy.Remembers() && r.why != placement.WhyStale
}
