package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// waiter parks a task until the cluster's state changes.
type waiter struct {
	srv       *Server
	task      *reactor.Task
	cancelled *bool // set by a cancel request, which also wakes the task
}

func (s *session) waiter() waiter { return waiter{s.srv, s.task, &s.cancelled} }

var leaderSampleNeed = lagwatch.Need{Leader: true, Node: noNode}

// deadlineAt converts an instant to a deadline for a task.
func deadlineAt(at topology.Instant) time.Time { return time.Now().Add(at.Since(topology.Now())) }

// until waits until the current View satisfies a condition, the deadline passes, or the statement is cancelled. It reports
// whether the condition is satisfied. The condition may be called on any goroutine.
func (w waiter) until(need lagwatch.Need, cond func(*topology.View) bool, deadline time.Time) bool {
	for !cond(w.srv.board.View()) {
		registered := w.srv.watcher.AwaitTask(need, cond, w.task.Waker()) // it wakes the task only once
		woken := w.park(deadline)
		if registered.Cancel(); !woken {
			return cond(w.srv.board.View())
		}
	}
	return true
}

// park waits for one wake-up, and reports whether the task may wait again.
func (w waiter) park(deadline time.Time) bool {
	return w.task.Wait(deadline)&(reactor.Deadline|reactor.Closed) == 0 && !*w.cancelled
}

// await is like until, for a wait of a read's plan other than readplan.ForLastAccess.
func (w waiter) await(wait readplan.Wait) bool {
	deadline := deadlineAt(wait.Until)
	if wait.Kind == readplan.ForStream {
		return w.untilDecoded(wait.Need, deadline)
	}
	return w.until(wait.Need, func(v *topology.View) bool { return wait.IsOver(v, topology.Now()) }, deadline)
}

// untilDecoded waits until the WAL stream has reached need.Position, or is on another timeline.
func (w waiter) untilDecoded(need lagwatch.Need, deadline time.Time) bool {
	defer w.srv.watcher.AwaitTask(need, func(*topology.View) bool { return false }, w.task.Waker()).Cancel()
	for {
		cancel := w.srv.stream.Await(need.Position, w.task.Waker())
		woken := w.park(deadline)
		cancel()
		if at := w.srv.stream.Decoded(); at.Timeline != need.Position.Timeline || at.LSN >= need.Position.LSN {
			return true
		} else if !woken {
			return false
		}
	}
}

// leaderPosition returns the leader's position from a health check that begins now. It returns false if there is none by the
// deadline, or if the proxy has no write lease, so that other proxies may have a new leader.
func (w waiter) leaderPosition(deadline time.Time) (lsn.Position, bool) {
	now := topology.Now()
	w.await(readplan.WaitForLeader(now, now+topology.Instant(time.Until(deadline))))
	v := w.srv.board.View()
	if _, sampled := memory.LeaderPositionSince(v, now); !sampled {
		return lsn.Position{}, false
	}
	if _, ok := w.srv.leaderEpochIfWritable(v.Leader); !ok {
		return lsn.Position{}, false
	}
	return v.Nodes[v.Leader].Position, true
}
