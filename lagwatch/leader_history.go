package lagwatch

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// leaderLSNHistory records the current leader's insert LSN over time. After a failover, it gives an
// upper bound for a commit whose LSN was never queried: the first LSN sampled after the commit.
// That bound can be checked against the new timeline history.
type leaderLSNHistory struct {
	markInterval time.Duration // minimum time between recorded LSNs; the last two may be closer
	node         int
	// (time, LSN) pairs, oldest first; neither value ever decreases, and the last pair is from the
	// latest health check
	marks []topology.Mark
}

// recordInsertLSN records the insert LSN of a sample of the leader that began at the given instant.
func (r *leaderLSNHistory) recordInsertLSN(node int, at topology.Instant, l lsn.LSN) {
	r.node = node
	n := len(r.marks)
	switch {
	case n > 0 && r.marks[n-1].LSN == l:
		r.marks[n-1].At = at
		return
	case n > 1 && at.Since(r.marks[n-2].At) < r.markInterval:
		n--
	case n == maxMarks:
		copy(r.marks, r.marks[1:])
		n--
	}
	r.marks = append(r.marks[:n], topology.Mark{At: at, LSN: l})
}

// maxReigns is the maximum number of former leaders whose LSN history is kept.
const maxReigns = 8

// archiveInView is called when a leader's timeline has ended. It moves the recorded (time, LSN) pairs to
// v.Reigns, the list of former leaders' histories.
func (r *leaderLSNHistory) archiveInView(v *topology.View, timeline uint32) {
	if timeline == 0 || len(r.marks) == 0 {
		return
	}
	past := append(slices.Clone(v.Reigns), topology.Reign{Node: r.node, Timeline: timeline, Marks: slices.Clone(r.marks)})
	v.Reigns = past[max(0, len(past)-maxReigns):]
	r.marks = r.marks[:0]
}
