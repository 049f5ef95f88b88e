package session

import "github.com/lsnproxy/lsnproxy/internal/clienterr"

// errInternal ends a session after a panic, when its state is unknown. The client gets this error
// instead of the pending response, and the server connection is discarded.

var errInternal = clienterr.ErrInternal

// Panicked is called by the reactor after a panic in the session's task, or in a read that the
// event loop was serving for the session.
func (s *session) Panicked(any) {
	s.waiter.Task = nil
	s.abortAfterPanic()
}

// postToLoop runs fn on the session's loop, like Loop.Post, and ends the session if fn panics.
func (s *session) postToLoop(fn func()) bool {
	return s.loop.Post(func() {
		returned := false
		defer func() {
			if !returned {
				s.abortAfterPanic()
			}
		}()
		fn()
		returned = true
	})
}

// abortAfterPanic ends the session after a panic. It closes both sockets first, because the rest of the cleanup
// uses the state that may have caused the panic.
func (s *session) abortAfterPanic() {
	s.srv.counters.Panics.Add(1)
	// the client's socket has been detached from the loop for a hand-over to a new process
	if s.waiter.Task == nil && s.client.Loop() == nil {
		_ = s.loop.Attach(s.client)
	}
	if s.atMessageBoundary() {
		_, _ = s.client.TryWrite(errInternal.Append(nil))
	}
	s.client.OnReady(nil)
	_ = s.client.Close()
	if s.held.Conn != nil {
		s.held.Conn.Net.OnReady(nil)
		_ = s.held.Conn.Net.Close()
	}
	if s.waiter.Task != nil { // the waiting task ends the session when it finds the sockets closed
		s.terminated, s.waiter.Cancelled = true, true
		s.waiter.Wake()
		return
	}
	s.close(errInternal)
}

// atMessageBoundary reports whether the client is known to have received only whole messages.
// Otherwise the client would read an ErrorResponse as the rest of the unfinished message, for
// example as the value of a column.
func (s *session) atMessageBoundary() bool {
	switch {
	case s.requestState == nil:
		return true
	case s.dedicatedTask: // replication and console sessions write directly, so midMessage is not maintained
		return s.waiter.Task == nil && s.held.Conn == nil
	case s.onShortcut():
		return !s.front.Out.HasCopy() // it holds any part of the response that did not fit in the socket
	}
	return !s.front.MidMessage
}

// Panicked is called by the reactor after a panic while this query was running. It closes the
// query's connection, whose state is unknown.
func (v *idleBackendQuery) Panicked(any) {
	if v.conn.Lent {
		v.group.Destroy(v.conn)
	}
}
