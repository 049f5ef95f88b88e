package lagwatch

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// SetDrained replaces the list of nodes that are out of read rotation for one cause, and publishes
// the result before it returns. A follower serves reads again once no cause lists it. Reads that
// are already running continue.
//
// An address is that of a node in the View, or a configured address, which stands for all the nodes
// that it resolves to. A listed node that is the leader, or is not configured, is drained as soon as
// it is a follower.
func (w *Watcher) SetDrained(cause topology.DrainCause, addresses []string) {
	addresses = slices.Clone(addresses)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.setDrainedAddresses(v, cause, addresses) })
}

// setDrainedAddresses replaces the list of addresses that receive no reads for the given cause, and updates
// the node states in v.
func (b *viewBuilder) setDrainedAddresses(v *topology.View, cause topology.DrainCause, addresses []string) {
	if b.drained == nil {
		b.drained = make(map[topology.DrainCause][]string)
	}
	b.drained[cause] = addresses
	if len(addresses) == 0 {
		delete(b.drained, cause)
	}
	b.updateNodeStates(v)
}

// markDrainedNodes marks the followers in v that are out of read rotation: it sets Node.Drained and
// appends the reasons to Node.Detail. A server that has several addresses is drained if any of them
// is listed.
func (b *viewBuilder) markDrainedNodes(v *topology.View) {
	for i := range v.Nodes {
		v.Nodes[i].Drained = 0
	}
	for cause, addresses := range b.drained {
		for i := range v.Nodes {
			address := v.Nodes[i].Address
			listed := slices.Contains(addresses, address) || slices.Contains(addresses, servers.ConfiguredAddress(address))
			if id := b.nodes[i].canonicalID; listed && id != noCanonicalID && v.Nodes[id].Role == topology.RoleFollower {
				v.Nodes[id].Drained |= cause
			}
		}
	}
	for i := range v.Nodes {
		switch n := &v.Nodes[i]; {
		case n.Drained == 0:
		case n.Detail == "":
			n.Detail = n.Drained.String()
		default:
			n.Detail += "; " + n.Drained.String()
		}
	}
}
