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

// subscribeToServerChanges ties the pool and the sessions to the servers that the watcher samples.
func (s *Server) subscribeToServerChanges() {
	s.pool.SetMonitor(s.watcher)
	s.watcher.OnServerChange(s.closeHeldConnections)
}

// closeHeldConnections closes the connections that sessions hold to a node, and waits for all loops to do so.
func (s *Server) closeHeldConnections(node int) {
	var posted sync.WaitGroup
	for _, ls := range s.loops {
		posted.Add(1)
		if !ls.loop.Post(func() { defer posted.Done(); ls.closeHeldConnections(node) }) {
			posted.Done()
		}
	}
	posted.Wait()
}

func (ls *loopState) closeHeldConnections(node int) {
	ls.wakeFormerLeaderWaiters()
	for x := range ls.sessions {
		if x.serverConn != nil && x.serverConn.Node == node && x.closeCause == nil {
			x.closeCause = errServerChanged
			_ = x.serverConn.Net.Close() // which wakes the session
		}
	}
}
