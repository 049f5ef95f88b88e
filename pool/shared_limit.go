package pool

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// sharedLimit is a connection limit that several groups share: the limit for one database, or for
// one user, on one node. Its lock may be taken while a group's lock is held, but not the reverse.
//
// A group that finds no free slot waits in a queue, and the next free slot goes to the first group
// there. To free a slot, the pool closes an idle connection of another group, or a released
// connection of a busy group after fairnessDelay.
type sharedLimit struct {
	maxConns atomic.Int64 // 0 means no limit and no waiting groups; written only under mu
	// number of permits that the groups hold for running reads on the leader for lack of a
	// follower; guarded by Pool.permits
	permits int

	mu struct {
		sync.Mutex
		open           int
		waiting        []*Group  // groups that wait for a slot, oldest first
		since          time.Time // when the queue became non-empty, or a group last left it
		lastEvictionAt time.Time // when a connection was last closed for a waiting group
	}
}

// sharedLimitKey identifies the shared limit of a user (if user is set) or of a database on one
// node.
type sharedLimitKey struct {
	node int
	user bool
	name string
}

// getOrCreateSharedLimitLocked returns the shared limit for k, creating it if necessary. It is created even if
// maxConns is 0, because Configure may set a limit later.
func (p *Pool) getOrCreateSharedLimitLocked(k sharedLimitKey, maxConns int) *sharedLimit {
	if s := p.mu.sharedLimits[k].Value(); s != nil {
		return s
	}
	s := &sharedLimit{}
	s.maxConns.Store(int64(maxConns))
	p.mu.sharedLimits[k] = weak.Make(s)
	runtime.AddCleanup(s, p.removeGarbageCollectedLimit, k)
	return s
}

func (p *Pool) removeGarbageCollectedLimit(k sharedLimitKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.sharedLimits[k].Value() == nil {
		delete(p.mu.sharedLimits, k)
	}
}

// isLimited reports whether a limit is set.
func (s *sharedLimit) isLimited() bool { return s.maxConns.Load() > 0 }

// setMax sets the maximum number of connections; 0 removes the limit.
func (s *sharedLimit) setMax(maxConns int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.maxConns.Store(int64(maxConns))
	if maxConns == 0 {
		s.mu.waiting = nil
	}
}

// isFullLocked reports whether all slots are taken.
func (s *sharedLimit) isFullLocked() bool {
	return s.isLimited() && s.mu.open >= int(s.maxConns.Load())
}

// excessConns returns the number of open connections above the limit, which is positive only after
// the limit was lowered.
func (s *sharedLimit) excessConns() int {
	if !s.isLimited() {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.open - int(s.maxConns.Load())
}

// acquireSlot takes a slot for g and returns true, or queues g for a slot and returns false.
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

// releaseSlot frees one slot.
func (s *sharedLimit) releaseSlot() {
	s.mu.Lock()
	s.mu.open--
	s.mu.Unlock()
}

// dequeue removes g from the groups that wait for a slot.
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

// nextGroupToGetSlot returns the first waiting group if a slot is free, and otherwise nil.
func (s *sharedLimit) nextGroupToGetSlot() *Group {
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

// shouldEvictConn reports whether a connection that group g has released must be closed to free a
// slot. That is the case if the limit is exceeded, or if another group is waiting for a slot; in
// the latter case it also records the time. If g has waiters of its own (the argument busy), the
// other group must first have waited for fairnessDelay.
func (s *sharedLimit) shouldEvictConn(g *Group, busy bool, now time.Time) bool {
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

// hasSharedLimit reports whether a per-database or per-user limit applies to the group.
func (g *Group) hasSharedLimit() bool {
	return g.sharedLimits[0].isLimited() || g.sharedLimits[1].isLimited()
}

// excessConns returns by how many connections the per-database or the per-user limit is exceeded,
// whichever is more.
func (g *Group) excessConns() int {
	return max(g.sharedLimits[0].excessConns(), g.sharedLimits[1].excessConns())
}

// acquireSlotsLocked takes a slot in both of the group's shared limits, or in neither, and reports
// whether it succeeded.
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

// releaseSlotsLocked frees one connection's slot in the group and in its shared limits.
func (g *Group) releaseSlotsLocked() {
	g.mu.openConn--
	for _, s := range g.sharedLimits {
		s.releaseSlot()
	}
}

// shouldCloseConnForSharedLimitLocked reports whether a released connection must be closed to free a slot in a
// shared limit.
func (g *Group) shouldCloseConnForSharedLimitLocked(now time.Time) bool {
	for _, s := range g.sharedLimits {
		if s.shouldEvictConn(g, g.mu.queue.length > 0, now) {
			return true
		}
	}
	return false
}

// offerFreeSlotsToWaitingGroups offers the free slots of the group's shared limits to the groups that wait for
// them. The caller holds no lock.
func (g *Group) offerFreeSlotsToWaitingGroups() {
	for _, s := range g.sharedLimits {
		for next := s.nextGroupToGetSlot(); next != nil; next = s.nextGroupToGetSlot() {
			next.arrangeConnsForWaiters()
			if s.nextGroupToGetSlot() == next { // the group did not take the slot, so it no longer needs one
				s.dequeue(next)
			}
		}
	}
}

// arrangeConnsForWaiters starts opening or fetching a connection for each waiting session that
// still needs one, as far as the limits allow. It takes the group's lock.
func (g *Group) arrangeConnsForWaiters() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.arrangeConnsForWaitersLocked()
}

// evictIdleConnsOfOtherGroups frees a slot in each per-database or per-user limit that g is waiting for, by
// closing an idle connection of another group. The caller holds no lock.
func (g *Group) evictIdleConnsOfOtherGroups() {
	for _, s := range g.sharedLimits {
		if !s.isGroupBlocked(g) {
			continue
		}
		for _, other := range g.pool.Groups() {
			if other != g && slices.Contains(other.sharedLimits[:], s) && other.closeOldestIdleConn() {
				break
			}
		}
	}
}

// isGroupBlocked reports whether g is waiting for a slot and none is free.
func (s *sharedLimit) isGroupBlocked(g *Group) bool {
	if !s.isLimited() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isFullLocked() && slices.Contains(s.mu.waiting, g)
}

// closeOldestIdleConn closes the connection that has been idle longest. It returns false if the group
// has no idle connection.
func (g *Group) closeOldestIdleConn() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.mu.idle) == 0 {
		return false
	}
	g.closeConnOnItsLoop(g.removeIdleConnLocked(0))
	return true
}
