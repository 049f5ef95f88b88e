package session

import (
	"cmp"
	"errors"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A commit can become visible on a follower before it is visible on the leader. So before a session
// that has read on a follower uses the leader, it waits until health checks confirm that everything
// the follower showed is visible on the leader.
//
// One health check of the follower serves all sessions that read there before the check began. A
// session that alternates between the two nodes avoids the wait: it fetches the follower's MVCC
// snapshot together with its read, and compares it with a leader snapshot that was fetched with any
// session's commit.

// defaultVisibilityTimeout is the default of Options.Overtake: how long a session waits for a
// commit that it saw on a follower to become visible on the leader. It bounds the delay caused by a
// hanging commit, such as one whose synchronous standby is gone.
const defaultVisibilityTimeout = time.Second

// commitVisibilityDelay is the time allowed for an ordinary commit to become visible on the leader.
const commitVisibilityDelay = 20 * time.Millisecond

// errNotVisibleOnLeader means that the wait for commits to become visible on the leader timed out.
var errNotVisibleOnLeader = errors.New("a commit is not visible on the leader yet")

// ensureCommitsVisibleOnLeader is like requireCommitsVisibleOnLeader, but a timeout is not an error. It
// is for statements that no other node can run.
func (s *session) ensureCommitsVisibleOnLeader(class *route.Class) (epoch uint64, err error) {
	if epoch, err = s.requireCommitsVisibleOnLeader(class); err == errNotVisibleOnLeader {
		return epoch, nil
	}
	return epoch, err
}

// ensureLeaderIsFreshForRead waits like ensureCommitsVisibleOnLeader before a read on the leader. If the
// wait times out and a follower could run the read, it sets retry, so that a node is chosen again. After
// LeaderWait it fails the read, which would be stale on the leader.
func (s *session) ensureLeaderIsFreshForRead(b *batch, r *routeDecision, t *readAttempts) (epoch uint64, retry bool, err error) {
	if t.followerRefused || s.policy.Guarantees().Leader {
		epoch, err = s.ensureCommitsVisibleOnLeader(&b.class)
		return epoch, false, err
	}
	if epoch, err = s.requireCommitsVisibleOnLeader(&b.class); err != errNotVisibleOnLeader {
		return epoch, false, err
	}
	o := s.srv.options()
	if t.visibilityWait += cmp.Or(o.Overtake, defaultVisibilityTimeout); t.visibilityWait < o.LeaderWait {
		t.count-- // waiting is not an attempt
		return 0, true, nil
	}
	return 0, false, &wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "no server can run this read without returning stale data",
		Detail: "A commit that a follower has shown is not visible on the leader yet, and no follower is up to date.",
		Hint:   "The leader may be waiting for a synchronous standby. Retry the statement.",
	}
}

// requireCommitsVisibleOnLeader waits until every commit that the session saw on followers is also visible
// on the leader. It returns the epoch of that leader, or 0 if there is no leader.
func (s *session) requireCommitsVisibleOnLeader(class *route.Class) (epoch uint64, err error) {
	v := s.srv.board.View()
	need, needed := readplan.CommitsToAwaitOnLeader(v, topology.Now(), s.policy, &s.followerRead, class)
	if !needed || s.srv.options().IgnorePositions {
		return v.Epoch, nil
	}
	s.srv.leaderSnapshot.wantedAt.Store(int64(topology.Now()))
	switch {
	case s.leaderSnapshotCoversRead(v, &need) || readplan.IsVisibleOnLeader(v, &need) && !readplan.IsFollowerGone(v, &need):
		return v.Epoch, nil
	case v.Leader == topology.NoLeader:
		return 0, nil
	}
	s.srv.counters.LeaderVisibilityWaits.Add(1)
	return s.awaitCommitsVisibleOnLeader(need)
}

