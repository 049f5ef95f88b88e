package session

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A database is paused so that its servers can be restarted, or another can be made to lead,
// without an error for anybody. Transactions come to their end, and their connections are
// closed; whoever begins something waits at the barrier. As behind it everybody is served as
// ever, nobody in there waits for one who stands before it.
//
// Sessions that keep their connection beyond the transaction are waited for like those in the
// middle of one. Replication connections are not: they have to live with a server's end anyway.

// A suspension stops clients in the middle of transactions, too, between two requests. Their
// server connections stay as they are.

// pauseBarrier says which databases are paused, and which take no new clients. The name "" is all.
type pauseBarrier struct {
	state atomic.Pointer[barrierState] // nil: none
	mu    sync.Mutex                   // held by who changes them
}

// barrierState are never changed, only replaced.
type barrierState struct{ paused, disabled, suspended map[string]bool }

func (pb *pauseBarrier) isPaused(database string) bool {
	b := pb.state.Load()
	return b != nil && (b.paused[""] || b.paused[database])
}

// blocks reports whether a request has to wait; begins: it is in no transaction.
func (pb *pauseBarrier) blocks(database string, outsideTxn bool) bool {
	b := pb.state.Load()
	return b != nil && (b.suspended[""] || outsideTxn && (b.paused[""] || b.paused[database]))
}

func (pb *pauseBarrier) isDisabled(database string) bool {
	b := pb.state.Load()
	return b != nil && b.disabled[database]
}

// setFlag changes one of the names that pick picks, and reports whether it was otherwise.
func (pb *pauseBarrier) setFlag(pick func(*barrierState) map[string]bool, database string, on bool) bool {
	pb.mu.Lock()
	defer pb.mu.Unlock()
	next := barrierState{paused: map[string]bool{}, disabled: map[string]bool{}, suspended: map[string]bool{}}
	if old := pb.state.Load(); old != nil {
		maps.Copy(next.paused, old.paused)
		maps.Copy(next.disabled, old.disabled)
		maps.Copy(next.suspended, old.suspended)
	}
	names := pick(&next)
	if names[database] == on {
		return false
	}
	if names[database] = on; !on {
		delete(names, database)
	}
	if pb.state.Store(&next); len(next.paused)+len(next.disabled)+len(next.suspended) == 0 {
		pb.state.Store(nil)
	}
	return true
}

func pausedSet(b *barrierState) map[string]bool    { return b.paused }
func disabledSet(b *barrierState) map[string]bool  { return b.disabled }
func suspendedSet(b *barrierState) map[string]bool { return b.suspended }

// enterBarrier goes through the barrier to a database, once that is open.
func (s *session) enterBarrier(database string, outsideTxn bool) error {
	if err := s.awaitResume(database, outsideTxn); err != nil {
		return err
	}
	s.servingRequest = true
	return nil
}

// awaitResume returns when nothing holds a request any more; begins: it is in no transaction.
func (s *session) awaitResume(database string, outsideTxn bool) (err error) {
	for s.srv.barrier.blocks(database, outsideTxn) { // nearly never
		recheckAt := noDeadline
		switch {
		case s.srv.isStopping() && outsideTxn:
			return errProxyShuttingDown
		case s.srv.isStopping(): // a transaction may come to its end
			return nil
		case s.client.HungUp() && s.db == nil:
			return errSessionEnded
		case s.client.HungUp():
			if recheckAt, err = s.checkHangUp(); err != nil {
				return err
			}
		}
		s.atBarrier = true
		cause := s.task.Wait(recheckAt)
		s.atBarrier = false
		switch {
		case cause&reactor.Closed != 0:
			return errProxyShuttingDown
		case s.terminated:
			return errTerminated
		case s.cancelled:
			return errCancelled
		}
	}
	return nil
}

// awaitResumeBeforeAuth has a client that comes in a pause wait before it proves who it is: servers may
// have to be asked for that. The time that it has for its login begins afterwards.
func (s *session) awaitResumeBeforeAuth(database string) error {
	if !s.srv.barrier.blocks(database, true) {
		return nil
	}
	err := s.awaitResume(database, true)
	_ = s.client.SetReadDeadline(time.Now().Add(s.srv.options().LoginTimeout))
	return err
}

// enterBarrierAtLogin is pass for a client that logs in.
func (s *session) enterBarrierAtLogin(database string) error {
	if s.srv.barrier.isDisabled(database) {
		return &wire.Error{Code: sqlstate.ObjectNotInPrerequisiteState, Message: `database "` + database + `" is not currently accepting connections`}
	}
	return s.enterBarrier(database, true)
}

// ErrResumed is what Pause returns if the pause was ended before all was still.
var ErrResumed = errors.New("the pause was ended before all connections were given back")

// pausePollInterval is how often it is looked whether all connections are given back.
const pausePollInterval = 10 * time.Millisecond

// Pause lets nothing new begin in a database, and returns when all connections to it, on all
// servers, are given back and closed; "" is all databases. If ctx ends before, the pause does,
// too.
func (s *Server) Pause(ctx context.Context, database string) error {
	s.BeginPause(database)
	return s.AwaitPause(ctx, database)
}

