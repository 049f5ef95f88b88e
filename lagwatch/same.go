package lagwatch

import (
	"github.com/lsnproxy/lsnproxy/topology"
)

// One server may be reached under several names: a host's and a virtual address, a service's and
// its pods'. Names and settings do not tell, and what is on a disk may be copied; but no two
// servers were started in the same microsecond. Each server is used by one of its names. When that
// leads nowhere, or to another server, the next one takes its place, and nothing else changes.

// chooseCanonicalNodes finds by which of its names each server is used.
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

// handleRunChange notes that s is of another run than what was behind a name before. If a name is known to lead
// there, this one has moved, and the other goes on being used. Else, as a rule, the server was restarted,
// and its other names lead to that run, too; if one does not, its next sample says so.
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

// noCanonicalID is record.same of a name that has just moved.
const noCanonicalID = -1

// isSameServer reports whether both are one server.
func (r *nodeRecord) isSameServer(o *nodeRecord) bool {
	return r.run != 0 && r.run == o.run && r.system == o.system
}

// canonicalRank says how well a name of a server suits: it must lead there; others may know the server by
// what the decree calls it; and what is used already stays.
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
