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
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Pausing a database lets its servers be restarted or switched over without client errors. Open
// transactions finish and their connections are closed, while new transactions wait at the barrier.
// Sessions that have passed the barrier are served as usual, so they never wait for a session that
// is blocked at it.
//
// A pause waits for pinned sessions as it does for open transactions. It does not wait for
// replication connections, which must handle a server restart anyway.

// A suspension (Server.Suspend) is stricter than a pause: it also blocks the next request of a
// client that is inside a transaction. Such a client keeps its server connection.

// pauseBarrier records which databases are paused, suspended or closed to new clients. For pauses
// and suspensions, the name "" means all databases. It is safe for concurrent use.
type pauseBarrier struct {
	state atomic.Pointer[barrierState] // nil if no database is paused, suspended or disabled
	mu    sync.Mutex                   // serializes updates of state

	writesPaused atomic.Bool // true while writes are paused but reads continue (server_pause_writes.go)
}

// barrierState is an immutable snapshot of which databases are paused, disabled or suspended.
type barrierState struct{ paused, disabled, suspended databaseSet }

// databaseSet maps database names to the time at which they were added.
type databaseSet map[string]time.Time

func (d databaseSet) has(name string) bool {
	_, ok := d[name]
	return ok
}

func (pb *pauseBarrier) isPaused(database string) bool {
	b := pb.state.Load()
	return b != nil && (b.paused.has("") || b.paused.has(database))
}

// blocksRequest reports whether a request must wait. A pause blocks only requests outside a transaction; a
// suspension blocks all requests.
func (pb *pauseBarrier) blocksRequest(database string, outsideTxn bool) bool {
	b := pb.state.Load()
	return b != nil && (b.suspended.has("") || outsideTxn && (b.paused.has("") || b.paused.has(database)))
}

func (pb *pauseBarrier) isDisabled(database string) bool {
	b := pb.state.Load()
	return b != nil && b.disabled.has(database)
}

// updateDatabaseSet adds the database to the set of paused, disabled or suspended databases, or removes it
// from that set. The function argument selects the set. updateDatabaseSet reports whether the set changed.
func (pb *pauseBarrier) updateDatabaseSet(pick func(*barrierState) databaseSet, database string, on bool) bool {
	pb.mu.Lock()
	defer pb.mu.Unlock()
	next := barrierState{paused: databaseSet{}, disabled: databaseSet{}, suspended: databaseSet{}}
	if old := pb.state.Load(); old != nil {
		maps.Copy(next.paused, old.paused)
		maps.Copy(next.disabled, old.disabled)
		maps.Copy(next.suspended, old.suspended)
	}
	names := pick(&next)
	if names.has(database) == on {
		return false
	}
	names[database] = time.Now()
	if !on {
		delete(names, database)
	}
	pb.state.Store(&next)
	if len(next.paused)+len(next.disabled)+len(next.suspended) == 0 {
		pb.state.Store(nil)
	}
	return true
}

func pausedSet(b *barrierState) databaseSet    { return b.paused }
func disabledSet(b *barrierState) databaseSet  { return b.disabled }
func suspendedSet(b *barrierState) databaseSet { return b.suspended }

// waitIfPaused waits until no pause or suspension blocks the request, and then marks the session as
// serving a request.
func (s *session) waitIfPaused(database string, outsideTxn bool) error {
	if err := s.awaitResume(database, outsideTxn); err != nil {
		return err
	}
	s.servingRequest = true
	return nil
}

// awaitResume waits until no pause or suspension blocks the request. It fails if the request is
// cancelled, the session ends, or the proxy shuts down while the session is outside a transaction.
func (s *session) awaitResume(database string, outsideTxn bool) error {
	if !s.srv.barrier.blocksRequest(database, outsideTxn) {
		return nil
	}
	return s.waitWhileBlocked(outsideTxn, func() bool { return s.srv.barrier.blocksRequest(database, outsideTxn) })
}

