package lagwatch

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// SetDead replaces the list of servers that an operator has declared dead, and publishes the result
// before it returns. Such a server is neither the leader nor used for reads. It may be on a
// timeline of its own that has the same number as the leader's, which its LSN does not reveal.
//
// Addresses are matched as in SetDrained.
func (w *Watcher) SetDead(addresses []string) {
	addresses = slices.Clone(addresses)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.setDeadAddresses(v, addresses) })
}

func (b *viewBuilder) setDeadAddresses(v *topology.View, addresses []string) {
	b.dead = addresses
	b.updateLeader(v)
	b.updateNodeStates(v)
}

// SetUnchecked is like SetDead, for former leaders whose tables may hold changes that a failover has lost.
// It only keeps reads away from followers.
func (w *Watcher) SetUnchecked(addresses []string) {
	addresses = slices.Clone(addresses)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.setUncheckedAddresses(v, addresses) })
}

func (b *viewBuilder) setUncheckedAddresses(v *topology.View, addresses []string) {
	b.unchecked = addresses
	b.updateNodeStates(v)
}

func (b *viewBuilder) isDeclaredDead(v *topology.View, id int) bool { return b.isListed(v, id, b.dead) }

// isListed reports whether the list has any address of the server of node id.
func (b *viewBuilder) isListed(v *topology.View, id int, list []string) bool {
	if len(list) == 0 {
		return false
	}
	for i := range b.nodes {
		address := v.Nodes[i].Address
		if (i == id || b.nodes[i].canonicalID == id) && (slices.Contains(list, address) || slices.Contains(list, servers.ConfiguredAddress(address))) {
			return true
		}
	}
	return false
}
