package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// receiverState tracks the connection of a follower's WAL receiver. The time without a connection
// counts as lag, whether or not the leader writes. Short outages are normal: after a restart of the
// leader, the receiver retries every wal_retrieve_retry_interval.
type receiverState struct {
	// connectedSince is the start of the current series of samples that found the WAL receiver
	// connected, or 0 if it is disconnected. A receiver that the leader refuses appears connected
	// briefly at each attempt.
	connectedSince topology.Instant
	lastStableAt   topology.Instant // last time the receiver had a stable connection, or when tracking began
}

// recordConnectionState records whether the WAL receiver is connected now, and returns how long it has been
// without a stable connection. A connection is stable once it has lasted for stablePeriod.
func (r *receiverState) recordConnectionState(connected bool, now topology.Instant, stablePeriod time.Duration) time.Duration {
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