// waitWhileBlocked blocks the session for as long as the isBlocked function returns true. It fails if
// the request is cancelled, the session ends, or the proxy shuts down while the session is outside
// a transaction.
func (s *session) waitWhileBlocked(outsideTxn bool, isBlocked func() bool) (err error) {
	for isBlocked() {
		recheckAt := wait.Forever
		switch {
		case s.srv.isStopping() && outsideTxn:
			return errProxyShuttingDown
		case s.srv.isStopping(): // let the open transaction finish
			return nil
		case s.client.HungUp() && s.db == nil:
			return errSessionEnded
		case s.client.HungUp():
			if recheckAt, err = s.checkClientDisconnect(); err != nil {
				return err
			}
		}
		s.atBarrier = true
		cause := s.waiter.Park(recheckAt)
		s.atBarrier = false
		switch {
		case cause&reactor.Closed != 0:
			return errProxyShuttingDown
		case s.terminated:
			return errTerminated
		case s.waiter.Cancelled:
			return errCancelled
		}
	}
	return nil
}

// awaitResumeBeforeAuth makes a client that connects during a pause wait before authentication,
// which may need to query a server. The login timeout restarts after the wait.
func (s *session) awaitResumeBeforeAuth(database string) error {
	if !s.srv.barrier.blocksRequest(database, true) {
		return nil
	}
	err := s.awaitResume(database, true)
	_ = s.client.SetReadDeadline(time.Now().Add(s.srv.options().LoginTimeout))
	return err
}

// waitIfPausedAtLogin makes a client that is logging in wait while its database is paused or
// suspended. It fails if the database is disabled.
func (s *session) waitIfPausedAtLogin(database string) error {
	if s.srv.barrier.isDisabled(database) {
		return &wire.Error{Code: sqlstate.ObjectNotInPrerequisiteState, Message: `database "` + database + `" is not currently accepting connections`}
	}
	return s.waitIfPaused(database, true)
}

// ErrResumed is returned by Pause and Suspend if Resume is called before they complete.
var ErrResumed = errors.New("resumed before all server connections were released")

// pausePollInterval is the interval at which Pause and Suspend check whether they are complete.
const pausePollInterval = 10 * time.Millisecond

// Pause blocks new transactions in a database, or in all databases if the name is "". It returns
// when the database's connections on all nodes have been released and closed. If ctx ends first,
// the pause is lifted.
func (s *Server) Pause(ctx context.Context, database string) error {
	s.BeginPause(database)
	return s.AwaitPause(ctx, database)
}

// BeginPause starts a pause like Pause, but does not wait. Call AwaitPause to wait.
func (s *Server) BeginPause(database string) { s.barrier.updateDatabaseSet(pausedSet, database, true) }

// AwaitPause waits until the pause that BeginPause started is complete. If ctx ends first, the
// pause is lifted.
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

// Suspend blocks the next request of every client, inside transactions too, and returns when all
// running requests have finished. If ctx ends first, the suspension is lifted.
func (s *Server) Suspend(ctx context.Context) error {
	s.BeginSuspend()
	return s.AwaitSuspend(ctx)
}

// BeginSuspend starts a suspension like Suspend, but does not wait. Call AwaitSuspend to wait.
func (s *Server) BeginSuspend() { s.barrier.updateDatabaseSet(suspendedSet, "", true) }

// AwaitSuspend waits until the suspension that BeginSuspend started is complete. If ctx ends first,
// the suspension is lifted.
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

// Suspended reports whether a suspension is in effect.
func (s *Server) Suspended() bool { return s.barrier.blocksRequest("", false) }

// countActiveRequests returns the number of sessions that are serving a request and are not blocked
// by a pause or suspension.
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

