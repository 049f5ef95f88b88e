package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// schedule says when a node is sampled next. It is under Watcher.mu.
//
// Samples cost what they measure: on a busy machine they take the processor from
// the replay that they wait for. So a follower is sampled when it can be expected
// to have what is waited for, one follower after the other, and never so that
// samples take more than half of the time. That is not for those who wait for
// nothing but the sample itself (Need.Next).
type schedule struct {
	nextSampleAt   topology.Instant // of the next sample; 0 while one is under way
	periodic       bool             // it is not for somebody who waits
	lastSampleAt   topology.Instant // of the last one
	lastSampleTime time.Duration
	expectedDelay  time.Duration // how long after it is first waited for a follower has a position, as seen lately
	delay          replayDelay
	batcher        sampleBatcher
}

const (
	// The pause is at least this part of the age of the youngest wait: it makes no
	// wait much longer than it was, and a long stall costs little.
	backoffDivisor = 8
	maxBackoff     = 10 * time.Millisecond
)

// noLeaderInterval is the pause while there is no leader: whoever is promoted should be
// found at once.
const noLeaderInterval = 10 * time.Millisecond

// waitForNextSample pauses until the next sample is due, or a connection has reached another server.
func (n *node) waitForNextSample() {
	for n.isRunning() && n.mismatch.Load() == nil {
		now := topology.Now()
		at := n.planNextSample(now)
		if at <= now {
			return
		}
		n.waitUntil(time.Now().Add(at.Since(now)))
	}
}

// planNextSample says when the next sample is due, and that it is under way if that is now.
func (n *node) planNextSample(now topology.Instant) topology.Instant {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	v := n.w.board.View()
	wasPeriodic := n.periodic
	at := n.sampleDue(v, now)
	if wanted, ok := n.wantSampleDue(v, now); ok && wanted < at {
		at, n.periodic = wanted, false
	}
	if wasPeriodic && n.nextSampleAt != 0 && n.nextSampleAt <= now { // a leader was found meanwhile
		at = n.nextSampleAt
	}
	n.nextSampleAt = at
	if at <= now {
		n.nextSampleAt = 0
		n.batcher.beginSample()
		if isUsableFollower(v, n.id) {
			n.w.mu.waits.lastTurnAt = now
		}
	}
	return at
}

// sampleDue says when a sample is to be taken if nobody begins to wait.
func (n *node) sampleDue(v *topology.View, now topology.Instant) topology.Instant {
	o := n.w.currentOptions()
	first, youngest, anyFollower := n.w.mu.waits.demandFor(v, n)
	n.periodic = youngest == 0
	switch {
	case !n.periodic && n.w.mu.waits.needsNextSample(v, n):
		return n.immediateSampleDue()
	case !n.periodic:
		return n.demandSampleDue(first, anyFollower, min(now.Since(youngest)/backoffDivisor, maxBackoff))
	case v.Leader == topology.NoLeader:
		return n.lastSampleAt + topology.Instant(min(noLeaderInterval, o.Interval))
	default:
		return n.periodicSampleDue(v)
	}
}

// periodicSampleDue says when a sample is due while nobody waits.
func (n *node) periodicSampleDue(v *topology.View) topology.Instant {
	at := n.lastSampleAt.NextTick(n.w.currentOptions().Interval)
	if n.countsPeers(v) {
		at = min(at, n.peerCounter.due)
	}
	return at
}

// demandSampleDue says when somebody who waits is served: not before an instant, and after a
// pause. With any, the followers take turns.
func (n *node) demandSampleDue(first topology.Instant, anyFollower bool, pause time.Duration) topology.Instant {
	o := n.w.currentOptions()
	bounded := func(d time.Duration) topology.Instant {
		return topology.Instant(min(max(o.DemandInterval, d, pause), max(o.Interval, o.DemandInterval)))
	}
	at := max(first, n.lastSampleAt+bounded(n.lastSampleTime))
	if anyFollower { // a turn is a sample and its pause
		at = max(at, n.w.mu.waits.lastTurnAt+bounded(2*n.lastSampleTime))
	}
	return at
}

