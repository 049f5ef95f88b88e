package memory

import (
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Acknowledged is what clients of a proxy have been told is committed, whoever they are.
// Many goroutines may use it.
type Acknowledged struct {
	mu sync.Mutex
	// The furthest on each of the latest timelines, oldest first. They are positions of
	// leaders, so the last covers all that was kept of the timelines before.
	ends []lsn.Position
	// Something was acknowledged by this instant without its position being known.
	// The leader's position, as of later, covers it. 0: nothing.
	unresolvedAt topology.Instant
	// The last of these on each of the latest timelines.
	unresolved []unresolvedCommit
}

// unresolvedCommit is one whose position was not learnt when it was acknowledged.
type unresolvedCommit struct {
	timeline uint32
	at       topology.Instant
}

// maxTimelines is how many timelines are remembered.
const maxTimelines = 4

// UpTo notes a commit whose position is known.
func (a *Acknowledged) UpTo(p lsn.Position) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.raiseLocked(p)
}

// raiseLocked has ends cover p, too; mu is held.
func (a *Acknowledged) raiseLocked(p lsn.Position) {
	n := len(a.ends)
	if n == 0 || a.ends[n-1].Timeline < p.Timeline {
		a.ends = append(a.ends[max(0, n+1-maxTimelines):], p)
		return
	}
	for i := n - 1; i >= 0; i-- { // nearly always the last
		if a.ends[i].Timeline == p.Timeline {
			a.ends[i].LSN = max(a.ends[i].LSN, p.LSN)
			return
		}
	}
}

// Unseen notes a commit whose position is not known.
func (a *Acknowledged) Unseen(timeline uint32, at topology.Instant) {
	c := unresolvedCommit{timeline, at}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unresolvedAt = max(a.unresolvedAt, c.at)
	for i := range a.unresolved {
		if o := &a.unresolved[i]; o.timeline == c.timeline {
			o.at = max(o.at, c.at)
			return
		}
	}
	a.unresolved = append(a.unresolved[max(0, len(a.unresolved)+1-maxTimelines):], c)
}

// Elsewhere notes that others than the proxy's clients may have been told of commits by then.
func (a *Acknowledged) Elsewhere(at topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unresolvedAt = max(a.unresolvedAt, at)
}

// Told notes that p covers all that was acknowledged by at.
func (a *Acknowledged) Told(p lsn.Position, at topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.raiseLocked(p)
	if a.unresolvedAt <= at {
		a.unresolvedAt = 0
	}
}

// Reckon finds out where commits were whose position was not learnt with them: the first
// sample of their leader that began later covers them.
func (a *Acknowledged) Reckon(v *topology.View) (resolved []lsn.Position, unresolved []uint32) {
	a.mu.Lock()
	defer a.mu.Unlock()
	resolved = slices.Clone(a.ends)
	for _, c := range a.unresolved {
		if at, ok := v.Written(c.timeline, c.at); ok {
			resolved = append(resolved, at)
		} else if c.timeline < v.History.Timeline {
			unresolved = append(unresolved, c.timeline)
		}
	}
	return resolved, unresolved
}

// Latest returns what covers all that was acknowledged, but for what unknown says.
func (a *Acknowledged) Latest() (at lsn.Position, unknown topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n := len(a.ends); n > 0 {
		at = a.ends[n-1]
	}
	return at, a.unresolvedAt
}
