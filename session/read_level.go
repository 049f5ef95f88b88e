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

// A session's policy is the configuration's, or its own by startup parameter or SET, or a
// transaction's by SET or the comment of its BEGIN, or a batch's by comments, joined if there
// are several (chooseBatchPolicy). Its level says what a read asks of a node beside what the session
// has written and seen:
//
//   - strong: a position of the leader sampled after the read has come, which all who wait
//     share.
//   - auto: while the proxy is alone (topology.Lease), the latest commit that it knows of: its own,
//     those of the leader's last sample, and those of the WAL stream. Otherwise as strong.
//   - service: the latest commit that this proxy has acknowledged.
//   - bounded: that the node's state is no older than so long (Node.Fresh); if the bound is
//     a size, the position of strong less that.
//   - eventual: nothing.
//
// What a read has shown at the last two is not remembered. A strong read that runs on the leader
// overtakes every follower, since any of them may have shown somebody what the leader does not
// show yet.

// sharedConsistency is what the sessions tell each other of the leader's commits.
type sharedConsistency struct {
	acked            memory.AckedCommits
	leaderSnapshot   leaderSnapshotCache
	commitDelay      commitDelayState
	defaultIsolation isolationCache

	streamStalledLSN  atomic.Uint64 // the LSN at which the WAL stream was when a wait for it timed out
	shortWaitMissedAt atomic.Int64  // the instant at which a short wait for a follower last timed out
	skipsAnnouncement atomic.Bool   // set by tests that would each wait a lease for their first commit
}

// Acknowledged tells up to where commits were acknowledged through this proxy, on the
// latest timelines, as far as their positions are known.
func (s *Server) Acknowledged() []lsn.Position {
	placed, _ := s.acked.ResolvePositions(s.board.View())
	return placed
}

// Unplaced tells on which timelines that are over commits were acknowledged whose position
// nobody has learnt: they may be lost, whatever Acknowledged says.
func (s *Server) Unplaced() []uint32 {
	_, unplaced := s.acked.ResolvePositions(s.board.View())
	return unplaced
}

// levelPosition returns what the session's level requires of a node beside what the
// session itself has written and seen. false: it could not be told in time.
func (s *session) levelPosition(deadline time.Time) (lsn.Position, bool) {
	level := s.policy.Level
	if s.txnMayWriteLater() {
		level = placement.LevelStrong
	}
	switch level {
	case placement.LevelBounded: // by size: what was written since the leader's last sample counts, too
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
		return s.awaitLeaderCommits(cmp.Or(s.failedSpeculation.arrivedAt, topology.Now()), deadline)
	case placement.LevelService:
		at, unknownUntil := s.ackedPosition()
		if unknownUntil != 0 {
			leaderPos, ok := s.awaitLeaderPosition(unknownUntil, deadline)
			if !ok {
				return at, false
			}
			s.srv.acked.MarkResolved(leaderPos, unknownUntil)
			at, _ = s.srv.acked.Latest()
		}
		return at, true // what of it was lost its own session is told
	default:
		return lsn.Position{}, true
	}
}

// levelPositionNoWait is obligation if no server has to be asked first. A guess has to be confirmed
// before the read's answer is passed on.
func (s *session) levelPositionNoWait() (at lsn.Position, known, speculative bool) {
	switch s.policy.Level {
	case placement.LevelBounded:
		return at, s.policy.MaxBytes == 0, false
	case placement.LevelAuto:
		if at, known = s.latestCommitIfSoleProxy(); known {
			return at, true, false
		}
		fallthrough
	case placement.LevelStrong:
		at, known = s.speculativePosition()
		return at, known, true
	case placement.LevelService:
		at, unknownUntil := s.ackedPosition()
		return at, unknownUntil == 0, false
	default:
		return at, true, false
	}
}

// minSampleWait is the least time that level auto gives the leader to tell its position.
const minSampleWait = 50 * time.Millisecond

// sampleDeadline returns until when a read waits to learn what it needs. At level auto that does not
// count as waiting for a follower: otherwise a waiting time of 0 would send all reads to the leader.
func (s *session) sampleDeadline(budgetEnd time.Time) time.Time {
	if s.policy.Level != placement.LevelAuto || s.policy.Budget() >= minSampleWait {
		return budgetEnd
	}
	return budgetEnd.Add(minSampleWait)
}

// latestCommitIfSoleProxy returns the obligation of level auto, if it is known without asking the leader.
func (s *session) latestCommitIfSoleProxy() (lsn.Position, bool) {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || topology.Now() >= v.AloneUntil || s.srv.otherProcessActive.Load() {
		return lsn.Position{}, false
	}
	if _, ok := s.srv.writableEpoch(v.Leader); !ok { // others may have another leader by now
		return lsn.Position{}, false
	}
	if s.srv.stream.Paused() { // commits of direct connections would be seen needlessly late
		s.srv.stream.NoteReader()
		return lsn.Position{}, false
	}
	acked, unknownUntil := s.srv.acked.Latest()
	return s.latestKnownCommit(v, acked), unknownUntil <= v.Nodes[v.Leader].Sampled
}