// awaitCommitsVisibleOnLeader waits until the commits that the session saw on followers are visible on
// the leader, and returns the leader's epoch. After a timeout it also returns errNotVisibleOnLeader.
func (s *session) awaitCommitsVisibleOnLeader(need lagwatch.Need) (epoch uint64, err error) {
	deadline := wait.After(cmp.Or(s.srv.options().Overtake, defaultVisibilityTimeout))
	// First wait only for the leader's next MVCC snapshot. It usually shows that the commits are
	// visible, unless a long transaction is running.
	if need.Node != noNode && s.followerRead.HasSnapshot() {
		now := topology.Now()
		s.waiter.ForView(wait.LeaderSample, func(v *topology.View) bool {
			_, ok := memory.LeaderPositionSince(v, now)
			return ok || s.leaderSnapshotCoversRead(v, &need)
		}, deadline)
	}
	ok := !s.waiter.Cancelled && s.waiter.ForView(need, func(v *topology.View) bool {
		return s.leaderSnapshotCoversRead(v, &need) || readplan.IsVisibleOnLeader(v, &need)
	}, deadline)
	if s.leaderSnapshotCoversRead(s.srv.board.View(), &need) {
		return s.followerRead.Epoch(), nil
	}
	v := s.srv.board.View()
	if readplan.IsFollowerGone(v, &need) {
		s.waiter.Sleep(commitVisibilityDelay)
	}
	switch {
	case s.waiter.Cancelled:
		return 0, errCancelled
	case s.mustStopForShutdown():
		return 0, errProxyShuttingDown
	case !ok:
		s.srv.counters.LeaderVisibilityTimeouts.Add(1)
		return v.Epoch, errNotVisibleOnLeader
	}
	return v.Epoch, nil
}

// leaderSnapshotCoversRead reports whether a snapshot of the leader shows every commit that the
// session's last read could have seen. It compares that snapshot with the follower's snapshot,
// fetched after the read.
func (s *session) leaderSnapshotCoversRead(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && s.followerRead.IsVisibleOnLeader(v, s.srv.leaderSnapshot.includesCommitsBefore)
}

// shouldPrefetchSnapshot reports whether to fetch the follower's snapshot together with a read,
// because the session is likely to use the leader next. That is assumed if the session last
// switched to the leader after the same number of follower reads.
func (s *session) shouldPrefetchSnapshot(class *route.Class) bool {
	return !s.onLeader && !s.txn.IsOnServer() && s.tracksReads && isReadKind(class.Kind) && s.followerRead.IsNextReadLikelyLast() &&
		!s.srv.options().IgnorePositions
}

// leaderSnapshotCache holds the latest leader snapshot that was fetched with a commit. Sessions
// that go to the leader after a read on a follower share it. It is safe for concurrent use.
type leaderSnapshotCache struct {
	latest    atomic.Pointer[epochSnapshot]
	wantedAt  atomic.Int64 // topology.Instant when a session last needed a snapshot
	queriedAt atomic.Int64 // topology.Instant when a commit last fetched a snapshot
}

// epochSnapshot is a snapshot of the leader and the epoch in which it was taken.
type epochSnapshot struct {
	topology.Snapshot
	epoch uint64
}

// The proxy fetches the leader's MVCC snapshot together with a commit at most once per
// minSnapshotInterval, and only if a session has needed a snapshot within the last
// snapshotDemandWindow.
const (
	minSnapshotInterval  = topology.Instant(500 * time.Microsecond)
	snapshotDemandWindow = topology.Instant(20 * time.Millisecond)
)

// tryStartRefresh reports whether the caller, a committing session, should fetch a new MVCC snapshot
// from the leader. Only one of several concurrent callers gets true.
func (l *leaderSnapshotCache) tryStartRefresh() bool {
	now := topology.Now()
	queriedAt := l.queriedAt.Load()
	return now-topology.Instant(l.wantedAt.Load()) < snapshotDemandWindow && now-topology.Instant(queriedAt) > minSnapshotInterval &&
		l.queriedAt.CompareAndSwap(queriedAt, int64(now))
}

func (l *leaderSnapshotCache) store(s topology.Snapshot, epoch uint64) {
	l.latest.Store(&epochSnapshot{s, epoch})
}

func (l *leaderSnapshotCache) includesCommitsBefore(xmax, epoch uint64) bool {
	latest := l.latest.Load()
	return latest != nil && latest.epoch == epoch && latest.Passed(xmax)
}

// awaitLeaderBeforeTokenReport waits, before the session's token is reported to the client, until the
// commits that the session saw on followers are visible on the leader. Another session that imports
// the token may use the leader, and cannot know which follower to check.
func (s *session) awaitLeaderBeforeTokenReport(class *route.Class) error {
	if s.srv.board.View().Leader == topology.NoLeader {
		return nil // the commits will be visible by the time there is a leader
	}
	_, err := s.ensureCommitsVisibleOnLeader(class)
	if err == nil {
		s.followerRead.RecordReturnToLeader()
	}
	return err
}
