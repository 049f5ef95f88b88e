package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// schedule determines when a node's next health check (sample) runs. It is guarded by Watcher.mu.
//
// On a busy machine, samples take CPU time from the WAL replay that reads are waiting for. So a
// follower is sampled only when it can be expected to have replayed the awaited position, followers
// take turns, and sampling takes at most half of the time. These limits do not apply to callers
// that wait only for the next sample, whatever its result.
type schedule struct {
	nextSampleAt   topology.Instant // 0 while a sample is in progress
	periodic       bool             // the next health check is a periodic one; no waiting caller requested it
	lastSampleAt   topology.Instant // when the last sample ended
	lastSampleTime time.Duration
	// how long this follower has recently taken to replay a position, counted from when a caller
	// began to wait for it
	expectedDelay time.Duration
	delay         replayDelayEstimator
	batcher       sampleBatcher
}

const (
	// Health checks back off during a long wait: their interval is at least the time that the
	// newest caller has waited, divided by backoffDivisor, up to maxBackoff. This lengthens a wait
	// only slightly, and avoids many useless checks during a long stall.
	backoffDivisor = 8
	maxBackoff     = 10 * time.Millisecond
)

// noLeaderInterval is the sampling interval while there is no leader. It is short so that a
// promotion is detected quickly.
const noLeaderInterval = 10 * time.Millisecond

// waitForNextSample parks the task until the next sample is due, an identity mismatch is reported,
// or the node stops.
func (n *nodeMonitor) waitForNextSample() {
	for n.isRunning() && n.mismatch.Load() == nil {
		now := topology.Now()
		at := n.planNextSample(now)
		if at <= now {
			return
		}
		n.waitUntil(time.Now().Add(at.Since(now)))
	}
}