// latestKnownCommit returns the furthest of acked, the commits in the leader's last sample and the WAL stream.
func (s *session) latestKnownCommit(v *topology.View, acked lsn.Position) lsn.Position {
	leader := &v.Nodes[v.Leader]
	at := lsn.Later(lsn.Position{Timeline: leader.Position.Timeline, LSN: leader.Commits}, v.Kept(acked))
	s.srv.stream.NoteReader()
	if decoded := s.srv.stream.Decoded(); decoded.Timeline == at.Timeline {
		at.LSN = max(at.LSN, decoded.LSN)
	}
	return at
}

// ackedPosition returns, for a read at level service, what covers all commits that clients were told
// of, but for those until unknown; 0: there are none of those.
func (s *session) ackedPosition() (at lsn.Position, unknownUntil topology.Instant) {
	if !s.tokenState.IsResolved() && !s.tokenState.HasPendingWrite() { // not behind a write of its own, for which it waits anyway
		s.srv.commitDelay.recordRead()
	}
	at, unknownUntil = s.srv.acked.Latest()
	if s.srv.otherProcessActive.Load() {
		unknownUntil = topology.Now() // what clients of the other process were told
	}
	return at, unknownUntil
}

// awaitLeaderPosition returns the leader's position as sampled after an instant.
func (s *session) awaitLeaderPosition(since topology.Instant, deadline time.Time) (lsn.Position, bool) {
	if n := s.awaitLeaderSample(since, deadline); n != nil {
		return n.Position, true
	}
	return lsn.Position{}, false
}

// awaitLeaderCommits is awaitLeaderPosition for who does not care what open transactions have written.
func (s *session) awaitLeaderCommits(since topology.Instant, deadline time.Time) (lsn.Position, bool) {
	if n := s.awaitLeaderSample(since, deadline); n != nil {
		return lsn.Position{Timeline: n.Position.Timeline, LSN: n.Commits}, true
	}
	return lsn.Position{}, false
}

// awaitLeaderSample returns the leader as sampled after an instant; nil: not in time. One sample serves all
// who have come before it began.
func (s *session) awaitLeaderSample(since topology.Instant, deadline time.Time) *topology.Node {
	sampled := func(v *topology.View) bool { _, ok := memory.LeaderPositionSince(v, since); return ok }
	s.awaitView(lagwatch.Need{Leader: true, Node: noNode, Next: true}, sampled, deadline)
	v := s.srv.board.View()
	if !sampled(v) {
		return nil
	}
	if _, ok := s.srv.writableEpoch(v.Leader); !ok { // others may have another by now
		return nil
	}
	return &v.Nodes[v.Leader]
}

// placeFallback places a read for which no follower will do.
func (s *session) placeFallback(f placement.Fallback, why placement.Why, tried uint64) (routeDecision, error) {
	fallbacks := &s.loopState.counts.fallbacks
	if s.readOnly && f != placement.FallbackError {
		f = placement.FallbackStale
		if err := s.awaitAnyFollower(tried); err != nil {
			return routeDecision{}, err
		}
	}
	switch f {
	case placement.FallbackError:
		fallbacks[f][why]++
		return routeDecision{}, &wire.Error{
			Code: sqlstate.NoFollower, Message: "no follower can serve this read at level " + s.policy.Level.String(),
			Detail: "Reason: " + why.String() + ".",
			Hint:   "Raise lsnproxy.wait, choose another lsnproxy.consistency, or allow the leader with lsnproxy.fallback.",
		}
	case placement.FallbackStale:
		d := placement.Pick(s.srv.board.View(), placement.Ask{Stay: s.tokenState.PendingNode(), Tried: tried, Turn: s.followerSeed, Stale: true})
		if d.Why == placement.WhyFollowerCaughtUp || d.Why == placement.WhySameFollower {
			s.requiredPos = lsn.Position{}
			fallbacks[f][why]++
			return routeDecision{node: d.Node, why: placement.WhyStale, level: s.policy.Level, view: s.srv.board.View()}, nil
		}
	}
	if s.readOnly {
		return routeDecision{}, errNoFollower
	}
	fallbacks[placement.FallbackLeader][why]++
	return s.placeOnLeader(why)
}

// shouldTrackRead reports whether what a read placed so has shown counts for the reads
// that follow it.
func (p *consistencyState) shouldTrackRead(r routeDecision) bool {
	return r.onLeader || p.policy.Remembers() && r.why != placement.WhyStale
}
