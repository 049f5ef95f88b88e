package readplan

import (
	"cmp"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// WaitKind says what a read waits for.
type WaitKind uint8

// The kinds of waits. The View tells the end of each (Wait.IsOver), except where noted.
const (
	noWait         WaitKind = iota
	ForLeader               // a new health check of the leader
	ForFollower             // a follower that has replayed the required position
	ForSamples              // new health checks of the followers, which may show that one has the position already
	ForRoom                 // a follower with a free connection that has replayed the required position
	ForAnyFollower          // a follower, however stale
	ForStream               // the WAL stream, until it has reached Need.Position or is on another timeline
	ForLastAccess           // the position of the session's last read or write, which the caller must add to the token
)

// Wait describes one wait.
type Wait struct {
	Kind  WaitKind
	Until topology.Instant
	Need  lagwatch.Need // the health checks that can end the wait

	since    topology.Instant
	ask      placement.Ask
	timeline uint32
}

// WaitForLeader returns the wait for a health check of the leader that begins after a given time.
func WaitForLeader(since, until topology.Instant) Wait {
	return Wait{Kind: ForLeader, Until: until, since: since, Need: lagwatch.Need{Leader: true, Node: noNode, Next: true}}
}

// IsOver reports whether a View ends the wait.
func (w Wait) IsOver(v *topology.View, now topology.Instant) bool {
	w.ask.Now = now
	switch w.Kind {
	case ForLeader:
		_, sampled := memory.LeaderPositionSince(v, w.since)
		return sampled
	case ForFollower: // another timeline makes the required position outdated
		return !placement.Pick(v, w.ask).Wait || v.History.Timeline != w.timeline
	case ForSamples:
		return !placement.Pick(v, w.ask).Wait || placement.AllFollowersSampledRecently(v, w.ask, w.since)
	case ForRoom:
		return !placement.Pick(v, w.ask).Wait
	case ForAnyFollower:
		return HasAnyFollower(v, w.ask.Tried)
	}
	return false
}

func after(now topology.Instant, d time.Duration) topology.Instant { return now + topology.Instant(d) }

// budget returns how long the read may wait for a follower.
func (p *Plan) budget() time.Duration { return cmp.Or(p.read.Wait, p.read.Policy.Budget()) }

func (p *Plan) deadline() topology.Instant {
	return after(p.startedAt, p.budget()-p.read.Discarded.Waited)
}

// minSampleWait is enough time for a health check.
const minSampleWait = 50 * time.Millisecond

// sampleDeadline returns until when the read may wait to learn its required position. A level that needs the leader only
// while there are several proxies gets more time if its wait is very short, because a wait of 0 would otherwise send all
// its reads to the leader.
func (p *Plan) sampleDeadline() topology.Instant {
	if p.read.Policy.Guarantees().Commits == placement.CommitsOfAnyProxy && p.budget() < minSampleWait {
		return after(p.deadline(), minSampleWait)
	}
	return p.deadline()
}

// waitsBriefly reports whether the read waits at most placement.ShortWait for a follower before it goes to the leader. It
// waits longer if it would have to queue for a leader connection anyway, or if the node is chosen for a whole transaction.
func (p *Plan) waitsBriefly() bool {
	r := &p.read
	return r.Policy.WaitsBriefly() && r.Wait == 0 && !r.FollowersOnly && r.OneStatement && (r.Pools == nil || !r.Pools.IsLeaderFull())
}

// shortWaitBackoff is how long reads skip the short wait after one has timed out. Otherwise every statement of one
// application request would pay for it.
const shortWaitBackoff = 50 * time.Millisecond

// awaitFollower decides for a read that no follower is fresh enough for. It waits once for each required position.
func (p *Plan) awaitFollower(v *topology.View, now topology.Instant, ask placement.Ask) Decision {
	brief, missedAt := p.waitsBriefly(), &p.read.Shared.shortWaitMissedAt
	why := placement.WhyNotRouted
	switch timedOut := p.awaitedFollower && p.awaited == ask.Need; {
	case timedOut && brief:
		if why = placement.WhyUntracked; p.tables.fromStream {
			why = placement.WhyTablesChanged
		}
		if p.wait.Kind == ForFollower {
			missedAt.Store(int64(now))
		}
	case timedOut:
		why = placement.WhyWaitTimeout
	case !brief && placement.AllFollowersLagBeyond(v, ask, p.budget()):
		why = placement.WhyFollowersTooFarBehind
	}
	if why != placement.WhyNotRouted {
		p.read.Cluster.Want(ask.Need)
		return p.fallBack(v, now, p.read.Policy.Spent, why)
	}

	p.awaitedFollower, p.awaited = true, ask.Need
	p.wait = Wait{
		Kind: ForFollower, Until: p.deadline(), since: now, ask: ask, timeline: v.History.Timeline,
		Need: lagwatch.Need{Followers: true, Leader: ask.MaxAge > 0, Node: noNode, Position: ask.Need},
	}
	if brief {
		short := p.read.Policy.FollowerWait()
		p.wait.Until = after(now, short)
		if !placement.AnyFollowerReplaysWithin(v, ask, short) || now.Since(topology.Instant(missedAt.Load())) <= shortWaitBackoff {
			p.wait.Kind, p.wait.Need = ForSamples, lagwatch.Need{Followers: true, Node: noNode, Next: true}
		}
	}
	return Decision{Action: Await}
}

// awaitLastAccess decides for a read that would change followers for the given reason.
func (p *Plan) awaitLastAccess(now topology.Instant, why placement.Why) Decision {
	p.wait, p.pendingWhy = Wait{Kind: ForLastAccess, Until: p.sampleDeadline(), since: p.read.Memory.PendingAt()}, why
	switch why {
	case placement.WhyLessLoaded:
		p.wait.Until = after(now, minSampleWait)
	case placement.WhyRebalanced:
		p.rebalancing, p.rebalancedFrom = true, p.read.Memory.PendingNode()
	}
	return Decision{Action: Await}
}

// endWaitForLastAccess reports whether a follower can still serve the read after that wait. If the position is unknown, a
// session that only wanted to spread the load stays where it is.
func (p *Plan) endWaitForLastAccess() bool {
	known := p.read.Memory.IsResolved()
	if p.pendingWhy == placement.WhyLessLoaded {
		p.staysIfBusy = !known
		return true
	}
	p.read.Affinity.checkedAt = p.wait.since
	return known || p.pendingWhy == placement.WhyRebalanced
}
