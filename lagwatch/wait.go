package lagwatch

import (
	"iter"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Need says which nodes to sample with urgency while a wait lasts. Make one
// with Node: -1 unless it is about one node.
type Need struct {
	Leader    bool // the leader
	Followers bool // every usable follower
	Node      int  // this node; -1 for none
	// Shown, if not 0, is for what the followers named above had shown by then: the
	// leader is to show it, too (topology.Node.Shown).
	Shown topology.Instant
	// Position is the one waited for, if it is one on the leader's log: the
	// nudger sees to it that it does not stay unflushed. The zero Position for
	// none.
	Position lsn.Position
	// Next says that the next sample will do as a rule, whatever it tells: no pause makes it a better one.
	Next bool
	// Flush makes the leader flush Position almost at once, instead of after Options.NudgeAfter. It needs no
	// node to be named.
	Flush bool
}

// Wait is one call of Await. Cancel it in every case.
type Wait struct {
	w     *Watcher
	need  Need
	ready func(*topology.View) bool
	wake  func() // nil: waker
	waker reactor.Waker
	begun topology.Instant

	// Both under Watcher.mu.
	index   int  // in waits.open; -1 when over
	flushed bool // Position is known to be flushed on the leader
}

// Await calls wake once, as soon as a published View satisfies ready: from
// within Await if the present one does, else from one of the watcher's tasks or
// goroutines, which it must not hold up. ready runs there, too, under
// a lock, against immutable data; it must be pure and quick and must not call
// the Watcher. A View published later may not satisfy ready any more: who still
// needs it then calls Await again.
//
// To learn a position that covers a commit, wait for a sample of the leader
// begun after the commit was acknowledged, and see that the same node still
// leads on the same timeline: another leader's position says nothing about it.
func (w *Watcher) Await(need Need, ready func(*topology.View) bool, wake func()) *Wait {
	return w.beginWait(&Wait{w: w, need: need, ready: ready, wake: wake})
}

// AwaitTask is Await for a task.
func (w *Watcher) AwaitTask(need Need, ready func(*topology.View) bool, t reactor.Waker) *Wait {
	return w.beginWait(&Wait{w: w, need: need, ready: ready, waker: t})
}

func (w *Watcher) beginWait(wait *Wait) *Wait {
	w.waitsBegun.Add(1)
	wait.begun, wait.index = topology.Now(), -1

	// Under the lock either this sees the View that a node is about to publish,
	// or that node sees this wait.
	w.mu.Lock()
	v := w.board.View()
	done := wait.ready(v)
	if !done {
		w.mu.waits.add(wait)
		w.expediteSamples(v, wait)
		if wait.isForAnyFollower() {
			w.startDelayMeasurements(v, wait.need.Position, wait.begun)
		}
	}
	urgent := !done && wait.need.Flush && wait.needsFlush(v, flushedLSN(v))
	w.mu.Unlock()
	if done {
		wait.notify(nil)
	}
	if urgent { // no sample may come in time to notice the stall
		w.nudger.wake()
	}
	return wait
}

// notify wakes who waits, from loop l; nil: from elsewhere.
func (wait *Wait) notify(l *reactor.Loop) {
	wait.w.waitsWoken.Add(1)
	if wait.wake != nil {
		wait.wake()
	} else {
		wait.waker.WakeOn(l)
	}
}

// Cancel ends the wait. It may be called from any goroutine and again. When it
// returns, wake has been called, is just being called, or will not be.
func (wait *Wait) Cancel() {
	wait.w.mu.Lock()
	defer wait.w.mu.Unlock()
	if wait.index >= 0 {
		wait.w.mu.waits.remove(wait)
	}
}

// includesNode reports whether need names node id.
func (need *Need) includesNode(v *topology.View, id int) bool {
	return need.Node == id ||
		need.Leader && id == v.Leader ||
		need.Followers && isUsableFollower(v, id)
}

func isUsableFollower(v *topology.View, id int) bool {
	return v.Nodes[id].Role == topology.RoleFollower && v.Nodes[id].State == topology.Usable
}

// isForAnyFollower reports whether the wait is for any follower to apply a position.
func (wait *Wait) isForAnyFollower() bool {
	return wait.need.Followers && !wait.need.Position.IsZero() && wait.need.Shown == 0
}

// earliestSampleAt says when a sample of node n can first be expected to end the wait.
func (wait *Wait) earliestSampleAt(n *node) topology.Instant {
	if wait.isForAnyFollower() {
		return wait.begun + topology.Instant(n.expectedDelay)
	}
	return wait.begun
}

// needsSampleOf reports whether node n is to be sampled for the wait.
func (wait *Wait) needsSampleOf(v *topology.View, n *node) bool {
	need := &wait.need
	if need.Shown == 0 {
		return need.includesNode(v, n.id)
	}
	if n.id != v.Leader {
		return need.includesNode(v, n.id) && v.Nodes[n.id].Shown < need.Shown
	}
	// What was learnt of the leader a moment ago will do as a rule: followers are
	// behind it.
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

// waitSet are the open waits.
type waitSet struct {
	open       []*Wait
	lastTurnAt topology.Instant // when a node was sampled last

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

// demandFor looks through the waits that want node n sampled: when the first sample
// is worth it, when the youngest of them was begun, which is 0 if there are none,
// and whether other followers will do as well for all of them.
func (s *waitSet) demandFor(v *topology.View, n *node) (first, youngest topology.Instant, anyFollower bool) {
	anyFollower = true
	for _, wait := range s.open {
		if !wait.needsSampleOf(v, n) {
			continue
		}
		if at := wait.earliestSampleAt(n); youngest == 0 || at < first {
			first = at
		}
		anyFollower = anyFollower && wait.isForAnyFollower()
		youngest = max(youngest, wait.begun)
	}
	return first, youngest, anyFollower
}

// needsNextSample reports whether somebody waits for the next sample of node n.
func (s *waitSet) needsNextSample(v *topology.View, n *node) bool {
	return slices.ContainsFunc(s.open, func(wait *Wait) bool {
		return wait.need.Next && wait.begun > v.Nodes[n.id].Sampled && wait.needsSampleOf(v, n)
	})
}

// takeReady removes and returns the waits that v satisfies.
func (s *waitSet) takeReady(v *topology.View) []*Wait {
	var ready []*Wait
	for i := 0; i < len(s.open); {
		wait := s.open[i]
		if !wait.ready(v) {
			i++
			continue
		}
		ready = append(ready, wait)
		s.remove(wait) // puts another one in its place
	}
	return ready
}

// needingFlush yields the waits for a position that the leader is not known to have flushed.
func (s *waitSet) needingFlush(v *topology.View) iter.Seq[*Wait] {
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

// isNudgeDue reports whether a nudge is due for one of the waits.
func (s *waitSet) isNudgeDue(v *topology.View, o *Options) bool {
	for wait := range s.needingFlush(v) {
		if wait.nudgeDue(o) < topology.Now() {
			return true
		}
	}
	return false
}

// needsFlush reports whether a nudge could help the wait. It cannot on another timeline than the leader's.
func (wait *Wait) needsFlush(v *topology.View, flushed lsn.LSN) bool {
	p := wait.need.Position
	return v.Leader != topology.NoLeader && !wait.flushed && p.LSN > flushed && p.Timeline == v.History.Timeline
}

// urgentNudgeDelay replaces a longer Options.NudgeAfter for Need.Flush.
const urgentNudgeDelay = 500 * time.Microsecond

// nudgeDue says when the leader is to be nudged for the wait.
func (wait *Wait) nudgeDue(o *Options) topology.Instant {
	if wait.need.Flush {
		return wait.begun + topology.Instant(min(urgentNudgeDelay, o.NudgeAfter))
	}
	return wait.begun + topology.Instant(o.NudgeAfter)
}

// flushedLSN returns what the leader is known to have flushed. Its followers receive nothing else, and may have
// been sampled later.
func flushedLSN(v *topology.View) (flushed lsn.LSN) {
	for i := range v.Nodes {
		if i == v.Leader || isUsableFollower(v, i) {
			flushed = max(flushed, v.Nodes[i].Received)
		}
	}
	return flushed
}
