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

// isDeclaredDead reports whether the server of node id is declared dead under any of its addresses.
func (b *viewBuilder) isDeclaredDead(v *topology.View, id int) bool {
	if len(b.dead) == 0 {
		return false
	}
	for i := range b.nodes {
		address := v.Nodes[i].Address
		if (i == id || b.nodes[i].canonicalID == id) && (slices.Contains(b.dead, address) || slices.Contains(b.dead, servers.ConfiguredAddress(address))) {
			return true
		}
	}
	return false
}
