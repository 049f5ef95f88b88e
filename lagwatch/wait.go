package lagwatch

import (
	"iter"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Need specifies which nodes get more frequent health checks while a caller of Watcher.Await is
// waiting. Set the Node field to -1 unless the caller waits for one specific node.
type Need struct {
	Leader    bool // sample the leader
	Followers bool // sample every usable follower
	Node      int  // ID of a node to sample; -1 for none
	// Shown, if not 0, is a point in time. The caller waits until all commits that were visible on
	// the selected followers at that time are also visible on the leader.
	Shown topology.Instant
	// Position is the WAL position being waited for, or zero for none. The watcher forces the
	// leader to flush it if necessary.
	Position lsn.Position
	// Next is true if the caller needs only a new health check, whatever its result. That check
	// should not be delayed.
	Next bool
	// Flush makes the leader flush its WAL up to Need.Position almost immediately, instead of after
	// the usual delay (Options.NudgeAfter). It works even if no node is selected for health checks.
	Flush bool
}

// Wait represents a caller that is waiting, through Watcher.Await, for a condition on the cluster's
// state. The caller must always call Wait.Cancel.
type Wait struct {
	w     *Watcher
	need  Need
	ready func(*topology.View) bool
	wake  func() // called when the wait is satisfied; if nil, waker is used instead
	waker reactor.Waker
	begun topology.Instant

	// The fields index and flushed are guarded by Watcher.mu.
	index   int  // position in the list of pending waits; -1 once the wait has ended
	flushed bool // the leader is known to have flushed need.Position
}

// Await calls the wake function once, as soon as the ready function returns true for a published
// View. If it does so for the current View, wake is called before Await returns. Otherwise wake is
// called on one of the watcher's tasks or goroutines, and must not block. The ready function is
// called there too, under a lock; it must be fast and free of side effects, and must not call the
// Watcher. A later View may no longer satisfy it, in which case the caller can call Await again.
//
// To learn a position that covers a commit, wait for a sample of the leader that began after the
// commit was acknowledged. Then check that the same node still leads on the same timeline, because
// another leader's position says nothing about the commit.
func (w *Watcher) Await(need Need, ready func(*topology.View) bool, wake func()) *Wait {
	return w.beginWait(&Wait{w: w, need: need, ready: ready, wake: wake})
}

// AwaitTask is like Watcher.Await, but wakes the task t, instead of calling a function, once the
// ready function returns true for a published View.
func (w *Watcher) AwaitTask(need Need, ready func(*topology.View) bool, t reactor.Waker) *Wait {
	return w.beginWait(&Wait{w: w, need: need, ready: ready, waker: t})
}

func (w *Watcher) beginWait(wait *Wait) *Wait {
	w.waitsBegun.Add(1)
	wait.begun, wait.index = topology.Now(), -1

	// The lock prevents a lost wake-up: either this call sees the View that a health check is about
	// to publish, or the publisher sees this new waiter.
	w.mu.Lock()
	v := w.board.View()
	done := wait.ready(v)
	if !done {
		w.mu.waits.add(wait)
		w.scheduleEarlierSamples(v, wait)
		if wait.canAnyFollowerSatisfy() {
			w.startReplayDelayMeasurements(v, wait.need.Position, wait.begun)
		}
	}
	urgent := !done && wait.need.Flush && wait.needsFlush(v, flushedLSN(v))
	w.mu.Unlock()
	if done {
		wait.notify(nil)
	}
	if urgent { // the next sample may come too late to trigger the forced WAL flush
		w.walFlusher.wake()
	}
	return wait
}

// notify wakes the waiting caller. l is the current event loop, or nil if notify is not called on
// one.
func (wait *Wait) notify(l *reactor.Loop) {
	wait.w.waitsWoken.Add(1)
	if wait.wake != nil {
		wait.wake()
	} else {
		wait.waker.WakeOn(l)
	}
}

// Cancel ends the Wait. It may be called from any goroutine and more than once. When it returns,
// the wake function of Await has been called, is being called, or will never be called.
func (wait *Wait) Cancel() {
	wait.w.mu.Lock()
	defer wait.w.mu.Unlock()
	if wait.index >= 0 {
		wait.w.mu.waits.remove(wait)
	}
}

// includesNode reports whether the waiting caller has asked for health checks of the node with the
// given ID.
func (need *Need) includesNode(v *topology.View, id int) bool {
	return need.Node == id ||
		need.Leader && id == v.Leader ||
		need.Followers && isUsableFollower(v, id)
}

func isUsableFollower(v *topology.View, id int) bool {
	return v.Nodes[id].Role == topology.RoleFollower && v.Nodes[id].State == topology.Usable
}

// canAnyFollowerSatisfy reports whether the Wait ends when any follower has replayed its position.
func (wait *Wait) canAnyFollowerSatisfy() bool {
	return wait.need.Followers && !wait.need.Position.IsZero() && wait.need.Shown == 0
}

// earliestUsefulSampleTime returns the earliest time at which a sample of node n is expected to satisfy the
// Wait.
func (wait *Wait) earliestUsefulSampleTime(n *nodeMonitor) topology.Instant {
	if wait.canAnyFollowerSatisfy() {
		return wait.begun + topology.Instant(n.expectedDelay)
	}
	return wait.begun
}

// needsSampleOf reports whether the Wait requires node n to be sampled.
func (wait *Wait) needsSampleOf(v *topology.View, n *nodeMonitor) bool {
	need := &wait.need
	if need.Shown == 0 {
		return need.includesNode(v, n.id)
	}
	if n.id != v.Leader {
		return need.includesNode(v, n.id) && v.Nodes[n.id].Shown < need.Shown
	}
	// A very recent snapshot of the leader is usually sufficient, because followers lag behind the
	// leader.
	if v.Nodes[n.id].Sampled+recentSampleAge < wait.begun {
		return true
	}
	for i := range v.Nodes {
		f := &v.Nodes[i]
		if i != v.Leader && need.includesNode(v, i) && f.Shown < need.Shown && f.Sampled >= need.Shown {
			return true
		}
	}
	return false
}

const recentSampleAge = topology.Instant(2 * time.Millisecond)

// waitSet holds the pending calls of Watcher.Await. It is guarded by Watcher.mu.
type waitSet struct {
	open       []*Wait
	lastTurnAt topology.Instant // when the latest sample of any usable follower began

	wanted wantedPosition
}

func (s *waitSet) add(wait *Wait) {
	wait.index = len(s.open)
	s.open = append(s.open, wait)
}

func (s *waitSet) remove(wait *Wait) {
	last := s.open[len(s.open)-1]
	s.open[wait.index], last.index = last, wait.index
	s.open[len(s.open)-1] = nil
	s.open = s.open[:len(s.open)-1]
	wait.index = -1
}

// summarizeWaitsForNode summarizes the waits that need a health check of node n. It returns the
// earliest time at which a check is useful, the start time of the newest such wait (0 if there is
// none), and whether any follower could satisfy each of these waits.
func (s *waitSet) summarizeWaitsForNode(v *topology.View, n *nodeMonitor) (first, youngest topology.Instant, anyFollower bool) {
	anyFollower = true
	for _, wait := range s.open {
		if !wait.needsSampleOf(v, n) {
			continue
		}
		if at := wait.earliestUsefulSampleTime(n); youngest == 0 || at < first {
			first = at
		}
		anyFollower = anyFollower && wait.canAnyFollowerSatisfy()
		youngest = max(youngest, wait.begun)
	}
	return first, youngest, anyFollower
}

// needsNextSample reports whether a caller is waiting for the very next health check of node n,
// whatever its result.
func (s *waitSet) needsNextSample(v *topology.View, n *nodeMonitor) bool {
	return slices.ContainsFunc(s.open, func(wait *Wait) bool {
		return wait.need.Next && wait.begun > v.Nodes[n.id].Sampled && wait.needsSampleOf(v, n)
	})
}

// removeSatisfied removes and returns the waits whose condition is true for the View v.
func (s *waitSet) removeSatisfied(v *topology.View) []*Wait {
	var ready []*Wait
	for i := 0; i < len(s.open); {
		wait := s.open[i]
		if !wait.ready(v) {
			i++
			continue
		}
		ready = append(ready, wait)
		s.remove(wait) // moves the last Wait to index i
	}
	return ready
}

// waitsNeedingWALFlush yields the waits whose WAL position the leader is not known to have flushed.
func (s *waitSet) waitsNeedingWALFlush(v *topology.View) iter.Seq[*Wait] {
	return func(yield func(*Wait) bool) {
		flushed := flushedLSN(v)
		for _, wait := range s.open {
			if wait.needsFlush(v, flushed) && !yield(wait) {
				return
			}
		}
		if wait := s.wanted.flush; wait != nil && wait.needsFlush(v, flushed) {
			yield(wait)
		}
	}
}

// isForcedWALFlushDue reports whether any Wait for unflushed WAL has lasted long enough to force a flush.
func (s *waitSet) isForcedWALFlushDue(v *topology.View, o *Options) bool {
	for wait := range s.waitsNeedingWALFlush(v) {
		if wait.forcedWALFlushTime(o) < topology.Now() {
			return true
		}
	}
	return false
}

// needsFlush reports whether the Wait is for a position on the leader's timeline that is not known
// to be flushed, so that forcing a WAL flush could help.
func (wait *Wait) needsFlush(v *topology.View, flushed lsn.LSN) bool {
	p := wait.need.Position
	return v.Leader != topology.NoLeader && !wait.flushed && p.LSN > flushed && p.Timeline == v.History.Timeline
}

// urgentNudgeDelay is the longest delay before a WAL flush is forced on the leader for a caller
// that asked for an immediate flush.
const urgentNudgeDelay = 500 * time.Microsecond

// forcedWALFlushTime returns when the leader should be made to flush WAL for the Wait.
func (wait *Wait) forcedWALFlushTime(o *Options) topology.Instant {
	if wait.need.Flush {
		return wait.begun + topology.Instant(min(urgentNudgeDelay, o.NudgeAfter))
	}
	return wait.begun + topology.Instant(o.NudgeAfter)
}

// flushedLSN returns the highest LSN that the leader is known to have flushed. The followers'
// receive LSNs count too, because followers receive only flushed WAL and may have been sampled
// later.
func flushedLSN(v *topology.View) (flushed lsn.LSN) {
	for i := range v.Nodes {
		if i == v.Leader || isUsableFollower(v, i) {
			flushed = max(flushed, v.Nodes[i].Received)
		}
	}
	return flushed
}
