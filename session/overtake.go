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
// leader's snapshots behind others' commits (leaderSnapshot).

// overtakeLimit is how long the leader is waited for, unless Options.Overtake says
// otherwise. It bounds the harm of a commit that hangs, as one does whose synchronous
// standby is gone.
const overtakeLimit = time.Second

// moment is how long a commit that hangs for no reason may take to be seen.
const moment = 20 * time.Millisecond

// mustShow returns what the leader must show before the session may use it: all that its
// last read on a follower could have seen. At level strong that is all that any follower
// has shown to anybody by now; but not for a statement that writes, which gets what it
// changes in its newest version. any is false if there is nothing.
func (s *session) mustShow(class *route.Class) (need lagwatch.Need, any bool) {
	need.Leader, need.Node = true, noNode
	switch {
	case s.srv.options().IgnorePositions:
	case s.policy.Level == placement.LevelStrong && mayRead(class):
		need.Followers, need.Shown = true, topology.Now()
	case s.sight.Node() != noNode && s.sight.Node() != s.srv.board.View().Leader:
		need.Node, need.Shown = s.sight.Node(), s.sight.At()
	}
	return need, need.Shown != 0
}

// mayRead reports whether a statement that goes to the leader may be after what is
// there, or begin a transaction that is.
func mayRead(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonDML, route.ReasonSetting, route.ReasonOwn, route.ReasonUtility:
		return false
	default:
		return true
	}
}

// overtake waits until the leader shows everything that was seen on followers, and
// returns the epoch in which it does; 0 if there is no leader that could.
func (s *session) overtake(class *route.Class) (epoch uint64, err error) {
	need, any := s.mustShow(class)
	v := s.srv.board.View()
	if !any {
		return v.Epoch, nil
	}
	s.srv.leaderSnapshot.wanted.Store(int64(topology.Now()))
	switch {
	case s.overtaken(v, &need) || leaderShows(v, &need) && !followerGone(v, &need):
		return v.Epoch, nil
	case v.Leader == topology.NoLeader:
		return 0, nil
	}
	s.srv.counters.LeaderVisibilityWaits.Add(1)
	return s.awaitLeaderToShow(need)
}

// awaitLeaderToShow is overtake where it is to be waited for.
func (s *session) awaitLeaderToShow(need lagwatch.Need) (epoch uint64, err error) {
	end := time.Now().Add(cmp.Or(s.srv.options().Overtake, overtakeLimit))
	if need.Node != noNode && s.sight.Told() { // the leader's next snapshot will do, unless a transaction takes long
		now := topology.Now()
		s.awaitView(needLeader, func(v *topology.View) bool { _, ok := memory.LeaderAt(v, now); return ok || s.overtaken(v, &need) }, end)
	}
	ok := !s.cancelled && s.awaitView(need, func(v *topology.View) bool { return s.overtaken(v, &need) || leaderShows(v, &need) }, end)
	if s.overtaken(s.srv.board.View(), &need) {
		return s.sight.Epoch(), nil
	}
	v := s.srv.board.View()
	if followerGone(v, &need) {
		s.task.Sleep(moment)
	}
	switch {
	case s.cancelled:
		return 0, errCancelled
	case s.quits():
		return 0, errClosed
	case !ok:
		s.srv.counters.LeaderVisibilityTimeouts.Add(1)
	}
	return v.Epoch, nil
}

// overtaken reports whether the leader is known to show all that the follower did,
// which was asked behind the session's last read on it.
func (s *session) overtaken(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && s.sight.Passed(v, s.srv.leaderSnapshot.passed)
}

// foresees reports whether a read on a follower is to be followed by the question
// which transactions it may have shown: when the session has gone to the leader
// behind as many such reads before.
func (s *session) foresees(class *route.Class) bool {
	return !s.onLeader && s.status == wire.Idle && s.remembersReads && reads(class.Kind) && s.sight.Ripe() &&
		!s.srv.options().IgnorePositions
}

// leaderSnapshot is the latest snapshot of the leader that has come with a commit.
// Sessions that go to the leader behind a read on a follower share it.
type leaderSnapshot struct {
	latest atomic.Pointer[snapshotOf]
	wanted atomic.Int64 // instant: somebody went to the leader behind such a read
	asked  atomic.Int64 // instant
}

// snapshotOf is the snapshot of the leader in an epoch.
type snapshotOf struct {
	topology.Snapshot
	epoch uint64
}

// A commit asks for one if there was none lately, while they are of use.
const (
	snapshotEvery = topology.Instant(500 * time.Microsecond)
	snapshotUse   = topology.Instant(20 * time.Millisecond)
)

// due reports whether a commit is to ask for another.
func (l *leaderSnapshot) due() bool {
	now := topology.Now()
	asked := l.asked.Load()
	return now-topology.Instant(l.wanted.Load()) < snapshotUse && now-topology.Instant(asked) > snapshotEvery &&
		l.asked.CompareAndSwap(asked, int64(now))
}

func (l *leaderSnapshot) note(s topology.Snapshot, epoch uint64) {
	l.latest.Store(&snapshotOf{s, epoch})
}

func (l *leaderSnapshot) passed(xmax, epoch uint64) bool {
	latest := l.latest.Load()
	return latest != nil && latest.epoch == epoch && latest.Passed(xmax)
}

// leaderShows reports whether the leader shows what need asks for, as far as there are
// followers that can still tell.
func leaderShows(v *topology.View, need *lagwatch.Need) bool {
	if v.Leader == topology.NoLeader {
		return false
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if follower(n) && (need.Node == i || need.Followers) && n.Shown < need.Shown {
			return false
		}
	}
	return true
}

// followerGone reports whether a follower that need is about is gone. So, in a moment, is
// the one in which it showed more than the leader.
func followerGone(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && !follower(&v.Nodes[need.Node])
}

func follower(n *topology.Node) bool {
	return n.Role == topology.RoleFollower && n.State != topology.Down && n.State != topology.Rejecting
}

// overtakeBeforeToken is overtake before the session's token is told: who goes on with
// it may do so on the leader, and cannot know which follower to ask.
func (s *session) overtakeBeforeToken(class *route.Class) error {
	if s.srv.board.View().Leader == topology.NoLeader {
		return nil // once there is one, the moment has passed
	}
	_, err := s.overtake(class)
	if err == nil {
		s.sight.Overtaken()
	}
	return err
}
