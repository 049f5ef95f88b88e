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

// barrier says which databases are paused, and which take no new clients. The name "" is all.
type barrier struct {
	bars atomic.Pointer[bars] // nil: none
	mu   sync.Mutex           // held by who changes them
}

// bars are never changed, only replaced.
type bars struct{ paused, disabled, suspended map[string]bool }

func (g *barrier) paused(database string) bool {
	b := g.bars.Load()
	return b != nil && (b.paused[""] || b.paused[database])
}

// holds reports whether a request has to wait; begins: it is in no transaction.
func (g *barrier) holds(database string, begins bool) bool {
	b := g.bars.Load()
	return b != nil && (b.suspended[""] || begins && (b.paused[""] || b.paused[database]))
}

func (g *barrier) disabled(database string) bool {
	b := g.bars.Load()
	return b != nil && b.disabled[database]
}

// set changes one of the names that pick picks, and reports whether it was otherwise.
func (g *barrier) set(pick func(*bars) map[string]bool, database string, on bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := bars{paused: map[string]bool{}, disabled: map[string]bool{}, suspended: map[string]bool{}}
	if old := g.bars.Load(); old != nil {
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
	if g.bars.Store(&next); len(next.paused)+len(next.disabled)+len(next.suspended) == 0 {
		g.bars.Store(nil)
	}
	return true
}

func pausedOnes(b *bars) map[string]bool    { return b.paused }
func disabledOnes(b *bars) map[string]bool  { return b.disabled }
func suspendedOnes(b *bars) map[string]bool { return b.suspended }

// passBarrier goes through the barrier to a database, once that is open.
func (s *session) passBarrier(database string, begins bool) error {
	if err := s.awaitOpening(database, begins); err != nil {
		return err
	}
	s.serving = true
	return nil
}

// awaitOpening returns when nothing holds a request any more; begins: it is in no transaction.
func (s *session) awaitOpening(database string, begins bool) (err error) {
	for s.srv.barrier.holds(database, begins) { // nearly never
		again := noDeadline
		switch {
		case s.srv.leaving() && begins:
			return errClosed
		case s.srv.leaving(): // a transaction may come to its end
			return nil
		case s.client.HungUp() && s.db == nil:
			return errEnd
		case s.client.HungUp():
			if again, err = s.checkHangUp(); err != nil {
				return err
			}
		}
		s.barred = true
		cause := s.task.Wait(again)
		s.barred = false
		switch {
		case cause&reactor.Closed != 0:
			return errClosed
		case s.terminated:
			return errTerminated
		case s.cancelled:
			return errCancelled
		}
	}
	return nil
}

// awaitServers has a client that comes in a pause wait before it proves who it is: servers may
// have to be asked for that. The time that it has for its login begins afterwards.
func (s *session) awaitServers(database string) error {
	if !s.srv.barrier.holds(database, true) {
		return nil
	}
	err := s.awaitOpening(database, true)
	_ = s.client.SetReadDeadline(time.Now().Add(s.srv.options().LoginTimeout))
	return err
}

// enterDatabase is pass for a client that logs in.
func (s *session) enterDatabase(database string) error {
	if s.srv.barrier.disabled(database) {
		return &wire.Error{Code: sqlstate.ObjectNotInPrerequisiteState, Message: `database "` + database + `" is not currently accepting connections`}
	}
	return s.passBarrier(database, true)
}

// ErrResumed is what Pause returns if the pause was ended before all was still.
var ErrResumed = errors.New("the pause was ended before all connections were given back")

// pauseLook is how often it is looked whether all connections are given back.
const pauseLook = 10 * time.Millisecond

// Pause lets nothing new begin in a database, and returns when all connections to it, on all
// servers, are given back and closed; "" is all databases. If ctx ends before, the pause does,
// too.
func (s *Server) Pause(ctx context.Context, database string) error {
	s.BeginPause(database)
	return s.AwaitPause(ctx, database)
}

// BeginPause is Pause without waiting, which AwaitPause does.
func (s *Server) BeginPause(database string) { s.barrier.set(pausedOnes, database, true) }

// AwaitPause is the rest of Pause after BeginPause.
func (s *Server) AwaitPause(ctx context.Context, database string) error {
	for s.busy(database) > 0 || s.pool.Drain(database) > 0 {
		select {
		case <-time.After(pauseLook):
		case <-ctx.Done():
			s.Resume(database)
			return ctx.Err()
		}
		if !s.barrier.paused(database) {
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
func (s *Server) BeginSuspend() { s.barrier.set(suspendedOnes, "", true) }

// AwaitSuspend is the rest of Suspend after BeginSuspend.
func (s *Server) AwaitSuspend(ctx context.Context) error {
	for s.served() > 0 {
		select {
		case <-time.After(pauseLook):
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
func (s *Server) Suspended() bool { return s.barrier.holds("", false) }

// served counts the clients for whom something is done at the moment.
func (s *Server) served() int {
	return s.sumLoops(func(h *loopSessions) (n int) {
		for x := range h.sessions {
			if !x.ended && !x.relaying && x.serving && !x.barred {
				n++
			}
		}
		return n
	})
}

// Resume ends Pause, or Kill, of the same name, and reports whether there was one. Without a name
// it also ends Suspend.
func (s *Server) Resume(database string) bool {
	suspended := s.barrier.set(suspendedOnes, database, false)
	if !s.barrier.set(pausedOnes, database, false) && !suspended {
		return false
	}
	s.pool.Refill(database)
	if b := s.barrier.bars.Load(); b != nil {
		for name := range b.paused { // which may be among those
			s.pool.Drain(name)
		}
	}
	s.wakeBarred()
	return true
}

// wakeBarred has those who wait at the barrier look again.
func (s *Server) wakeBarred() {
	s.onEachLoop(func(h *loopSessions) {
		for x := range h.sessions {
			if x.barred {
				x.waker().Wake()
			}
		}
	})
}

// Paused reports whether nothing new may begin in a database; of "", whether that is so in all.
func (s *Server) Paused(database string) bool { return s.barrier.paused(database) }

// Disable has new clients of a database refused, or taken again. It reports whether that
// changes anything.
func (s *Server) Disable(database string, on bool) bool {
	return s.barrier.set(disabledOnes, database, on)
}

// Disabled reports whether a database takes no new clients.
func (s *Server) Disabled(database string) bool { return s.barrier.disabled(database) }

// AllDisabled names the databases that take no new clients.
func (s *Server) AllDisabled() []string {
	if b := s.barrier.bars.Load(); b != nil {
		return slices.Sorted(maps.Keys(b.disabled))
	}
	return nil
}

// Kill ends all clients of a database, whatever they do, and pauses it.
func (s *Server) Kill(database string) {
	s.barrier.set(pausedOnes, database, true)
	s.sumLoops(func(h *loopSessions) (n int) {
		for x := range h.sessions {
			if x.belongs(database) && !x.barred && !(x.relaying && x.conn == nil) { // the last is the console
				x.terminate()
			}
		}
		return 0
	})
	s.pool.Drain(database)
}

// KillClient ends the client of that number (Client.ID), if there is one.
func (s *Server) KillClient(id uint64) bool {
	return s.sumLoops(func(h *loopSessions) (n int) {
		for x := range h.sessions {
			if x.serial == id {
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
	return s.sumLoops(func(h *loopSessions) (n int) {
		for x := range h.sessions {
			if x.belongs(database) && x.group != nil && x.conn != nil && x.group.Outdated(x.conn) {
				n++
			}
		}
		return n
	})
}

// busy counts the sessions in a database that hold a connection, or are about to get one.
func (s *Server) busy(database string) int {
	return s.sumLoops(func(h *loopSessions) (n int) {
		for x := range h.sessions {
			if x.belongs(database) && !x.relaying && (x.conn != nil || x.serving && !x.barred) {
				n++
			}
		}
		return n
	})
}

// belongs reports whether the client is one of a database; "" is all of them.
func (s *session) belongs(database string) bool {
	return !s.ended && (database == "" || s.access.login.Database == database)
}

// sumLoops adds up what f says of each loop, where it runs.
func (s *Server) sumLoops(f func(h *loopSessions) int) (sum int) {
	for _, h := range s.loops {
		h.loop.Call(func() { sum += f(h) })
	}
	return sum
}
