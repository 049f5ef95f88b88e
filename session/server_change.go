package session

import (
	"errors"
	"sync"
)

// The pool lends only connections to the server that the watcher samples at a node's address (lagwatch.Verifier).
// When that becomes another server, the connections that sessions hold to the old one are closed, as if it had
// stopped. A session remembers where it read or wrote by node, so it must not use them any longer.

// errServerChanged is the cause of a connection's loss when its node stands for another server now.
var errServerChanged = errors.New("the address of the server leads to another server now")

// followServerChanges ties the pool and the sessions to the servers that the watcher samples.
func (s *Server) followServerChanges() {
	s.pool.SetMonitor(s.watch)
	s.watch.OnServerChange(s.closeHeldConnections)
}

// closeHeldConnections closes the connections that sessions hold to a node, and waits for all loops to do so.
func (s *Server) closeHeldConnections(node int) {
	var posted sync.WaitGroup
	for _, h := range s.loops {
		posted.Add(1)
		if !h.loop.Post(func() { defer posted.Done(); h.closeHeldConnections(node) }) {
			posted.Done()
		}
	}
	posted.Wait()
}

func (h *loopSessions) closeHeldConnections(node int) {
	h.dismiss()
	for x := range h.sessions {
		if x.conn != nil && x.conn.Node == node && x.cut == nil {
			x.cut = errServerChanged
			_ = x.conn.Net.Close() // which wakes the session
		}
	}
}
