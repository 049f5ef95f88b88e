package session

import (
	"crypto/subtle"
	"slices"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// handleCancelRequest carries out a cancel request that a client has brought, or passes it on to
// the other proxies if it is for none of the sessions here. As with PostgreSQL, the
// one who asks is told nothing, but for the end of the connection: done is called
// when the request cannot hit anything any more that the client begins from then
// on. Clients wait for that (PQcancel in libpq).
func (s *Server) handleCancelRequest(packet []byte, done func()) {
	if s.cancelLocalSession(packet, done) {
		return
	}
	if s.options().Elsewhere != nil {
		s.options().Elsewhere(slices.Clone(packet))
	}
	done()
}

// serveCancelRequest carries out a cancel request, and returns when it is over.
func (s *session) serveCancelRequest(packet []byte) {
	var done atomic.Bool
	waker := s.waker()
	s.srv.handleCancelRequest(packet, func() {
		done.Store(true)
		waker.Wake()
	})
	for !done.Load() && s.task.Wait(noDeadline)&reactor.Closed == 0 {
	}
}

// Cancel finds the session that a cancel request (the packet, whole) is for and
// cancels what it runs; false: it is for none here. Any goroutine may call it.
func (s *Server) Cancel(packet []byte) bool { return s.cancelLocalSession(packet, func() {}) }

// cancelLocalSession is Cancel, and calls done, on any goroutine, when the request is over.
func (s *Server) cancelLocalSession(packet []byte, done func()) bool {
	pid, key, ok := wire.CancelRequest(packet)
	if !ok {
		return false
	}
	s.mu.Lock()
	x := s.mu.byPID[pid]
	s.mu.Unlock()
	if x == nil || subtle.ConstantTimeCompare([]byte(x.cancelKey), key) != 1 {
		return false
	}
	s.counters.Cancels.Add(1)
	if !x.postToLoop(func() { x.cancelQuery(cancelRetries, done) }) {
		done()
	}
	return true
}

// cancelRetries is how often a session that does nothing is looked at again before a
// cancel request is dropped: its statement may have reached our socket before
// the request did, and its loop hears of it in the next turn and begins it in
// the one after.
const cancelRetries = 2

// cancelQuery cancels what the session runs: the query on the server, or the wait
// for a connection or a position. It runs on the session's loop.
func (s *session) cancelQuery(retries int, done func()) {
	switch {
	case s.ended, !s.isBusy() && retries == 0:
		done()
		return
	case !s.isBusy():
		if !s.postToLoop(func() { s.cancelQuery(retries-1, done) }) {
			done()
		}
		return
	}
	s.cancelled = true
	s.waker().Wake()
	c := s.serverConn
	if c == nil {
		done()
		return
	}
	c.Cancels++
	srv := s.srv
	srv.background.Add(1)
	go func() { // ends by itself within the cancel's time limit; Server.Close waits for it
		defer srv.background.Done()
		err := c.Cancel()
		done()
		if err != nil {
			srv.log.Warn("cancel request not delivered", "error", err)
		}
		s.postToLoop(func() { s.finishCancel(c, err) })
	}()
}

// finishCancel says that a cancel request has reached its server, or that it may
// still do so, whoever uses the connection then. The session may be waiting for
// that before it gives the connection back.
func (s *session) finishCancel(c *backend.Conn, err error) {
	c.Cancels--
	c.Hunted = c.Hunted || err != nil
	s.waker().Wake()
}