// immediateSampleDue says when those are served for whom any sample will do.
func (n *node) immediateSampleDue() topology.Instant {
	return n.lastSampleAt + topology.Instant(max(n.batcher.delay(), n.w.currentOptions().DemandInterval-n.lastSampleTime))
}

// expediteSamples wakes the nodes that a new wait wants sampled earlier than they were
// going to be.
func (w *Watcher) expediteSamples(v *topology.View, wait *Wait) {
	for _, n := range *w.nodes.Load() {
		if !wait.needsSampleOf(v, n) {
			continue
		}
		at := n.demandSampleDue(wait.earliestSampleAt(n), wait.isForAnyFollower(), 0)
		if wait.need.Next {
			n.batcher.waiting++
			at = n.immediateSampleDue()
		}
		if n.nextSampleAt != 0 && at < n.nextSampleAt {
			n.nextSampleAt = at
			n.waker.Wake()
		}
	}
}

// hasWaiters reports whether somebody waits for the node.
func (n *node) hasWaiters() bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	_, youngest, _ := n.w.mu.waits.demandFor(n.w.board.View(), n)
	return youngest != 0
}

// publishSample publishes a sample and learns from it how long to wait for the next ones.
func (n *node) publishSample(s sample) {
	ended := topology.Now()
	change := func(b *viewBuilder, v *topology.View) {
		b.applySample(v, n.id, s)
		n.w.updateWanted(v, ended)
		v.Nodes[n.id].ReplayDelay = 0
		if !s.leader {
			v.Nodes[n.id].ReplayDelay = n.delay.observe(&s, v.History, flushedLSN(v))
		}
	}
	n.w.publishOn(n.loop, n.unlessRemoved(change), func(ready []*Wait) {
		n.lastSampleAt, n.lastSampleTime = ended, s.ended.Since(s.begun)
		n.batcher.endSample(s.connOpenedAt, n.lastSampleTime)
		if !s.leader {
			n.updateExpectedDelay(s.begun, ready, n.w.mu.waits.open)
			n.w.decayOtherDelays(n)
		}
	})
}

// updateExpectedDelay brings behind in line with a sample that was begun at an instant: the
// waits that it ended, and those that it did not.
func (n *node) updateExpectedDelay(begun topology.Instant, ready, open []*Wait) {
	const most = topology.Instant(maxBackoff)
	least := most
	for _, wait := range ready {
		if wait.isForAnyFollower() {
			least = min(least, begun-wait.begun)
		}
	}
	longest := topology.Instant(0)
	for _, wait := range open {
		if wait.isForAnyFollower() {
			longest = max(longest, min(begun-wait.begun, most))
		}
	}
	// A sample that came too late does not tell how much: so the next one comes
	// a little earlier each time.
	if earlier := max(0, time.Duration(least)*7/8); earlier < n.schedule.expectedDelay {
		n.schedule.expectedDelay -= (n.schedule.expectedDelay - earlier) / 8
	}
	if later := time.Duration(longest); later > n.schedule.expectedDelay {
		n.schedule.expectedDelay += (later - n.schedule.expectedDelay) / 4
	}
}

// decayOtherDelays lets what is expected of the other followers approach what was just
// seen of n, and pass it: one that is taken for slow is not asked any more, so it could
// never show that it is slow no longer, and all reads would go to the others.
func (w *Watcher) decayOtherDelays(n *node) {
	sooner := n.schedule.expectedDelay * 7 / 8
	for _, other := range *w.nodes.Load() {
		if other != n && other.schedule.expectedDelay > sooner {
			other.schedule.expectedDelay -= (other.schedule.expectedDelay - sooner) / 16
		}
	}
}
