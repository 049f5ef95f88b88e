package token

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A commit can become visible on a follower before it is visible on the leader. So before a session
// that has read on a follower uses the leader, it waits until health checks confirm that everything
// the follower showed is visible on the leader.
//
// One health check of the follower serves all sessions that read there before the check began. A
// session that alternates between the two nodes avoids the wait: it fetches the follower's MVCC
// snapshot together with its read, and compares it with a leader snapshot that was fetched with any
// session's commit.

// commitVisibilityDelay is the time allowed for an ordinary commit to become visible on the leader.
const commitVisibilityDelay = 20 * time.Millisecond

// ErrNotVisibleOnLeader means that the wait for commits to become visible on the leader timed out.
var ErrNotVisibleOnLeader = errors.New("a commit is not visible on the leader yet")

// AwaitLeader is like RequireLeader, but a timeout is not an error. It
// is for statements that no other node can run.
func (t *Tracker) AwaitLeader(class *route.Class) (epoch uint64, err error) {
	if epoch, err = t.RequireLeader(class); err == ErrNotVisibleOnLeader {
		return epoch, nil
	}
	return epoch, err
}

// RequireLeader waits until every commit that the session saw on followers is also visible
// on the leader. It returns the epoch of that leader, or 0 if there is no leader.
func (t *Tracker) RequireLeader(class *route.Class) (epoch uint64, err error) {
	v := t.shared.Board.View()
	need, needed := readplan.CommitsToAwaitOnLeader(v, topology.Now(), t.session.Policy(), &t.FollowerRead, class)
	if !needed || t.session.Options().IgnorePositions {
		return v.Epoch, nil
	}
	t.shared.LeaderSnapshot.wantedAt.Store(int64(topology.Now()))
	switch {
	case t.leaderSnapshotCoversRead(v, &need) || readplan.IsVisibleOnLeader(v, &need) && !readplan.IsFollowerGone(v, &need):
		return v.Epoch, nil
	case v.Leader == topology.NoLeader:
		return 0, nil
	}
	t.shared.Counters.LeaderVisibilityWaits.Add(1)
	return t.awaitCommitsVisibleOnLeader(need)
}

// awaitCommitsVisibleOnLeader waits until the commits that the session saw on followers are visible on
// the leader, and returns the leader's epoch. After a timeout it also returns ErrNotVisibleOnLeader.
func (t *Tracker) awaitCommitsVisibleOnLeader(need lagwatch.Need) (epoch uint64, err error) {
	deadline := wait.After(t.session.Options().VisibilityTimeout)
	// First wait only for the leader's next MVCC snapshot. It usually shows that the commits are
	// visible, unless a long transaction is running.
	if need.Node != placement.NoNode && t.FollowerRead.HasSnapshot() {
		now := topology.Now()
		t.session.Waiter().ForView(wait.LeaderSample, func(v *topology.View) bool {
			_, ok := memory.LeaderPositionSince(v, now)
			return ok || t.leaderSnapshotCoversRead(v, &need)
		}, deadline)
	}
	ok := !t.session.Waiter().Cancelled && t.session.Waiter().ForView(need, func(v *topology.View) bool {
		return t.leaderSnapshotCoversRead(v, &need) || readplan.IsVisibleOnLeader(v, &need)
	}, deadline)
	if t.leaderSnapshotCoversRead(t.shared.Board.View(), &need) {
		return t.FollowerRead.Epoch(), nil
	}
	v := t.shared.Board.View()
	if readplan.IsFollowerGone(v, &need) {
		t.session.Waiter().Sleep(commitVisibilityDelay)
	}
	switch {
	case t.session.Waiter().Cancelled:
		return 0, clienterr.ErrCanceled
	case t.session.MustStop():
		return 0, clienterr.ErrShutdown
	case !ok:
		t.shared.Counters.LeaderVisibilityTimeouts.Add(1)
		return v.Epoch, ErrNotVisibleOnLeader
	}
	return v.Epoch, nil
}

// leaderSnapshotCoversRead reports whether a snapshot of the leader shows every commit that the
// session's last read could have seen. It compares that snapshot with the follower's snapshot,
// fetched after the read.
func (t *Tracker) leaderSnapshotCoversRead(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != placement.NoNode && t.FollowerRead.IsVisibleOnLeader(v, t.shared.LeaderSnapshot.includesCommitsBefore)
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

// TryStartRefresh reports whether the caller, a committing session, should fetch a new MVCC snapshot
// from the leader. Only one of several concurrent callers gets true.
func (l *leaderSnapshotCache) TryStartRefresh() bool {
	now := topology.Now()
	queriedAt := l.queriedAt.Load()
	return now-topology.Instant(l.wantedAt.Load()) < snapshotDemandWindow && now-topology.Instant(queriedAt) > minSnapshotInterval &&
		l.queriedAt.CompareAndSwap(queriedAt, int64(now))
}

// Store replaces the snapshot.
func (l *leaderSnapshotCache) Store(s topology.Snapshot, epoch uint64) {
	l.latest.Store(&epochSnapshot{s, epoch})
}

func (l *leaderSnapshotCache) includesCommitsBefore(xmax, epoch uint64) bool {
	latest := l.latest.Load()
	return latest != nil && latest.epoch == epoch && latest.Passed(xmax)
}

// AwaitLeaderBeforeReport waits, before the session's token is reported to the client, until the
// commits that the session saw on followers are visible on the leader. Another session that imports
// the token may use the leader, and cannot know which follower to check.
func (t *Tracker) AwaitLeaderBeforeReport(class *route.Class) error {
	if t.shared.Board.View().Leader == topology.NoLeader {
		return nil // the commits will be visible by the time there is a leader
	}
	_, err := t.AwaitLeader(class)
	if err == nil {
		t.FollowerRead.RecordReturnToLeader()
	}
	return err
}
