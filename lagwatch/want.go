package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	// wantLifetime is how long the followers are sampled for a position after Want was first called for it.
	wantLifetime = 2 * time.Second
	// The pause between two samples for Want, of all followers together, is a quarter of the expected delay
	// within these limits.
	minWantPause, maxWantPause = time.Millisecond, 3 * time.Millisecond
	// wantNudgeInterval is the least time between two nudges for Want. No read waits for them.
	wantNudgeInterval = 50 * time.Millisecond
)

// wantedPosition is the newest position that Want was called for. It is under Watcher.mu.
type wantedPosition struct {
	position lsn.Position // zero: none
	since    topology.Instant
	// flush stands for the position before the nudger. It is not among the open waits.
	flush *Wait
}

// Want says that a read could have used a follower that has replayed p. The followers that lack p are then
// sampled at a moderate rate, and the leader is nudged if it has not flushed p. Want does not block, and
// costs one atomic load if it was called for p or a later position before.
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
	w.updateWanted(v, now)
	w.startDelayMeasurements(v, p, now)
	for _, n := range *w.nodes.Load() {
		if at, ok := n.wantSampleDue(v, now); ok && n.nextSampleAt != 0 && at < n.nextSampleAt {
			n.nextSampleAt, n.periodic = at, false
			n.waker.Wake()
		}
	}
}

// updateWanted forgets a position that is too old, and passes one that may be unflushed to the nudger.
func (w *Watcher) updateWanted(v *topology.View, now topology.Instant) {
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

// wantSampleDue says when the node is to be sampled for Want; false: it is not. The followers take turns, so that
// their number does not raise the rate of samples.
func (n *node) wantSampleDue(v *topology.View, now topology.Instant) (topology.Instant, bool) {
	if !lacksPosition(v, n.id, n.w.mu.waits.wanted.position) {
		return 0, false
	}
	followers := time.Duration(0)
	for i := range v.Nodes {
		if isUsableFollower(v, i) {
			followers++
		}
	}
	delay := max(n.delay.estimate, n.delay.elapsed(now))
	turn := min(max(delay/4, minWantPause), maxWantPause)
	pause := max(followers*turn, delay/10, n.lastSampleTime)
	return max(n.lastSampleAt+topology.Instant(pause), n.w.mu.waits.lastTurnAt+topology.Instant(turn)), true
}

// lacksPosition reports whether node id is a usable follower that is not known to have replayed p.
func lacksPosition(v *topology.View, id int, p lsn.Position) bool {
	return id < len(v.Nodes) && isUsableFollower(v, id) && !p.IsZero() && !v.History.Covers(v.Nodes[id].Position, p)
}
