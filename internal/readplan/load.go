package readplan

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Load matters only when the chosen node has no free connection. The read then goes to another follower that has replayed
// enough WAL, or to the leader. If it has to queue, it periodically looks for such a node (HasLessBusyNode), and leaves the
// queue when there is one (Plan.Requeue). The rules for freshness and monotonic reads apply to every move.

// Pools describes the connection pools that a session's reads use. No method may block.
type Pools interface {
	// Load returns the load of a follower's pool, or of the leader's share for reads.
	Load(node int) placement.Load
	// IsLeaderFull reports whether the session would have to wait for a leader connection.
	IsLeaderFull() bool
	// HasRoomForOverflow reports whether the leader may take a read only because the followers are busy.
	HasRoomForOverflow(leader int) bool
}

// HasLessBusyNode reports whether another node would serve the read sooner than the chosen one. The argument queued says
// whether the read is already waiting for a connection there.
func (p *Plan) HasLessBusyNode(v *topology.View, now topology.Instant, chosen int, queued bool) bool {
	load := p.read.Pools.Load(chosen)
	if load.Free > 0 || queued && load.Free == 0 { // the load includes a queued read
		return false
	}
	ask := p.ask(v, now)
	if ask.Need = p.required; p.stale {
		ask = p.askStale()
	}
	return p.findLessBusyNode(v, &ask, chosen, load, queued).node != noNode
}

// avoidFullPool changes d if its follower has no free connection and another node is better. It may lower ask.Need to what
// the read's tables require. It returns false if the read should first wait for a follower that has a free connection and is
// about to catch up.
func (p *Plan) avoidFullPool(v *topology.View, now topology.Instant, ask *placement.Ask, d *placement.Decision) bool {
	load := p.read.Pools.Load(d.Node)
	if load.Free > 0 {
		return true
	}
	found := p.findLessBusyNode(v, ask, d.Node, load, p.requeued)
	others := *ask
	others.Tried |= found.full
	switch {
	case found.behind && !p.awaitedRoom && placement.AnyFollowerReplaysWithin(v, others, placement.ShortWait):
		p.awaitedRoom = true
		p.wait = Wait{Kind: ForRoom, Until: after(now, placement.ShortWait), ask: others, Need: lagwatch.Need{Followers: true, Node: noNode, Next: true}}
		return false
	case found.node == noNode:
	case found.node == v.Leader:
		*d = placement.Decision{Node: found.node, Why: placement.WhyFollowersBusy}
	case found.node == ask.Stay:
		*d = placement.Decision{Node: found.node, Why: placement.WhySameFollower}
	default:
		*d = placement.Decision{Node: found.node, Why: placement.WhyLessLoaded}
	}
	return true
}

// alternative is the result of findLessBusyNode.
type alternative struct {
	node   int    // a follower, the leader, or noNode
	behind bool   // some follower has a free connection, but is not known to have replayed enough WAL
	full   uint64 // if so, the followers without one, as bits 1<<ID
}

// findLessBusyNode looks for another node for a read whose current node has no free connection. It may lower ask.Need to
// what the read's tables require.
//
// Leaving a follower may require a health check of it. So while the current node's queue is advancing, the read moves only
// if it needs no such check or the other follower is far less busy, and never to the leader or to a follower of weight 0.
func (p *Plan) findLessBusyNode(v *topology.View, ask *placement.Ask, current int, load placement.Load, hasQueued bool) alternative {
	pools, urgent := p.read.Pools, hasQueued || load.IsSlow()
	full, anyHasRoom := placement.FullFollowers(v, *ask, pools.Load)
	if !anyHasRoom && !urgent {
		return alternative{node: noNode}
	}
	node, hasRoom := placement.PickByLoad(v, *ask, current, pools.Load)
	if !hasRoom && p.guarantees.OwnAccesses && !ask.Need.IsZero() {
		ask.Need, _ = p.read.Cluster.PositionForTables(ask.Need, &p.read.Tables)
		node, hasRoom = placement.PickByLoad(v, *ask, current, pools.Load)
	}
	switch {
	case hasRoom && (urgent || v.Nodes[node].Share > 0 && (!p.changesFollower(node) || pools.Load(node).IsMuchLighterThan(load))):
		return alternative{node: node}
	case hasRoom:
		return alternative{node: noNode}
	case anyHasRoom:
		p.read.Cluster.Want(ask.Need)
	}
	if urgent && current != v.Leader && p.mayOverflowToLeader(v) {
		node = v.Leader
	}
	return alternative{node: node, behind: anyHasRoom && urgent, full: full}
}

// mayOverflowToLeader reports whether the leader may serve the read now because the followers are busy.
func (p *Plan) mayOverflowToLeader(v *topology.View) bool {
	r := &p.read
	return !r.FollowersOnly && r.Policy.AllowsOverflow() && v.Leader != topology.NoLeader && r.Tried&(1<<uint(v.Leader)) == 0 &&
		r.Cluster.HasWriteLease(v.Leader) && r.Pools.HasRoomForOverflow(v.Leader)
}
