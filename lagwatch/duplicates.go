package lagwatch

import (
	"github.com/lsnproxy/lsnproxy/topology"
)

// Several nodes may refer to one server: a host name and a virtual address, or a Kubernetes service
// and its pod. Names, settings and files (which may be copied) cannot identify a server, so its
// start time in microseconds is used. Each server is used through one canonical node, and its other
// nodes are Duplicate. If the canonical node fails or leads to another server, a duplicate replaces
// it without a change of leader or epoch.

// chooseCanonicalNodes groups the nodes by server, and sets each node's canonicalID to the
// highest-ranked node of its group.
func (b *viewBuilder) chooseCanonicalNodes(v *topology.View) {
	done := make([]bool, len(b.nodes))
	for i := range b.nodes {
		if done[i] {
			continue
		}
		best := i
		for j := i + 1; j < len(b.nodes); j++ {
			if b.nodes[j].isSameServer(&b.nodes[i]) && b.canonicalRank(v, j) > b.canonicalRank(v, best) {
				best = j
			}
		}
		for j := i; j < len(b.nodes); j++ {
			if j == i || b.nodes[j].isSameServer(&b.nodes[i]) {
				b.nodes[j].canonicalID, done[j] = best, true
			}
		}
	}
}

// handleRunChange handles a sample whose server start time differs from the node's previous one. If
// another node already refers to the sampled server, this node's address has moved, and the other
// node stays canonical. Otherwise the server is assumed to have restarted, and its other nodes get
// the new start time too. Their next samples correct a wrong assumption.
func (b *viewBuilder) handleRunChange(was *nodeRecord, s *sample) {
	for i := range b.nodes {
		if r := &b.nodes[i]; was.checked && r != was && r.run == s.run && r.system == s.system {
			was.canonicalID = noCanonicalID
			return
		}
	}
	for i := range b.nodes {
		if r := &b.nodes[i]; r != was && r.isSameServer(was) && r.leader == s.leader && r.begun < s.connOpenedAt {
			r.run = s.run
		}
	}
}

// noCanonicalID is the canonicalID of a node whose address has just moved to another server.
const noCanonicalID = -1

// isSameServer reports whether both nodes refer to the same running server.
func (r *nodeRecord) isSameServer(o *nodeRecord) bool {
	return r.run != 0 && r.run == o.run && r.system == o.system
}

// canonicalRank scores node id as the canonical node of its server. In order of importance: the
// node is up, it has the address in the decree (which other proxies use), and it is already
// canonical.
func (b *viewBuilder) canonicalRank(v *topology.View, id int) (rank int) {
	if b.nodes[id].up {
		rank += 4
	}
	if b.ruling != nil && b.ruling.Leader == v.Nodes[id].Address {
		rank += 2
	}
	if b.nodes[id].canonicalID == id {
		rank++
	}
	return rank
}