// BeginPause is Pause without waiting, which AwaitPause does.
func (s *Server) BeginPause(database string) { s.barrier.setFlag(pausedSet, database, true) }

// AwaitPause is the rest of Pause after BeginPause.
func (s *Server) AwaitPause(ctx context.Context, database string) error {
	for s.countBusySessions(database) > 0 || s.pool.Drain(database) > 0 {
		select {
		case <-time.After(pausePollInterval):
		case <-ctx.Done():
			s.Resume(database)
			return ctx.Err()
		}
		if !s.barrier.isPaused(database) {
			return ErrResumed
		}
	}
	return nil
}

// Suspend has all clients wait with their next request, in a transaction or not, and returns when
// all that was asked before is answered. If ctx ends before, the suspension does, too.
func (s *Server) Suspend(ctx context.Context) error {
	s.BeginSuspend()
	return s.AwaitSuspend(ctx)
}

// BeginSuspend is Suspend without waiting, which AwaitSuspend does.
func (s *Server) BeginSuspend() { s.barrier.setFlag(suspendedSet, "", true) }

// AwaitSuspend is the rest of Suspend after BeginSuspend.
func (s *Server) AwaitSuspend(ctx context.Context) error {
	for s.countActiveRequests() > 0 {
		select {
		case <-time.After(pausePollInterval):
		case <-ctx.Done():
			s.Resume("")
			return ctx.Err()
		}
		if !s.Suspended() {
			return ErrResumed
		}
	}
	return nil
}

// Suspended reports whether all clients have to wait.
func (s *Server) Suspended() bool { return s.barrier.blocks("", false) }

// countActiveRequests counts the clients for whom something is done at the moment.
func (s *Server) countActiveRequests() int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if !x.ended && !x.dedicatedTask && x.servingRequest && !x.atBarrier {
				n++
			}
		}
		return n
	})
}

// Resume ends Pause, or Kill, of the same name, and reports whether there was one. Without a name
// it also ends Suspend.
func (s *Server) Resume(database string) bool {
	suspended := s.barrier.setFlag(suspendedSet, database, false)
	if !s.barrier.setFlag(pausedSet, database, false) && !suspended {
		return false
	}
	s.pool.Refill(database)
	if b := s.barrier.state.Load(); b != nil {
		for name := range b.paused { // which may be among those
			s.pool.Drain(name)
		}
	}
	s.wakePausedSessions()
	return true
}

// wakePausedSessions has those who wait at the barrier look again.
func (s *Server) wakePausedSessions() {
	s.postToEachLoop(func(ls *loopState) {
		for x := range ls.sessions {
			if x.atBarrier {
				x.waker().Wake()
			}
		}
	})
}

// Paused reports whether nothing new may begin in a database; of "", whether that is so in all.
func (s *Server) Paused(database string) bool { return s.barrier.isPaused(database) }

// Disable has new clients of a database refused, or taken again. It reports whether that
// changes anything.
func (s *Server) Disable(database string, on bool) bool {
	return s.barrier.setFlag(disabledSet, database, on)
}

// Disabled reports whether a database takes no new clients.
func (s *Server) Disabled(database string) bool { return s.barrier.isDisabled(database) }

// AllDisabled names the databases that take no new clients.
func (s *Server) AllDisabled() []string {
	if b := s.barrier.state.Load(); b != nil {
		return slices.Sorted(maps.Keys(b.disabled))
	}
	return nil
}

// Kill ends all clients of a database, whatever they do, and pauses it.
func (s *Server) Kill(database string) {
	s.barrier.setFlag(pausedSet, database, true)
	s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.inDatabase(database) && !x.atBarrier && !(x.dedicatedTask && x.serverConn == nil) { // the last is the console
				x.terminate()
			}
		}
		return 0
	})
	s.pool.Drain(database)
}

// KillClient ends the client of that number (Client.ID), if there is one.
func (s *Server) KillClient(id uint64) bool {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.id == id {
				x.terminate()
				return 1
			}
		}
		return 0
	}) > 0
}

// Outdated counts the connections to a database that sessions hold and that the pool has been
// told to renew.
func (s *Server) Outdated(database string) int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.inDatabase(database) && x.group != nil && x.serverConn != nil && x.group.Outdated(x.serverConn) {
				n++
			}
		}
		return n
	})
}

// countBusySessions counts the sessions in a database that hold a connection, or are about to get one.
func (s *Server) countBusySessions(database string) int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.inDatabase(database) && !x.dedicatedTask && (x.serverConn != nil || x.servingRequest && !x.atBarrier) {
				n++
			}
		}
		return n
	})
}

// inDatabase reports whether the client is one of a database; "" is all of them.
func (s *session) inDatabase(database string) bool {
	return !s.ended && (database == "" || s.connSpec.login.Database == database)
}

// sumOverLoops adds up what f says of each loop, where it runs.
func (s *Server) sumOverLoops(f func(ls *loopState) int) (sum int) {
	for _, ls := range s.loops {
		ls.loop.Call(func() { sum += f(ls) })
	}
	return sum
}