// planNextSample returns when the next sample is due. If it is due now, it also marks the sample as
// in progress.
func (n *nodeMonitor) planNextSample(now topology.Instant) topology.Instant {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	v := n.w.board.View()
	wasPeriodic := n.periodic
	at := n.nextSampleTime(v, now)
	if wanted, ok := n.nextSampleTimeForRequestedLSN(v, now); ok && wanted < at {
		at, n.periodic = wanted, false
	}
	if wasPeriodic && n.nextSampleAt != 0 && n.nextSampleAt <= now { // do not postpone a periodic sample that is already due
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

// nextSampleTime returns when the next health check is due, given the callers that are waiting now.
// It also sets n.periodic to whether that check is a periodic one.
func (n *nodeMonitor) nextSampleTime(v *topology.View, now topology.Instant) topology.Instant {
	o := n.w.currentOptions()
	first, youngest, anyFollower := n.w.mu.waits.summarizeWaitsForNode(v, n)
	n.periodic = youngest == 0
	switch {
	case !n.periodic && n.w.mu.waits.needsNextSample(v, n):
		return n.nextUrgentSampleTime()
	case !n.periodic:
		return n.nextSampleTimeForWaiter(first, anyFollower, min(now.Since(youngest)/backoffDivisor, maxBackoff))
	case v.Leader == topology.NoLeader:
		return n.lastSampleAt + topology.Instant(min(noLeaderInterval, o.Interval))
	default:
		return n.nextPeriodicSampleTime(v)
	}
}

// nextPeriodicSampleTime returns when the next health check is due if no caller is waiting for this
// node.
func (n *nodeMonitor) nextPeriodicSampleTime(v *topology.View) topology.Instant {
	at := n.lastSampleAt.NextTick(n.w.currentOptions().Interval)
	if n.shouldCountProxies(v) {
		at = min(at, n.peerCounter.due)
	}
	return at
}

// nextSampleTimeForWaiter returns when to sample the node for a waiting caller. The result is no earlier
// than the instant first, and leaves the given pause after the last sample. If anyFollower is set,
// any follower can satisfy the caller, and the followers take turns.
func (n *nodeMonitor) nextSampleTimeForWaiter(first topology.Instant, anyFollower bool, pause time.Duration) topology.Instant {
	o := n.w.currentOptions()
	bounded := func(d time.Duration) topology.Instant {
		return topology.Instant(min(max(o.DemandInterval, d, pause), max(o.Interval, o.DemandInterval)))
	}
	at := max(first, n.lastSampleAt+bounded(n.lastSampleTime))
	if anyFollower { // each follower's turn lasts for one sample and an equally long pause
		at = max(at, n.w.mu.waits.lastTurnAt+bounded(2*n.lastSampleTime))
	}
	return at
}

// nextUrgentSampleTime returns when to run the node's next health check for callers that need
// only a new check, whatever its result.
func (n *nodeMonitor) nextUrgentSampleTime() topology.Instant {
	return n.lastSampleAt + topology.Instant(max(n.batcher.delayBeforeNextSample(), n.w.currentOptions().DemandInterval-n.lastSampleTime))
}

// scheduleEarlierSamples moves the next sample forward on each node that the new wait needs earlier than
// planned. The caller holds w.mu.
func (w *Watcher) scheduleEarlierSamples(v *topology.View, wait *Wait) {
	for _, n := range *w.nodes.Load() {
		if !wait.needsSampleOf(v, n) {
			continue
		}
		at := n.nextSampleTimeForWaiter(wait.earliestUsefulSampleTime(n), wait.canAnyFollowerSatisfy(), 0)
		if wait.need.Next {
			n.batcher.waiting++
			at = n.nextUrgentSampleTime()
		}
		if n.nextSampleAt != 0 && at < n.nextSampleAt {
			n.nextSampleAt = at
			n.waker.Wake()
		}
	}
}

// replanSamples makes each node that waits for its next sample plan it again. The caller holds w.mu.
func (w *Watcher) replanSamples() {
	for _, n := range *w.nodes.Load() {
		if n.nextSampleAt != 0 {
			n.waker.Wake()
		}
	}
}

// hasWaiters reports whether any caller is waiting for a health check of the node.
func (n *nodeMonitor) hasWaiters() bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	_, youngest, _ := n.w.mu.waits.summarizeWaitsForNode(n.w.board.View(), n)
	return youngest != 0
}

// publishSample publishes s and updates the timing estimates that schedule the next samples.
func (n *nodeMonitor) publishSample(s sample) {
	ended := topology.Now()
	change := func(b *viewBuilder, v *topology.View) {
		b.applySample(v, n.id, s)
		n.w.expireOrFlushRequestedPosition(v, ended)
		v.Nodes[n.id].ReplayDelay = 0
		if !s.leader {
			v.Nodes[n.id].ReplayDelay = n.delay.updateEstimate(&s, v.History, flushedLSN(v))
		}
	}
	n.w.publishViewFromLoop(n.loop, n.wrapToSkipIfRemoved(change), func(ready []*Wait) {
		n.lastSampleAt, n.lastSampleTime = ended, s.ended.Since(s.begun)
		n.batcher.endSample(s.connOpenedAt, n.lastSampleTime)
		if !s.leader {
			n.updateExpectedReplayDelay(s.begun, ready, n.w.mu.waits.open)
			n.w.lowerOtherFollowersDelayEstimates(n)
		}
	})
}

// updateExpectedReplayDelay adjusts the follower's expected replay delay after a health check that began
// at the given instant. The argument ready lists the waits that the check satisfied, and the
// argument open lists the waits that continue.
func (n *nodeMonitor) updateExpectedReplayDelay(begun topology.Instant, ready, open []*Wait) {
	const most = topology.Instant(maxBackoff)
	least := most
	for _, wait := range ready {
		if wait.canAnyFollowerSatisfy() {
			least = min(least, begun-wait.begun)
		}
	}
	longest := topology.Instant(0)
	for _, wait := range open {
		if wait.canAnyFollowerSatisfy() {
			longest = max(longest, min(begun-wait.begun, most))
		}
	}
	// A health check that ends a wait gives only an upper bound on the replay delay, so lower the
	// estimate slightly each time.
	if earlier := max(0, time.Duration(least)*7/8); earlier < n.schedule.expectedDelay {
		n.schedule.expectedDelay -= (n.schedule.expectedDelay - earlier) / 8
	}
	if later := time.Duration(longest); later > n.schedule.expectedDelay {
		n.schedule.expectedDelay += (later - n.schedule.expectedDelay) / 4
	}
}

// lowerOtherFollowersDelayEstimates moves the expected replay delay of slower followers toward a value slightly
// below that of node n. Otherwise a follower that was once slow would never be sampled for waiting
// reads again. Its estimate would never recover, and all reads would go to the other followers.
func (w *Watcher) lowerOtherFollowersDelayEstimates(n *nodeMonitor) {
	sooner := n.schedule.expectedDelay * 7 / 8
	for _, other := range *w.nodes.Load() {
		if other != n && other.schedule.expectedDelay > sooner {
			other.schedule.expectedDelay -= (other.schedule.expectedDelay - sooner) / 16
		}
	}
}
