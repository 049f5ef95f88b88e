package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// loadBalancingSettings determines how load-balanced reads are distributed among the followers.
type readShares struct {
	weights []uint // indexed by node ID; a node without an entry has weight 1
	// slowStart is the time over which the share of a recovered follower, whose caches are cold,
	// grows from almost zero to its full weight. 0 disables the ramp.
	slowStart time.Duration
}

// shareUnit converts weights to relative shares of load-balanced reads: a follower of weight 1 has
// this share.
const shareUnit = 1000

// computeNodeShare returns the node's share of load-balanced reads at the given time. usableAgainAt is when
// the node last became usable again, or 0 if it has never had to recover.
func (s *readShares) computeNodeShare(id int, usableAgainAt, now topology.Instant) uint {
	full := uint(shareUnit)
	if id < len(s.weights) {
		full *= s.weights[id]
	}
	since := now.Since(usableAgainAt)
	if usableAgainAt == 0 || s.slowStart <= 0 || since >= s.slowStart {
		return full
	}
	return min(full, 1+uint(float64(full)*float64(since)/float64(s.slowStart)))
}
