package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	// wantLifetime is how long the followers get extra health checks after a read has asked for a
	// WAL position that they have not replayed (see Watcher.Want).
	wantLifetime = 2 * time.Second
	// minWantPause and maxWantPause bound the interval, across all followers, between the extra
	// health checks that look for a requested WAL position (see Watcher.Want). Within these bounds
	// the interval is a quarter of the expected replay delay.
	minWantPause, maxWantPause = time.Millisecond, 3 * time.Millisecond
	// wantNudgeInterval is the minimum time between two WAL flushes that are forced on the leader
	// only so that later reads can use a follower (see Watcher.Want). It can be long because no
	// read waits for these flushes.
	wantNudgeInterval = 50 * time.Millisecond
)

// wantedPosition is the newest WAL position that a read needed but no follower had replayed (see
// Watcher.Want). It is guarded by Watcher.mu.
type wantedPosition struct {
	position lsn.Position // zero if no position is wanted
	since    topology.Instant
	// flush is a placeholder wait, with no caller, that makes the watcher force a WAL flush up to
	// the position. It is not in the list of pending waits.
	flush *Wait
}

// Want tells the watcher that a read could have used a follower if one had replayed position p. The
// followers that lack p are then sampled at a moderate rate, and the leader is made to flush its
// WAL if it has not flushed p. Want does not block, and costs one atomic load if it was already
// called for p or a later position.
func (w *Watcher) Want(p lsn.Position) {
	if uint64(p.LSN) <= w.wantedLSN.Load() || p.Timeline != w.board.View().History.Timeline {
		return
	}
	now := topology.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	v, wanted := w.board.View(), &w.mu.waits.wanted
	if p.LSN <= wanted.position.LSN {
		return
	}
	wanted.position, wanted.since = p, now
	w.expireOrFlushRequestedPosition(v, now)
	w.startReplayDelayMeasurements(v, p, now)
	for _, n := range *w.nodes.Load() {
		if at, ok := n.nextSampleTimeForRequestedLSN(v, now); ok && n.nextSampleAt != 0 && at < n.nextSampleAt {
			n.nextSampleAt, n.periodic = at, false
			n.waker.Wake()
		}
	}
}

// expireOrFlushRequestedPosition maintains the newest WAL position that a read has requested through
// Watcher.Want. It clears the position if it has expired or the timeline has changed, and requests
// a WAL flush on the leader if the position may be unflushed. The caller holds w.mu.
func (w *Watcher) expireOrFlushRequestedPosition(v *topology.View, now topology.Instant) {
	wanted := &w.mu.waits.wanted
	if now.Since(wanted.since) > wantLifetime || wanted.position.Timeline != v.History.Timeline {
		wanted.position, wanted.flush = lsn.Position{}, nil
	}
	w.wantedLSN.Store(uint64(wanted.position.LSN))
	flushed, begun := flushedLSN(v), now
	if last := wanted.flush; last != nil {
		if last.needsFlush(v, flushed) || last.need.Position == wanted.position {
			return
		}
		begun = max(now, min(last.begun, now)+topology.Instant(wantNudgeInterval))
	}
	if wanted.position.LSN > flushed {
		wanted.flush = &Wait{need: Need{Node: -1, Position: wanted.position}, begun: begun}
	}
}

// nextSampleTimeForRequestedLSN returns when to check whether the node has replayed the newest WAL
// position that a read has requested, or false if no check is needed. The followers take turns, so
// that the total rate of checks does not grow with their number.
func (n *nodeMonitor) nextSampleTimeForRequestedLSN(v *topology.View, now topology.Instant) (topology.Instant, bool) {
	if !isFollowerBehindPosition(v, n.id, n.w.mu.waits.wanted.position) {
		return 0, false
	}
	followers := time.Duration(0)
	for i := range v.Nodes {
		if isUsableFollower(v, i) {
			followers++
		}
	}
	delay := max(n.delay.estimate, n.delay.measurementDuration(now))
	turn := min(max(delay/4, minWantPause), maxWantPause)
	pause := max(followers*turn, delay/10, n.lastSampleTime)
	return max(n.lastSampleAt+topology.Instant(pause), n.w.mu.waits.lastTurnAt+topology.Instant(turn)), true
}

// isFollowerBehindPosition reports whether node id is a usable follower that is not known to have replayed p.
func isFollowerBehindPosition(v *topology.View, id int, p lsn.Position) bool {
	return id < len(v.Nodes) && isUsableFollower(v, id) && !p.IsZero() && !v.History.Covers(v.Nodes[id].Position, p)
}
