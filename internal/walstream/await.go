package walstream

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// waiter represents one caller that waits for the stream to reach a WAL position.
type waiter struct {
	at    lsn.Position
	waker reactor.Waker
	// done, if not nil, is closed when the wait ends. A waiter with this channel needs the WAL only
	// to be received, not decoded, so its position may lie in the middle of a record.
	done chan struct{}
}

// isDone reports whether the stream has reached the waiter's position or cannot reach it.
func (w *waiter) isDone(decoded lsn.Position, received lsn.LSN) bool {
	return decoded.Timeline != w.at.Timeline || decoded.LSN >= w.at.LSN || w.done != nil && received >= w.at.LSN
}

func (w *waiter) wake() {
	if w.done != nil {
		close(w.done)
	}
	w.waker.Wake()
}

// positionWaiters is the set of callers that wait for the WAL stream to reach a position. No wake-up is
// lost: a caller joins the set before it checks the position, and the stream publishes a position
// before it checks the set.
type positionWaiters struct {
	count atomic.Int64
	mu    sync.Mutex
	open  map[*waiter]struct{}
}

func (ws *positionWaiters) add(s *Stream, w *waiter) (cancel func()) {
	s.RecordDependentRead()
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.open == nil {
		ws.open = make(map[*waiter]struct{})
	}
	ws.open[w] = struct{}{}
	ws.count.Store(int64(len(ws.open)))
	if w.isDone(s.tracker.Decoded(), lsn.LSN(s.received.Load())) {
		ws.removeLocked(w)
		w.wake()
	}
	return func() {
		ws.mu.Lock()
		defer ws.mu.Unlock()
		ws.removeLocked(w)
	}
}

func (ws *positionWaiters) removeLocked(w *waiter) {
	delete(ws.open, w)
	ws.count.Store(int64(len(ws.open)))
}

// wakeFinished wakes and removes the waiters that are done.
func (ws *positionWaiters) wakeFinished(s *Stream) {
	if ws.count.Load() == 0 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	decoded, received := s.tracker.Decoded(), lsn.LSN(s.received.Load())
	for w := range ws.open {
		if w.isDone(decoded, received) {
			ws.removeLocked(w)
			w.wake()
		}
	}
}

// Await wakes w once, as soon as the WAL has been decoded up to the given position, or the stream
// is not on that position's timeline. This may happen immediately. The caller must always call the
// returned cancel function.
func (s *Stream) Await(at lsn.Position, w reactor.Waker) (cancel func()) {
	return s.waiters.add(s, &waiter{at: at, waker: w})
}

// AwaitFlushed blocks until every commit that the leader had flushed at the time of the call has
// been recorded, or the stream has stopped. These include all commits that were visible on any
// follower.
func (s *Stream) AwaitFlushed(ctx context.Context) error {
	begun := topology.Now()
	var flushed lsn.Position
	sampled := make(chan struct{})
	defer s.o.Watch.Await(lagwatch.Need{Leader: true, Node: -1}, func(v *topology.View) bool {
		if v.Leader == topology.NoLeader || v.Nodes[v.Leader].Sampled < begun {
			return false
		}
		flushed = lsn.Position{Timeline: v.History.Timeline, LSN: v.Nodes[v.Leader].Received}
		return true
	}, func() { close(sampled) }).Cancel()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-sampled:
	}
	w := &waiter{at: flushed, done: make(chan struct{})}
	defer s.waiters.add(s, w)()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-w.done:
	}
	if s.tracker.Decoded().Timeline != flushed.Timeline {
		return errLeaderChanged
	}
	return nil
}
