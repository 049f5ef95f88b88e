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
	position lsn.Position // being measured; zero: none
	since    topology.Instant
	atLeast  time.Duration

	recent   [5]time.Duration
	count    int // of all measurements
	estimate time.Duration
}

// start begins a measurement, unless one is under way.
func (d *replayDelay) start(p lsn.Position, now topology.Instant) {
	if d.position.IsZero() {
		d.position, d.since, d.atLeast = p, now, 0
	}
}

// age returns how long the present measurement has lasted.
func (d *replayDelay) age(now topology.Instant) time.Duration {
	if d.position.IsZero() {
		return 0
	}
	return now.Since(d.since)
}

// observe applies a sample of the follower and returns the delay to publish. flushed is what the leader is
// known to have flushed: a follower is not late with WAL that it cannot have.
func (d *replayDelay) observe(s *sample, history lsn.History, flushed lsn.LSN) time.Duration {
	switch {
	case d.position.IsZero():
		return d.estimate
	case d.position.Timeline != history.Timeline:
	case history.Covers(s.at, d.position):
		d.record(min(max(d.estimate, d.atLeast), s.ended.Since(d.since)))
	case d.position.LSN <= flushed:
		d.atLeast = d.age(s.begun)
		return max(d.estimate, d.atLeast)
	case d.age(s.begun) < wantLifetime: // after that, it may be a position that does not exist
		d.atLeast = d.age(s.begun)
		return d.estimate
	}
	d.position = lsn.Position{}
	return d.estimate
}

func (d *replayDelay) record(measured time.Duration) {
	d.recent[d.count%len(d.recent)] = max(measured, time.Microsecond) // 0 means that there is no estimate
	d.count++
	sorted := d.recent
	n := min(d.count, len(sorted))
	slices.Sort(sorted[:n])
	d.estimate = sorted[(n-1)/2]
}

// measureDelays begins to measure p on the followers that lack it. The caller holds w.mu.
func (w *Watcher) measureDelays(v *topology.View, p lsn.Position, now topology.Instant) {
	for _, n := range *w.nodes.Load() {
		if lacks(v, n.id, p) {
			n.delay.start(p, now)
		}
	}
}
