package lagwatch

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// replayDelay estimates how long after a read first asks for a position a follower has replayed it
// (topology.Node.ReplayDelay). It measures one position at a time.
//
// Samples give only bounds: the last one that lacked the position, and the first one that had it. A measurement
// is the value between them that is nearest to the estimate, so rare samples change nothing. The estimate is the
// median of the latest measurements, so a single stall changes nothing either.
type replayDelay struct {
	position   lsn.Position // being measured; zero: none
	startedAt  topology.Instant
	lowerBound time.Duration

	recent   [5]time.Duration
	count    int // of all measurements
	estimate time.Duration
}

// start begins a measurement, unless one is under way.
func (d *replayDelay) start(p lsn.Position, now topology.Instant) {
	if d.position.IsZero() {
		d.position, d.startedAt, d.lowerBound = p, now, 0
	}
}

// elapsed returns how long the present measurement has lasted.
func (d *replayDelay) elapsed(now topology.Instant) time.Duration {
	if d.position.IsZero() {
		return 0
	}
	return now.Since(d.startedAt)
}

// observe applies a sample of the follower and returns the delay to publish. flushed is what the leader is
// known to have flushed: a follower is not late with WAL that it cannot have.
func (d *replayDelay) observe(s *sample, history lsn.History, flushed lsn.LSN) time.Duration {
	switch {
	case d.position.IsZero():
		return d.estimate
	case d.position.Timeline != history.Timeline:
	case history.Covers(s.position, d.position):
		d.addMeasurement(min(max(d.estimate, d.lowerBound), s.ended.Since(d.startedAt)))
	case d.position.LSN <= flushed:
		d.lowerBound = d.elapsed(s.begun)
		return max(d.estimate, d.lowerBound)
	case d.elapsed(s.begun) < wantLifetime: // after that, it may be a position that does not exist
		d.lowerBound = d.elapsed(s.begun)
		return d.estimate
	}
	d.position = lsn.Position{}
	return d.estimate
}

func (d *replayDelay) addMeasurement(measured time.Duration) {
	d.recent[d.count%len(d.recent)] = max(measured, time.Microsecond) // 0 means that there is no estimate
	d.count++
	sorted := d.recent
	n := min(d.count, len(sorted))
	slices.Sort(sorted[:n])
	d.estimate = sorted[(n-1)/2]
}

// startDelayMeasurements begins to measure p on the followers that lack it. The caller holds w.mu.
func (w *Watcher) startDelayMeasurements(v *topology.View, p lsn.Position, now topology.Instant) {
	for _, n := range *w.nodes.Load() {
		if lacksPosition(v, n.id, p) {
			n.delay.start(p, now)
		}
	}
}