// Resume ends the pause of a database, and reports whether there was one. The name must be the one
// that was passed to [Server.Pause] or [Server.Kill]. With the name "" it also ends a suspension.
func (s *Server) Resume(database string) bool {
	s.cutover.mu.Lock()
	defer s.cutover.mu.Unlock()
	if database == "" {
		s.finishCutoverLocked()
	}
	suspended := s.barrier.updateDatabaseSet(suspendedSet, database, false)
	if !s.barrier.updateDatabaseSet(pausedSet, database, false) && !suspended {
		return false
	}
	s.pool.Refill(database)
	if b := s.barrier.state.Load(); b != nil {
		for name := range b.paused { // pool.Refill above may have stopped the draining of databases that are still paused
			s.pool.Drain(name)
		}
	}
	s.wakePausedSessions()
	return true
}

// wakePausedSessions wakes the sessions that are blocked by a pause or suspension, so that they
// check whether it has ended.
func (s *Server) wakePausedSessions() {
	s.postToEachLoop(func(ls *loopState) {
		for x := range ls.sessions {
			if x.atBarrier {
				x.waiter.Wake()
			}
		}
	})
}

// Paused reports whether a database is paused. With the name "" it reports whether all databases
// are.
func (s *Server) Paused(database string) bool { return s.barrier.isPaused(database) }

// Disable makes a database refuse new clients if the argument on is true, and accept them again if
// it is false. It reports whether the state changed.
func (s *Server) Disable(database string, on bool) bool {
	return s.barrier.updateDatabaseSet(disabledSet, database, on)
}

// Disabled reports whether a database refuses new clients.
func (s *Server) Disabled(database string) bool { return s.barrier.isDisabled(database) }

// AllDisabled returns the sorted names of the databases that refuse new clients.
func (s *Server) AllDisabled() []string {
	if b := s.barrier.state.Load(); b != nil {
		return slices.Sorted(maps.Keys(b.disabled))
	}
	return nil
}

// Restrictions returns the databases that are paused, suspended and disabled, each with the time at
// which that began. The name "" means all databases.
func (s *Server) Restrictions() (paused, suspended, disabled map[string]time.Time) {
	if b := s.barrier.state.Load(); b != nil {
		return maps.Clone(b.paused), maps.Clone(b.suspended), maps.Clone(b.disabled)
	}
	return nil, nil, nil
}

// Kill pauses a database and terminates its clients, except those that are already waiting for a
// pause to end. It also cancels the statements of clients that have already disconnected.
func (s *Server) Kill(database string) {
	s.barrier.updateDatabaseSet(pausedSet, database, true)
	s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			// The last condition excludes admin console sessions.
			if x.inDatabase(database) && !x.atBarrier && !(x.dedicatedTask && x.held.Conn == nil) {
				x.terminate()
			}
		}
		return 0
	})
	s.pool.CancelAbandoned(database)
	s.pool.Drain(database)
}

// KillClient terminates the client with the given Client.ID, and reports whether it exists.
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

// Outdated returns the number of connections to a database that sessions still hold although the
// pool has marked them for replacement.
func (s *Server) Outdated(database string) int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.inDatabase(database) && x.held.Group != nil && x.held.Conn != nil && x.held.Group.Outdated(x.held.Conn) {
				n++
			}
		}
		return n
	})
}

// countBusySessions returns the number of sessions in a database that hold a connection or may be
// about to acquire one.
func (s *Server) countBusySessions(database string) int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.inDatabase(database) && !x.dedicatedTask && (x.held.Conn != nil || x.servingRequest && !x.atBarrier) {
				n++
			}
		}
		return n
	})
}

// inDatabase reports whether the session is open and connected to database. The name "" matches
// every database.
func (s *session) inDatabase(database string) bool {
	return !s.ended && (database == "" || s.source.Spec.Login.Database == database)
}

// sumOverLoops runs f on each event loop in turn and returns the sum of the results.
func (s *Server) sumOverLoops(f func(ls *loopState) int) (sum int) {
	for _, ls := range s.loops {
		ls.loop.Call(func() { sum += f(ls) })
	}
	return sum
}
