package session

import "time"

// A connection that the session gives up keeps its slot in the pool until its backend has exited
// (pool.Group.Abandon). The proxy cancels the backend's statement, unless that may commit. Such a
// statement continues as it would without a proxy, until the query timeout expires or an
// administrator ends it.

// interruptConn ends the held connection from outside the session's task, which then finds the
// connection lost with the given cause. It runs on the session's event loop.
func (s *session) interruptConn(cause error) {
	c := s.held.Conn
	s.relay.CloseCause = cause
	c.Hunted = c.Hunted || !s.batchMayCommit()
	c.Interrupt()
	s.waiter.Wake() // the task may be waiting for something other than the connection
}

// abandonedCancelDelay returns how long the backend of the held connection may keep running after
// the session has given it up. 0 means no limit.
func (s *session) abandonedCancelDelay() time.Duration {
	const soon = time.Millisecond
	if s.held.Conn.Hunted || !s.held.OnLeader {
		return soon
	}
	limit := s.srv.options().timeoutsFor(s.source.Spec.ClientName()).Query
	if limit == 0 || s.requestState == nil {
		return limit
	}
	return max(soon, limit-(s.loop.Clock()-max(s.relay.HeldSince, s.relay.LastInputAt)))
}
