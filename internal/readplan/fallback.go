package readplan

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// fallBack decides for a read that no follower can serve at its level.
func (p *Plan) fallBack(v *topology.View, now topology.Instant, f placement.Fallback, why placement.Why) Decision {
	r := &p.read
	switch {
	case !r.FollowersOnly || f == placement.FallbackError:
	case f == placement.FallbackLeader && r.Policy.Spent == placement.FallbackError: // reads.no_follower has its default
		f = placement.FallbackError
	case p.wait.Kind == ForAnyFollower || HasAnyFollower(v, r.Tried):
		f = placement.FallbackStale
	default:
		p.pendingWhy, p.wait = why, Wait{
			Kind: ForAnyFollower, Until: after(now, r.Options.LeaderWait), ask: placement.Ask{Tried: r.Tried}, Need: lagwatch.Need{Followers: true, Node: noNode},
		}
		return Decision{Action: Await}
	}

	d := Decision{Action: RunOnLeader, Why: why, Fallback: placement.FallbackLeader, FellBack: !p.fellBack, FallbackWhy: why}
	switch {
	case f == placement.FallbackError:
		d.Action, d.Fallback = FailForLevel, f
	case f == placement.FallbackStale && HasAnyFollower(v, r.Tried):
		p.required, p.stale = lsn.Position{}, true
		d.Action, d.Node, d.Why, d.Fallback = RunOnFollower, p.pickStaleFollower(v), placement.WhyStale, f
	case r.FollowersOnly:
		return Decision{Action: FailNoFollower, Why: why}
	}
	p.fellBack = true
	return d
}

// HasAnyFollower reports whether a follower outside the set tried can serve a read if its lag is ignored.
func HasAnyFollower(v *topology.View, tried uint64) bool {
	return placement.Pick(v, placement.Ask{Stay: noNode, Tried: tried, Stale: true}).Why != placement.WhyNoFollower
}

// askStale is like ask, for a read that any follower may serve.
func (p *Plan) askStale() placement.Ask {
	return placement.Ask{Stay: p.read.Memory.PendingNode(), Tried: p.read.Tried, Turn: p.read.Affinity.Seed, Stale: true}
}

// pickStaleFollower chooses the follower for such a read. HasAnyFollower must hold.
func (p *Plan) pickStaleFollower(v *topology.View) int {
	ask := p.askStale()
	node := placement.Pick(v, ask).Node
	if p.read.Acquires && p.read.Pools.Load(node).Free <= 0 {
		if other, _ := placement.PickByLoad(v, ask, node, p.read.Pools.Load); other != noNode {
			return other
		}
	}
	return node
}
