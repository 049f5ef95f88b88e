package lagwatch

import (
	"github.com/lsnproxy/lsnproxy/topology"
)

// Several nodes may refer to one server: a host name and a virtual address, or a Kubernetes service
// and its pod. Names, settings and files (which may be copied) cannot identify a server, so its
// start time in microseconds and its port are used. The proxy uses each server through only one node, called the
// canonical node; the server's other nodes have the state Duplicate. If the canonical node fails or
// leads to another server, a duplicate replaces it without a change of leader or epoch.

// deduplicateNodes groups the nodes that refer to the same server. In each group it makes the
// highest-ranked node the canonical one, through which the server is used, and stores its ID in
// every member's canonicalID.
func (b *viewBuilder) deduplicateNodes(v *topology.View) {
	done := make([]bool, len(b.nodes))
	for i := range b.nodes {
		if done[i] {
			continue
		}
		best := i
		for j := i + 1; j < len(b.nodes); j++ {
			if b.nodes[j].isSameServer(&b.nodes[i]) && b.rankDuplicateNode(v, j) > b.rankDuplicateNode(v, best) {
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

// handleServerRestart handles a sample that shows a different server start time than the node's
// previous sample. If another node already refers to the sampled server, this node's address has
// moved to that server, which is still used through the other node. Otherwise the server is assumed
// to have restarted, and all other nodes that refer to it get the new start time too. Their next
// samples correct a wrong assumption.
func (b *viewBuilder) handleServerRestart(was *nodeRecord, s *sample) {
	for i := range b.nodes {
		if r := &b.nodes[i]; was.checked && r != was && r.isFromSameServer(s) {
			was.canonicalID = noCanonicalID
			return
		}
	}
	for i := range b.nodes {
		if r := &b.nodes[i]; r != was && r.isSameServer(was) && r.leader == s.leader && r.begun < s.connOpenedAt {
			r.run, r.port = s.run, s.port
		}
	}
}

// noCanonicalID is a placeholder node ID. It marks a node whose address has just moved to another
// server, until the nodes are grouped by server again.
const noCanonicalID = -1

// isSameServer reports whether both nodes refer to the same running server.
func (r *nodeRecord) isSameServer(o *nodeRecord) bool { return r.isFromSameServer(&o.sample) }

func (s *sample) isFromSameServer(o *sample) bool {
	return s.run != 0 && s.run == o.run && s.port == o.port && s.system == o.system
}

// rankDuplicateNode scores a node for the choice among several nodes that refer to one server; the
// server is used through the node with the highest score. The criteria, in order of importance: the
// node is up, it has the address in the leader record (which other proxies use), and it is the
// current choice.
func (b *viewBuilder) rankDuplicateNode(v *topology.View, id int) (rank int) {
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
