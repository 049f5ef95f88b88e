package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A level gives a read a position that its follower must have replayed. Once the leader's WAL stream
// is decoded up to that position, the requirement drops to the last commit before it that changed
// one of the read's tables. A follower that has that commit returns what the leader would have
// returned at the full position. The session's token is not lowered, so a later read of another
// table is held to it again.

const (
	// decoderWait bounds how long a read waits for the stream. A commit arrives there at about the
	// moment at which it is acknowledged, so this only covers scheduling and a flush.
	decoderWait = 20 * time.Millisecond
	// maxDecoderLag is how many bytes the stream may be behind for a read to wait for it.
	maxDecoderLag = 4 << 20
	// noWaitAfterMiss is how long reads skip the short wait after one has timed out, so that the
	// statements of one request do not each pay for it.
	noWaitAfterMiss = topology.Instant(50 * time.Millisecond)
)

// lowerToTables returns what a read of these tables needs instead of need, and whether the stream
// has told.
func (s *session) lowerToTables(need lsn.Position, tables *route.Footprint) (lsn.Position, bool) {
	s.srv.stream.NoteReader()
	lowered, ok := s.db.Freshness().Reduce(need, tables)
	if ok && s.db.Catalog().ID() != s.catalogID { // after DDL the statement may reach other tables
		return s.db.Freshness().Reduce(need, &route.Footprint{})
	}
	return lowered, ok
}

// awaitAndLower is lowerToTables after waiting for the stream, if that is worth it.
func (s *session) awaitAndLower(need lsn.Position, tables *route.Footprint, deadline time.Time) (lsn.Position, bool) {
	if lowered, ok := s.lowerToTables(need, tables); ok {
		return lowered, true
	}
	decoded := s.srv.stream.Decoded()
	if decoded.Timeline != need.Timeline || need.LSN > decoded.LSN+maxDecoderLag || uint64(decoded.LSN) == s.srv.stalledAt.Load() {
		return need, false
	}
	end, bounded := time.Now().Add(decoderWait), true
	if deadline.Before(end) {
		end, bounded = deadline, false
	}
	// The stream carries only flushed WAL, and need may lie in that of an open transaction.
	flush := s.srv.watch.AwaitTask(lagwatch.Need{Node: noNode, Position: need, Flush: true}, func(*topology.View) bool { return false }, s.waker())
	defer flush.Cancel()
	for {
		cancel := s.srv.stream.Await(need, s.waker())
		cause := s.task.Wait(end)
		cancel()
		lowered, ok := s.lowerToTables(need, tables)
		now := s.srv.stream.Decoded()
		if ok || s.cancelled || now.Timeline != need.Timeline || cause&reactor.Closed != 0 {
			return lowered, ok
		}
		if cause&reactor.Deadline != 0 {
			if bounded && now == decoded {
				s.srv.stalledAt.Store(uint64(decoded.LSN))
			}
			return need, false
		}
	}
}

// waitsBriefly reports whether the read goes to the leader rather than wait more than
// placement.ShortWait. It waits longer if it would have to queue for the leader anyway, or if it
// places a whole transaction.
func (s *session) waitsBriefly() bool {
	return s.policy.WaitsBriefly() && !s.readOnly && s.placesStatement && (s.client == nil || !s.mustWaitForConnection())
}

// lacksKnownChange reports whether the read will run on the leader because of a commit that is known
// already. Then the leader need not be asked for newer ones. It returns what a follower would need.
func (s *session) lacksKnownChange(tried uint64) (lsn.Position, bool) {
	v, decoded := s.srv.board.View(), s.srv.stream.Decoded()
	if decoded.IsZero() || !s.policy.WaitsBriefly() {
		return lsn.Position{}, false
	}
	ask := placement.Ask{Stay: noNode, Tried: tried}
	ask.Need, _ = s.lowerToTables(decoded, &s.footprint)
	return ask.Need, placement.Pick(v, ask).Wait && !placement.ReplaysWithin(v, ask, s.policy.FollowerWait()) &&
		placement.SampledRecently(v, ask, topology.Now()) && s.waitsBriefly()
}

// whyNotReplayed returns the reason of a read whose wait for a follower is over.
func (s *session) whyNotReplayed(byTables bool) placement.Why {
	switch {
	case !s.waitsBriefly():
		return placement.WhyBudget
	case byTables:
		return placement.WhyTablesChanged
	default:
		return placement.WhyUntracked
	}
}

// awaitFollowerBriefly waits for a follower only as long as one can be expected to replay what the
// read needs within placement.ShortWait. A slower follower is only sampled: it may be there already.
func (s *session) awaitFollowerBriefly(v *topology.View, ask placement.Ask) {
	now, wait := topology.Now(), s.policy.FollowerWait()
	deadline := time.Now().Add(wait)
	if placement.ReplaysWithin(v, ask, wait) && now-topology.Instant(s.srv.missedAt.Load()) > noWaitAfterMiss {
		if !s.awaitFollower(v, ask, deadline) {
			s.srv.missedAt.Store(int64(topology.Now()))
		}
		return
	}
	s.awaitView(lagwatch.Need{Followers: true, Node: noNode, Next: true}, func(v *topology.View) bool {
		return !placement.Pick(v, ask).Wait || placement.SampledRecently(v, ask, now)
	}, deadline)
}
