package pool

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// sharedLimit is a bound that groups have in common: the connections to one node for
// one database, or for one user. Its lock is taken last, under a group's.
//
// A group that finds no place in it stands in line for one. The next place that
// becomes free is that group's, and so that one does, an idle connection of
// another group is closed, or one that comes back to a group which has had its
// time.
type sharedLimit struct {
	maxConns atomic.Int64 // 0: there is none, and nobody stands in line. Changed under the lock.

	mu struct {
		sync.Mutex
		open           int
		waiting        []*Group  // longest first
		since          time.Time // when the first of them became that
		lastEvictionAt time.Time // when a connection was last given up for one of them
	}
}

// sharedLimitKey names a share: of a database, or else of a user.
type sharedLimitKey struct {
	node int
	user bool
	name string
}

// sharedLimitLocked returns the share of k. There is one without a bound, too: it may be given one.
func (p *Pool) sharedLimitLocked(k sharedLimitKey, maxConns int) *sharedLimit {
	if s := p.mu.sharedLimits[k].Value(); s != nil {
		return s
	}
	s := &sharedLimit{}
	s.maxConns.Store(int64(maxConns))
	p.mu.sharedLimits[k] = weak.Make(s)
	runtime.AddCleanup(s, p.removeCollectedLimit, k)
	return s
}

func (p *Pool) removeCollectedLimit(k sharedLimitKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.sharedLimits[k].Value() == nil {
		delete(p.mu.sharedLimits, k)
	}
}

// isLimited reports whether there is a bound.
func (s *sharedLimit) isLimited() bool { return s.maxConns.Load() > 0 }

// setMax makes most the bound from now on; 0: there is none.
func (s *sharedLimit) setMax(maxConns int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.maxConns.Store(int64(maxConns)); maxConns == 0 {
		s.mu.waiting = nil
	}
}

// isFullLocked reports whether no place is free.
func (s *sharedLimit) isFullLocked() bool {
	return s.isLimited() && s.mu.open >= int(s.maxConns.Load())
}

// excessConns is how many connections there are beyond the bound, after that was lowered.
func (s *sharedLimit) excessConns() int {
	if !s.isLimited() {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.open - int(s.maxConns.Load())
}

// acquireSlot takes a place for g, or puts g in line for one.
func (s *sharedLimit) acquireSlot(g *Group) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isFullLocked() && (len(s.mu.waiting) == 0 || s.mu.waiting[0] == g) {
		s.mu.open++
		s.dequeueLocked(g)
		return true
	}
	if !slices.Contains(s.mu.waiting, g) {
		if len(s.mu.waiting) == 0 {
			s.mu.since = time.Now()
		}
		s.mu.waiting = append(s.mu.waiting, g)
	}
	return false
}

// releaseSlot gives a place back.
func (s *sharedLimit) releaseSlot() {
	s.mu.Lock()
	s.mu.open--
	s.mu.Unlock()
}

// dequeue says that g wants no place any more.
func (s *sharedLimit) dequeue(g *Group) {
	if s.isLimited() {
		s.mu.Lock()
		s.dequeueLocked(g)
		s.mu.Unlock()
	}
}

func (s *sharedLimit) dequeueLocked(g *Group) {
	if i := slices.Index(s.mu.waiting, g); i >= 0 {
		s.mu.waiting = slices.Delete(s.mu.waiting, i, i+1)
		s.mu.since = time.Now()
	}
}

// nextGroup returns the group that a free place is for, if there are both.
func (s *sharedLimit) nextGroup() *Group {
	if !s.isLimited() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isFullLocked() && len(s.mu.waiting) > 0 {
		return s.mu.waiting[0]
	}
	return nil
}

// claimConn reports whether a connection of g that comes back is to be closed for
// another group: at once if nobody in g waits for it, else when that other has
// been patient. So it is if there are too many.
func (s *sharedLimit) claimConn(g *Group, busy bool, now time.Time) bool {
	if !s.isLimited() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.open > int(s.maxConns.Load()) {
		return true
	}
	if len(s.mu.waiting) == 0 || s.mu.waiting[0] == g || !s.isFullLocked() ||
		busy && (now.Sub(s.mu.since) < fairnessDelay || now.Sub(s.mu.lastEvictionAt) < fairnessDelay) {
		return false
	}
	s.mu.lastEvictionAt = now
	return true
}

// hasSharedLimit reports whether others' connections may leave the group no place.
func (g *Group) hasSharedLimit() bool {
	return g.sharedLimits[0].isLimited() || g.sharedLimits[1].isLimited()
}

// excessConns is how many connections too many there are in the group's shares.
func (g *Group) excessConns() int {
	return max(g.sharedLimits[0].excessConns(), g.sharedLimits[1].excessConns())
}

// acquireSlotsLocked takes a place in each of the group's shares, or in none.
func (g *Group) acquireSlotsLocked() bool {
	for i, s := range g.sharedLimits {
		if !s.acquireSlot(g) {
			for _, taken := range g.sharedLimits[:i] {
				taken.releaseSlot()
			}
			return false
		}
	}
	return true
}

// releaseSlotsLocked accounts for one connection less.
func (g *Group) releaseSlotsLocked() {
	g.mu.openConn--
	for _, s := range g.sharedLimits {
		s.releaseSlot()
	}
}

// yieldToOtherGroupLocked reports whether a connection that comes back is to be closed for
// another group.
func (g *Group) yieldToOtherGroupLocked(now time.Time) bool {
	for _, s := range g.sharedLimits {
		if s.claimConn(g, g.mu.queue.length > 0, now) {
			return true
		}
	}
	return false
}

// offerFreeSlots gives the places that have become free in the group's shares to those
// who stand in line for them. The caller holds no lock.
func (g *Group) offerFreeSlots() {
	for _, s := range g.sharedLimits {
		for next := s.nextGroup(); next != nil; next = s.nextGroup() {
			next.supplyWaiters()
			if s.nextGroup() == next { // those in its line have something coming after all
				s.dequeue(next)
			}
		}
	}
}

// supplyWaiters looks anew what those in line can be given.
func (g *Group) supplyWaiters() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.supplyWaitersLocked()
}

// reclaimSlots closes the longest idle connection of the other groups in a share that
// has no place for g. The caller holds no lock.
func (g *Group) reclaimSlots() {
	for _, s := range g.sharedLimits {
		if !s.isBlocking(g) {
			continue
		}
		for _, other := range g.pool.Groups() {
			if other != g && slices.Contains(other.sharedLimits[:], s) && other.closeOldestIdle() {
				break
			}
		}
	}
}

// isBlocking reports whether g stands in line for a place, and none is free.
func (s *sharedLimit) isBlocking(g *Group) bool {
	if !s.isLimited() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isFullLocked() && slices.Contains(s.mu.waiting, g)
}

// closeOldestIdle closes the group's longest idle connection, if it has one.
func (g *Group) closeOldestIdle() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.mu.idle) == 0 {
		return false
	}
	g.closeOnLoop(g.removeIdleLocked(0))
	return true
}
