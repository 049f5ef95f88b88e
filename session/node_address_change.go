package session

import (
	"errors"
	"sync"
)

// The pool hands out a connection only if it leads to the same server that the health checks reach
// at the node's address (lagwatch.Verifier). When the address starts to reach another server, the
// connections that sessions hold to the old server are closed, as if it had stopped. Sessions
// record their reads and writes by node, so they must stop using those connections.

// errServerChanged is the cause of a connection loss when the node's address now reaches another
// server.
var errServerChanged = errors.New("node address now points to a different server")

// watchForReplacedServers makes the pool verify that its connections reach the same servers as the
// health checks. It also arranges to close the sessions' connections to a node when the node's
// address starts to reach another server.
func (s *Server) watchForReplacedServers() {
	s.pool.SetMonitor(s.watcher)
	s.watcher.IgnoreBackends(s.pool.OwnsBackend)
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
	ls.wakeSessionsWaitingForFormerLeader()
	for x := range ls.sessions {
		if x.held.Conn != nil && x.held.Conn.Node == node && x.relay.CloseCause == nil {
			x.interruptConn(errServerChanged)
		}
	}
}
