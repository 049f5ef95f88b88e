package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// readShares say how the reads that any follower may serve are spread.
type readShares struct {
	weights []uint // by node; 1 where there is none
	// A follower that becomes usable again has cold caches: its share grows from
	// almost nothing to its weight in this time. 0: at once.
	slowStart time.Duration
}

// shareUnit is the share of a follower of weight 1.
const shareUnit = 1000

// shareOf returns node id's share at now. returned is when it became usable again;
// 0: long ago.
func (s *readShares) shareOf(id int, usableAgainAt, now topology.Instant) uint {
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
