package session

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A follower may show a commit before the leader does (lagwatch/shown.go). So a
// session that has read on a follower waits, before it goes to the leader, for the
// watcher to know that the leader shows what the follower had shown by then.
//
// One sample of the follower serves all who have read there before it began. A session that goes
// back and forth does not wait for one: the question rides behind its read (foresees), and the
// leader's snapshots behind others' commits (leaderSnapshotCache).

// defaultVisibilityTimeout is how long the leader is waited for, unless Options.Overtake says
// otherwise. It bounds the harm of a commit that hangs, as one does whose synchronous
// standby is gone.
const defaultVisibilityTimeout = time.Second

// commitVisibilityDelay is how long a commit that hangs for no reason may take to be seen.
const commitVisibilityDelay = 20 * time.Millisecond

// visibilityNeed returns what the leader must show before the session may use it: all that its
// last read on a follower could have seen. At level strong that is all that any follower
// has shown to anybody by now; but not for a statement that writes, which gets what it
// changes in its newest version. any is false if there is nothing.
func (s *session) visibilityNeed(class *route.Class) (need lagwatch.Need, needed bool) {
	need.Leader, need.Node = true, noNode
	switch {
	case s.srv.options().IgnorePositions:
	case s.policy.Level == placement.LevelStrong && mayReadData(class):
		need.Followers, need.Shown = true, topology.Now()
	case s.followerRead.Node() != noNode && s.followerRead.Node() != s.srv.board.View().Leader:
		need.Node, need.Shown = s.followerRead.Node(), s.followerRead.At()
	}
	return need, need.Shown != 0
}

// mayReadData reports whether a statement that goes to the leader may be after what is
// there, or begin a transaction that is.
func mayReadData(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonDML, route.ReasonSetting, route.ReasonOwn, route.ReasonUtility:
		return false
	default:
		return true
	}
}

// ensureLeaderVisibility waits until the leader shows everything that was seen on followers, and
// returns the epoch in which it does; 0 if there is no leader that could.
func (s *session) ensureLeaderVisibility(class *route.Class) (epoch uint64, err error) {
	need, needed := s.visibilityNeed(class)
	v := s.srv.board.View()
	if !needed {
		return v.Epoch, nil
	}
	s.srv.leaderSnapshot.wantedAt.Store(int64(topology.Now()))
	switch {
	case s.leaderSnapshotCoversRead(v, &need) || isVisibleOnLeader(v, &need) && !isFollowerGone(v, &need):
		return v.Epoch, nil
	case v.Leader == topology.NoLeader:
		return 0, nil
	}
	s.srv.counters.LeaderVisibilityWaits.Add(1)
	return s.awaitLeaderVisibility(need)
}

// awaitLeaderVisibility is overtake where it is to be waited for.
func (s *session) awaitLeaderVisibility(need lagwatch.Need) (epoch uint64, err error) {
	deadline := time.Now().Add(cmp.Or(s.srv.options().Overtake, defaultVisibilityTimeout))
	if need.Node != noNode && s.followerRead.HasSnapshot() { // the leader's next snapshot will do, unless a transaction takes long
		now := topology.Now()
		s.awaitView(leaderSampleNeed, func(v *topology.View) bool {
			_, ok := memory.LeaderPositionSince(v, now)
			return ok || s.leaderSnapshotCoversRead(v, &need)
		}, deadline)
	}
	ok := !s.cancelled && s.awaitView(need, func(v *topology.View) bool {
		return s.leaderSnapshotCoversRead(v, &need) || isVisibleOnLeader(v, &need)
	}, deadline)
	if s.leaderSnapshotCoversRead(s.srv.board.View(), &need) {
		return s.followerRead.Epoch(), nil
	}
	v := s.srv.board.View()
	if isFollowerGone(v, &need) {
		s.task.Sleep(commitVisibilityDelay)
	}
	switch {
	case s.cancelled:
		return 0, errCancelled
	case s.mustStopForShutdown():
		return 0, errProxyShuttingDown
	case !ok:
		s.srv.counters.LeaderVisibilityTimeouts.Add(1)
	}
	return v.Epoch, nil
}

// leaderSnapshotCoversRead reports whether the leader is known to show all that the follower did,
// which was asked behind the session's last read on it.
func (s *session) leaderSnapshotCoversRead(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && s.followerRead.IsVisibleOnLeader(v, s.srv.leaderSnapshot.covers)
}

// shouldPrefetchSnapshot reports whether a read on a follower is to be followed by the question
// which transactions it may have shown: when the session has gone to the leader
// behind as many such reads before.
func (s *session) shouldPrefetchSnapshot(class *route.Class) bool {
	return !s.onLeader && s.txnStatus == wire.Idle && s.tracksReads && isReadKind(class.Kind) && s.followerRead.IsNextReadLikelyLast() &&
		!s.srv.options().IgnorePositions
}

// leaderSnapshotCache is the latest snapshot of the leader that has come with a commit.
// Sessions that go to the leader behind a read on a follower share it.
type leaderSnapshotCache struct {
	latest    atomic.Pointer[epochSnapshot]
	wantedAt  atomic.Int64 // instant: somebody went to the leader behind such a read
	queriedAt atomic.Int64 // instant
}

// epochSnapshot is the snapshot of the leader in an epoch.
type epochSnapshot struct {
	topology.Snapshot
	epoch uint64
}

// A commit asks for one if there was none lately, while they are of use.
const (
	minSnapshotInterval  = topology.Instant(500 * time.Microsecond)
	snapshotDemandWindow = topology.Instant(20 * time.Millisecond)
)

// claimRefresh reports whether a commit is to ask for another.
func (l *leaderSnapshotCache) claimRefresh() bool {
	now := topology.Now()
	queriedAt := l.queriedAt.Load()
	return now-topology.Instant(l.wantedAt.Load()) < snapshotDemandWindow && now-topology.Instant(queriedAt) > minSnapshotInterval &&
		l.queriedAt.CompareAndSwap(queriedAt, int64(now))
}

func (l *leaderSnapshotCache) store(s topology.Snapshot, epoch uint64) {
	l.latest.Store(&epochSnapshot{s, epoch})
}

func (l *leaderSnapshotCache) covers(xmax, epoch uint64) bool {
	latest := l.latest.Load()
	return latest != nil && latest.epoch == epoch && latest.Passed(xmax)
}

// isVisibleOnLeader reports whether the leader shows what need asks for, as far as there are
// followers that can still tell.
func isVisibleOnLeader(v *topology.View, need *lagwatch.Need) bool {
	if v.Leader == topology.NoLeader {
		return false
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if isLiveFollower(n) && (need.Node == i || need.Followers) && n.Shown < need.Shown {
			return false
		}
	}
	return true
}

// isFollowerGone reports whether a follower that need is about is gone. So, in a moment, is
// the one in which it showed more than the leader.
func isFollowerGone(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && !isLiveFollower(&v.Nodes[need.Node])
}

func isLiveFollower(n *topology.Node) bool {
	return n.Role == topology.RoleFollower && n.State != topology.Down && n.State != topology.Rejecting
}

// ensureVisibilityForToken is overtake before the session's token is told: who goes on with
// it may do so on the leader, and cannot know which follower to ask.
func (s *session) ensureVisibilityForToken(class *route.Class) error {
	if s.srv.board.View().Leader == topology.NoLeader {
		return nil // once there is one, the moment has passed
	}
	_, err := s.ensureLeaderVisibility(class)
	if err == nil {
		s.followerRead.RecordReturnToLeader()
	}
	return err
}
