package placement

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// Load describes how busy a session's connection pool for one node is. It has the fields of
// pool.Load.
type Load struct {
	Outstanding int           // requests that hold a connection or wait for one
	Free        int           // requests that could start without waiting; negative if some are waiting
	Stalled     time.Duration // for a full pool, the time since a connection was last passed to another request
	Oldest      time.Duration // how long the first waiting request has been waiting
}

// QueuePatience is how long a read is willing to wait for a connection on its current follower
// before it moves to another node. Moving has a cost: the proxy must first query the WAL position
// of the node that the session leaves.
const QueuePatience = 5 * time.Millisecond

// IsSlow reports whether a read that joins the queue of this full pool can expect to wait longer
// than QueuePatience.
func (l Load) IsSlow() bool { return l.delay() >= QueuePatience }

// IsMuchLighterThan reports whether l has at most half the outstanding requests of other.
func (l Load) IsMuchLighterThan(other Load) bool { return 2*l.Outstanding <= other.Outstanding }

// delay estimates how long a read waits in a full pool.
func (l Load) delay() time.Duration { return max(l.Stalled, l.Oldest) }

// A read leaves one full pool for another only if its own has been stalled for minStall, and for
// stallFactor times the delay of the other. Without these margins, reads would move back and forth
// between pools that are equally busy.
const (
	minStall    = 250 * time.Millisecond
	stallFactor = 4
)

// PickByLoad chooses another follower for a read whose current node has no free connection. It
// returns NoNode if no follower that is fresh enough would serve the read sooner.
//
// Among the followers with a free connection, it prefers the one that served the session's last
// read, and then the one with the fewest outstanding requests relative to its weight. If all pools
// are full and the current node's queue is stalled, it chooses a follower whose queue is moving.
// The second result reports whether the chosen follower has a free connection.
func PickByLoad(v *topology.View, a Ask, current int, loadOf func(node int) Load) (node int, hasRoom bool) {
	free, moving := NoNode, NoNode
	var freeLoad, movingLoad Load
	for i := range v.Nodes {
		if i == current || !isEligibleFollower(v, i, &a) || !isFreshEnough(v, i, &a) {
			continue
		}
		switch load := loadOf(i); {
		case load.Free <= 0:
			if moving == NoNode || load.delay() < movingLoad.delay() {
				moving, movingLoad = i, load
			}
		case i == a.Stay && v.Nodes[i].Share > 0:
			return i, true
		case free == NoNode || hasLowerWeightedLoad(load, v.Nodes[i].Share, freeLoad, v.Nodes[free].Share):
			free, freeLoad = i, load
		}
	}
	if free != NoNode {
		return free, true
	}
	if moving != NoNode && loadOf(current).Stalled >= max(minStall, stallFactor*movingLoad.delay()) {
		return moving, false
	}
	return NoNode, false
}

// hasLowerWeightedLoad reports whether the first node would have fewer outstanding requests per unit of weight
// than the second, if each got one more request. shareA and shareB are the weights. A node with
// weight 0 counts as the most loaded.
func hasLowerWeightedLoad(a Load, shareA uint, b Load, shareB uint) bool {
	if shareA == shareB {
		return a.Outstanding < b.Outstanding
	}
	return uint64(a.Outstanding+1)*uint64(shareB) < uint64(b.Outstanding+1)*uint64(shareA)
}

// FullFollowers returns a bit mask, by node ID, of the followers that may serve the read but have
// no free connection. It also reports whether any follower that may serve the read has a free
// connection. It ignores replication lag.
func FullFollowers(v *topology.View, a Ask, loadOf func(node int) Load) (full uint64, anyHasRoom bool) {
	for i := range v.Nodes {
		switch {
		case !isEligibleFollower(v, i, &a):
		case loadOf(i).Free <= 0:
			full |= 1 << uint(i)
		default:
			anyHasRoom = true
		}
	}
	return full, anyHasRoom
}

// AllowsOverflow reports whether the leader may serve a read because the followers are busy. That
// requires a policy that falls back to the leader both after a wait timeout and when no follower is
// usable.
func (p *Policy) AllowsOverflow() bool {
	return p.Spent == FallbackLeader && p.NoFollower == FallbackLeader
}

// IsFallback reports whether a read that runs on the leader for this reason would rather have run
// on a follower.
func (w Why) IsFallback() bool {
	switch w {
	case WhyRefused, WhyNoFollower, WhyWaitTimeout, WhyFollowersTooFarBehind, WhyTokenUnresolved, WhyTablesChanged, WhyUntracked, WhyFollowersBusy:
		return true
	default:
		return false
	}
}
