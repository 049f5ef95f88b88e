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

// The consistency level determines a WAL position that the follower must have replayed before it
// serves a read. Once the proxy has decoded the leader's WAL up to that position, it lowers the
// requirement to the last earlier commit that changed one of the read's tables. A follower that has
// replayed that commit returns what the leader would have returned at the original position. The
// session's token is not lowered, so a later read of another table still requires the original
// position.

const (
	// walStreamTimeout limits how long a read waits for the WAL stream. A commit arrives on the
	// stream at about the time when it is acknowledged, so the timeout only covers scheduling and a
	// flush.
	walStreamTimeout = 20 * time.Millisecond
	// maxWALStreamLag is the largest lag of the WAL stream, in bytes, at which a read still waits
	// for the stream.
	maxWALStreamLag = 4 << 20
	// shortWaitBackoff is how long reads skip the brief wait for a follower (placement.ShortWait)
	// after such a wait has timed out. Otherwise every statement of one application request would
	// pay for the wait.
	shortWaitBackoff = topology.Instant(50 * time.Millisecond)
)

// requiredPositionForTables lowers a required WAL position to that of the last commit before it that
// changed one of the given tables. It also reports whether the WAL stream had that information.
func (s *session) requiredPositionForTables(need lsn.Position, tables *route.Footprint) (lsn.Position, bool) {
	s.srv.stream.RecordDependentRead()
	lowered, ok := s.db.Freshness().RequiredPositionForTables(need, tables)
	// after DDL, the statement may read other tables than those found when it was classified
	if ok && s.db.Catalog().ID() != s.catalogID {
		return s.db.Freshness().RequiredPositionForTables(need, &route.Footprint{})
	}
	return lowered, ok
}

// awaitPositionForTables is like requiredPositionForTables, but waits briefly if the WAL stream is likely
// to reach the required position soon.
func (s *session) awaitPositionForTables(need lsn.Position, tables *route.Footprint, deadline time.Time) (lsn.Position, bool) {
	if lowered, ok := s.requiredPositionForTables(need, tables); ok {
		return lowered, true
	}
	decoded := s.srv.stream.Decoded()
	if decoded.Timeline != need.Timeline || need.LSN > decoded.LSN+maxWALStreamLag || uint64(decoded.LSN) == s.srv.streamStalledLSN.Load() {
		return need, false
	}
	end, bounded := time.Now().Add(walStreamTimeout), true
	if deadline.Before(end) {
		end, bounded = deadline, false
	}
	// The stream carries only flushed WAL, and the required position may lie in the unflushed WAL
	// of an open transaction.
	flush := s.srv.watcher.AwaitTask(lagwatch.Need{Node: noNode, Position: need, Flush: true}, func(*topology.View) bool { return false }, s.waker())
	defer flush.Cancel()
	for {
		cancel := s.srv.stream.Await(need, s.waker())
		cause := s.task.Wait(end)
		cancel()
		lowered, ok := s.requiredPositionForTables(need, tables)
		now := s.srv.stream.Decoded()
		if ok || s.cancelled || now.Timeline != need.Timeline || cause&reactor.Closed != 0 {
			return lowered, ok
		}
		if cause&reactor.Deadline != 0 {
			if bounded && now == decoded {
				s.srv.streamStalledLSN.Store(uint64(decoded.LSN))
			}
			return need, false
		}
	}
}

// usesShortWait reports whether the read waits at most placement.ShortWait for a follower before it
// goes to the leader. A read waits longer if it would have to queue for a leader connection anyway,
// or if the node is being chosen for a whole transaction.
func (s *session) usesShortWait() bool {
	return s.policy.WaitsBriefly() && !s.readOnly && s.placingStatement && (s.client == nil || !s.mustWaitForLeaderConn())
}

// followersLackKnownCommit reports whether the read will run on the leader because no follower has
// replayed a commit that the proxy already knows about. In that case there is no need to query the
// leader for newer commits. It also returns the WAL position that a follower would need.
func (s *session) followersLackKnownCommit(tried uint64) (lsn.Position, bool) {
	v, decoded := s.srv.board.View(), s.srv.stream.Decoded()
	if decoded.IsZero() || !s.policy.WaitsBriefly() {
		return lsn.Position{}, false
	}
	req := placement.Ask{Stay: noNode, Tried: tried}
	req.Need, _ = s.requiredPositionForTables(decoded, &s.footprint)
	return req.Need, placement.Pick(v, req).Wait && !placement.AnyFollowerReplaysWithin(v, req, s.policy.FollowerWait()) &&
		placement.AllFollowersSampledRecently(v, req, topology.Now()) && s.usesShortWait()
}

// waitTimeoutReason returns the routing reason for a read whose wait for a follower has timed out.
// The argument byTables is true if the read waited only for commits that changed its tables.
func (s *session) waitTimeoutReason(byTables bool) placement.Why {
	switch {
	case !s.usesShortWait():
		return placement.WhyWaitTimeout
	case byTables:
		return placement.WhyTablesChanged
	default:
		return placement.WhyUntracked
	}
}

// awaitFollowerBriefly waits for a follower only if one is expected to replay the required WAL
// position within placement.ShortWait. Otherwise it waits only for the next health check, which may
// show that a slow follower has reached the position already.
func (s *session) awaitFollowerBriefly(v *topology.View, req placement.Ask) {
	now, wait := topology.Now(), s.policy.FollowerWait()
	deadline := time.Now().Add(wait)
	if placement.AnyFollowerReplaysWithin(v, req, wait) && now-topology.Instant(s.srv.shortWaitMissedAt.Load()) > shortWaitBackoff {
		if !s.awaitFollower(v, req, deadline) {
			s.srv.shortWaitMissedAt.Store(int64(topology.Now()))
		}
		return
	}
	s.awaitClusterState(lagwatch.Need{Followers: true, Node: noNode, Next: true}, func(v *topology.View) bool {
		return !placement.Pick(v, req).Wait || placement.AllFollowersSampledRecently(v, req, now)
	}, deadline)
}
