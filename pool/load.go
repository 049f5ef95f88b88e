package pool

import (
	"slices"
	"time"
)

// Load describes how busy a group is at one moment.
type Load struct {
	Outstanding int // requests that hold a connection or wait for one
	// Free is how many more requests could get a connection without waiting for a release. It is
	// negative if requests are already waiting for one.
	Free int

	// The remaining fields are set only if the group has no free capacity (Free <= 0).
	Stalled time.Duration // time since a connection was last acquired, released or opened
	Oldest  time.Duration // how long the first waiter has been waiting
}

// Load returns the group's current load.
func (g *Group) Load() Load {
	g.mu.Lock()
	open, idle, pending := g.mu.openConn, len(g.mu.idle), 0
	for _, n := range g.mu.pending {
		pending += n
	}
	capacity, lastUseAt := g.limits().Size, g.mu.lastUseAt
	if g.mu.full.err != nil {
		capacity = min(capacity, open)
	}
	load := Load{Outstanding: open - idle - pending + g.mu.queue.length, Oldest: g.mu.queue.oldestWait()}
	g.mu.Unlock()

	for _, s := range g.sharedLimits {
		if !s.isLimited() {
			continue
		}
		available := open - s.excessConns()
		if available <= load.Outstanding {
			idle, usedAt := g.countIdleConnsInOtherGroups(s)
			available, lastUseAt = available+idle, laterTime(lastUseAt, usedAt)
		}
		capacity = min(capacity, available)
	}
	load.Free = capacity - load.Outstanding
	if load.Free <= 0 && pending == 0 {
		load.Stalled = time.Since(lastUseAt)
	}
	return load
}

// countIdleConnsInOtherGroups returns the number of idle connections in the other groups that share the limit s
// with g, and when one of those groups was last used. These connections could be closed to make
// room for g. The caller holds no lock.
func (g *Group) countIdleConnsInOtherGroups(s *sharedLimit) (idle int, lastUseAt time.Time) {
	for _, other := range g.pool.Groups() {
		if other != g && slices.Contains(other.sharedLimits[:], s) {
			other.mu.Lock()
			idle, lastUseAt = idle+len(other.mu.idle), laterTime(lastUseAt, other.mu.lastUseAt)
			other.mu.Unlock()
		}
	}
	return idle, lastUseAt
}

// FallbackLoad returns the group's load as seen by a read that runs on the leader for lack of a
// follower. It takes the limit on such reads (Limits.FallbackShare) into account.
func (g *Group) FallbackLoad() Load {
	load := g.Load()
	g.pool.permits.Lock()
	defer g.pool.permits.Unlock()
	queue := &g.permits.queue
	load.Outstanding += queue.length
	free := g.countFreePermitsLocked() - queue.length
	load.Free = min(load.Free, free)
	if free <= 0 {
		load.Stalled, load.Oldest = time.Since(g.permits.lastTakeAt), max(load.Oldest, queue.oldestWait())
	}
	return load
}

// HasRoomForOverflow reports whether this group can take a read that would otherwise wait for
// another server. That requires that Limits.FallbackShare is set, that the read would not wait
// here, and that a connection would remain for a write.
func (g *Group) HasRoomForOverflow() bool {
	return g.limits().FallbackShare > 0 && g.Load().Free > 1 && g.FallbackLoad().Free > 0
}

// Alternative lets a waiting request leave the queue for another server.
type Alternative interface {
	// Exists reports whether another server would serve the request sooner. The waiting task calls
	// it periodically, and holds no lock of the pool.
	Exists() bool
}

// Bounds of the interval at which a waiting request checks whether another server could serve it
// sooner.
const (
	minRecheckInterval = 5 * time.Millisecond
	maxRecheckInterval = 100 * time.Millisecond
)

// nextAlternativeCheckTime returns when a request that has waited since the given time next checks whether
// another server could serve it sooner. The interval grows with the wait, so that a long queue
// costs little CPU time.
func nextAlternativeCheckTime(since, now time.Time) time.Time {
	return now.Add(min(max(now.Sub(since)/4, minRecheckInterval), maxRecheckInterval))
}

func earlierTime(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func laterTime(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
