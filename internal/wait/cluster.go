package wait

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Cluster has the sources of the changes in the cluster that a task can wait for. A cancel request ends these waits.
type Cluster struct {
	Board   *topology.Board
	Watcher *lagwatch.Watcher
	Stream  *walstream.Stream
}

// LeaderSample asks for health checks of the leader.
var LeaderSample = lagwatch.Need{Leader: true, Node: placement.NoNode}

// ForView waits until the current View satisfies a condition, and reports whether it does. The condition may be called on
// any goroutine.
func (w *Waiter) ForView(need lagwatch.Need, cond func(*topology.View) bool, deadline topology.Instant) bool {
	for !cond(w.Cluster.Board.View()) {
		registered := w.Cluster.Watcher.AwaitTask(need, cond, w.Waker()) // it wakes the task only once
		woken := w.parkUnlessCancelled(deadline)
		if registered.Cancel(); !woken {
			return cond(w.Cluster.Board.View())
		}
	}
	return true
}

// parkUnlessCancelled waits for one wake-up, and reports whether the task may wait again.
func (w *Waiter) parkUnlessCancelled(deadline topology.Instant) bool {
	return w.Park(deadline)&(reactor.Deadline|reactor.Closed) == 0 && !w.Cancelled
}

// ForPlan is like ForView, for a wait of a read's plan other than readplan.ForLastAccess.
func (w *Waiter) ForPlan(wait readplan.Wait) bool {
	deadline := max(1, wait.Until) // a plan never waits forever
	if wait.Kind == readplan.ForStream {
		return w.ForStream(wait.Need, deadline)
	}
	return w.ForView(wait.Need, func(v *topology.View) bool { return wait.IsOver(v, topology.Now()) }, deadline)
}

// ForStream waits until the WAL stream has reached need.Position, or is on another timeline.
func (w *Waiter) ForStream(need lagwatch.Need, deadline topology.Instant) bool {
	defer w.Cluster.Watcher.AwaitTask(need, func(*topology.View) bool { return false }, w.Waker()).Cancel()
	for stream := w.Cluster.Stream; ; {
		cancel := stream.Await(need.Position, w.Waker())
		woken := w.parkUnlessCancelled(deadline)
		cancel()
		if at := stream.Decoded(); at.Timeline != need.Position.Timeline || at.LSN >= need.Position.LSN {
			return true
		} else if !woken {
			return false
		}
	}
}
