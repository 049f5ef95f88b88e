package memory

import (
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// AckedCommits tracks the commits that the proxy has acknowledged to any of its clients. It is safe
// for concurrent use.
type AckedCommits struct {
	mu sync.Mutex
	// ends has the highest acknowledged position on each of the latest timelines, oldest first.
	// They are positions of leaders, so the last one covers all commits that survived from earlier
	// timelines.
	ends []lsn.Position
	// unresolvedAt is the last time that a commit with an unknown LSN was acknowledged, or 0 if all
	// LSNs are known. Any WAL position read from the leader after that time includes the commit.
	unresolvedAt topology.Instant
	// unresolved has the last commit with an unknown LSN on each of the latest timelines.
	unresolved []unresolvedCommit
	// recent is the highest LSN that was recorded after checkedAt. See ForgetLostWAL.
	recent    lsn.LSN
	checkedAt topology.Instant
}

// unresolvedCommit is a commit whose LSN was not known when it was acknowledged.
type unresolvedCommit struct {
	timeline uint32
	at       topology.Instant
}

// maxTimelines is the number of timelines that are tracked.
const maxTimelines = 4

// RecordCommit records an acknowledged commit at position p.
func (a *AckedCommits) RecordCommit(p lsn.Position) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.raiseAckedPositionLocked(p)
}

// Reset forgets all commits, after a cutover to another cluster.
func (a *AckedCommits) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ends, a.unresolved, a.unresolvedAt, a.recent = nil, nil, 0, 0
}

// raiseAckedPositionLocked raises the highest acknowledged position of p's timeline so that it covers p.
func (a *AckedCommits) raiseAckedPositionLocked(p lsn.Position) {
	a.recent = max(a.recent, p.LSN)
	n := len(a.ends)
	if n == 0 || a.ends[n-1].Timeline < p.Timeline {
		a.ends = append(a.ends[max(0, n+1-maxTimelines):], p)
		return
	}
	for i := n - 1; i >= 0; i-- { // backward, because p is nearly always on the last timeline
		if a.ends[i].Timeline == p.Timeline {
			a.ends[i].LSN = max(a.ends[i].LSN, p.LSN)
			return
		}
	}
}

// ForgetLostWAL lowers the highest position after the leader has crashed and recovered without it. A commit's
// position can include WAL that was never flushed. No follower has that WAL, so it would send reads to the
// leader, and count as a loss in a later failover.
// Every commit that still exists is either covered by a health check after checkedAt, or by recent.
func (a *AckedCommits) ForgetLostWAL(v *topology.View, now func() topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v.Leader == topology.NoLeader || len(a.ends) == 0 {
		return
	}
	leader, end := &v.Nodes[v.Leader], &a.ends[len(a.ends)-1]
	if leader.Sampled > a.checkedAt && leader.Position.Timeline == end.Timeline && !leader.Regressed {
		end.LSN = min(end.LSN, max(leader.Position.LSN, a.recent))
		a.recent, a.checkedAt = 0, now() // under the lock, so that no earlier commit has a later time
	}
}

// RecordCommitWithUnknownLSN records a commit with an unknown LSN that was acknowledged at the given time.
func (a *AckedCommits) RecordCommitWithUnknownLSN(timeline uint32, at topology.Instant) {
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

// RecordExternalCommits records that commits up to the given time may have been acknowledged to clients outside
// this process.
func (a *AckedCommits) RecordExternalCommits(at topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unresolvedAt = max(a.unresolvedAt, at)
}

// MarkResolved records that p covers every commit that was acknowledged up to the given time.
func (a *AckedCommits) MarkResolved(p lsn.Position, at topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.raiseAckedPositionLocked(p)
	if a.unresolvedAt <= at {
		a.unresolvedAt = 0
	}
}

// ResolvePositions returns WAL positions that include all acknowledged commits. For a commit with
// an unknown LSN, it uses the first position that was read from its leader after the commit. The
// second result lists the past timelines with a commit for which no such position exists.
func (a *AckedCommits) ResolvePositions(v *topology.View) (resolved []lsn.Position, unresolved []uint32) {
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

// Latest returns the highest acknowledged position. If the second result is not 0, commits with an
// unknown LSN were acknowledged up to that time, and the position may not cover them.
func (a *AckedCommits) Latest() (at lsn.Position, unknown topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n := len(a.ends); n > 0 {
		at = a.ends[n-1]
	}
	return at, a.unresolvedAt
}
