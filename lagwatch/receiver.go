package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// receiverState is what is remembered of a follower's receiver. One without a
// connection brings nothing, so that its follower falls behind from then on,
// whether the leader writes or not. It may be back in moments: after a restart of
// the leader it tries again every wal_retrieve_retry_interval.
type receiverState struct {
	// connectedSince is since when the receiver has been there at each sample; 0: it is not.
	// One that is refused is there for a moment at each try.
	connectedSince topology.Instant
	lastStableAt   topology.Instant // when it was there for good, or was not to be expected to be
}

// observe takes in whether the receiver is there now, and says for how long it has not
// been. It must be there for as long as calm to count.
func (r *receiverState) observe(connected bool, now topology.Instant, stablePeriod time.Duration) time.Duration {
	switch {
	case !connected:
		r.connectedSince = 0
	case r.connectedSince == 0:
		r.connectedSince = now
	}
	if r.lastStableAt == 0 || r.connectedSince != 0 && now.Since(r.connectedSince) >= stablePeriod {
		r.lastStableAt = now
	}
	return now.Since(r.lastStableAt)
}
