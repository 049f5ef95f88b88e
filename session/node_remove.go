package session

import "github.com/lsnproxy/lsnproxy/internal/stats"

// Nodes can be added and removed while sessions are open. A removed node gets no new work, like a
// node that is down. Work in progress continues: a transaction runs to its end, and a pinned
// session keeps its connection until it is unpinned. The pool closes the connections as they are
// released.

// Forget drops all state about a removed node, so that its number can be reused. It returns false
// if connections to the node remain. It waits for every event loop, so it must not be called from
// an event loop.
func (s *Server) Forget(node int) bool {
	for _, ls := range s.loops {
		forgotten := false
		if ls.loop.Call(func() { forgotten = ls.forgetNode(node) }) && !forgotten {
			return false
		}
	}
	s.rejectedSettings.Forget(node)
	return s.pool.Forget(node)
}

// forgetNode drops one event loop's state about a removed node. It returns false if a session still
// holds a connection to the node.
//
// A session may keep the record of its last read on the removed node. This is safe even if a new
// node reuses the number: that node's first health check is later than the read, so the session
// takes the read's WAL position from the leader, as it does after a follower restarts (see package
// memory).
func (ls *loopState) forgetNode(node int) bool {
	for x := range ls.sessions {
		if x.held.Conn != nil && x.held.Conn.Node == node {
			return false
		}
	}
	for x := range ls.sessions {
		if x.lastRoute.node == node {
			x.lastRoute = routeDecision{}
		}
	}
	ls.counts.Nodes[node] = stats.Node{}
	return true
}

// wakeSessionsWaitingForFormerLeader wakes the loop's sessions that are waiting for a connection to a former
// leader.
func (ls *loopState) wakeSessionsWaitingForFormerLeader() {
	for x := range ls.sessions {
		if x.held.Conn == nil && x.source.WaitsForFormerLeader() {
			x.waiter.Wake()
		}
	}
}
