package lagwatch

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// replayDelayEstimator estimates how long a follower takes to replay a WAL position, counted from when a
// read first asks for that position. It measures one position at a time, and is guarded by
// Watcher.mu.
//
// Health checks give only two bounds: the last check before the position was replayed, and the
// first check after. A measurement is the value within those bounds that is nearest to the current
// estimate, so infrequent checks do not distort the estimate. The estimate is the median of the
// latest measurements, so a single stall does not distort it either.
type replayDelayEstimator struct {
	position   lsn.Position // the position being measured; zero if no measurement is in progress
	startedAt  topology.Instant
	lowerBound time.Duration

	recent   [5]time.Duration
	count    int // total number of measurements
	estimate time.Duration
}

// startMeasurement begins to measure the delay of p, unless a measurement is in progress.
func (d *replayDelayEstimator) startMeasurement(p lsn.Position, now topology.Instant) {
	if d.position.IsZero() {
		d.position, d.startedAt, d.lowerBound = p, now, 0
	}
}

// measurementDuration returns how long the current measurement has lasted, or 0 if none is in progress.
func (d *replayDelayEstimator) measurementDuration(now topology.Instant) time.Duration {
	if d.position.IsZero() {
		return 0
	}
	return now.Since(d.startedAt)
}

// updateEstimate updates the estimate from a sample of the follower, and returns the replay delay to
// publish. The argument flushed is the leader's known flush LSN. Time spent waiting for WAL beyond
// that LSN does not raise the published delay, because the follower cannot have received that WAL.
func (d *replayDelayEstimator) updateEstimate(s *sample, history lsn.History, flushed lsn.LSN) time.Duration {
	switch {
	case d.position.IsZero():
		return d.estimate
	case d.position.Timeline != history.Timeline:
	case history.Covers(s.position, d.position):
		d.addMeasurement(min(max(d.estimate, d.lowerBound), s.ended.Since(d.startedAt)))
	case d.position.LSN <= flushed:
		d.lowerBound = d.measurementDuration(s.begun)
		return max(d.estimate, d.lowerBound)
	// Keep measuring. Once wantLifetime has passed, assume that the WAL position does not exist.
	case d.measurementDuration(s.begun) < wantLifetime:
		d.lowerBound = d.measurementDuration(s.begun)
		return d.estimate
	}
	d.position = lsn.Position{}
	return d.estimate
}

func (d *replayDelayEstimator) addMeasurement(measured time.Duration) {
	d.recent[d.count%len(d.recent)] = max(measured, time.Microsecond) // 0 is reserved for "no estimate"
	d.count++
	sorted := d.recent
	n := min(d.count, len(sorted))
	slices.Sort(sorted[:n])
	d.estimate = sorted[(n-1)/2]
}

// startReplayDelayMeasurements begins to measure the replay delay of p on each follower that has not
// replayed p. The caller holds w.mu.
func (w *Watcher) startReplayDelayMeasurements(v *topology.View, p lsn.Position, now topology.Instant) {
	for _, n := range *w.nodes.Load() {
		if isFollowerBehindPosition(v, n.id, p) {
			n.delay.startMeasurement(p, now)
		}
	}
}
