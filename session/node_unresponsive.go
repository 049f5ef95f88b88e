package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A host that vanishes does not close its connections. A session that awaits a response from it
// waits for the TCP timeout, which is about 15 minutes for unacknowledged data. The proxy's
// continuous health checks notice sooner. Options.Silence (reads.silence) sets how long a follower
// may stay silent before its connections are closed. node_unreachable.go has the rules for reads
// that can be retried sooner, and for the leader.

// errServerUnresponsive is the cause of a connection loss when the proxy closed the connection
// because its server stopped responding.
var errServerUnresponsive = errors.New("server is not responding")

// nodeCheckInterval is the longest interval between checks for connections to close while some node
// is unresponsive, shutting down or removed.
const nodeCheckInterval = 250 * time.Millisecond

// nodeCheckLoop closes connections to unresponsive servers, and to servers that are shutting down
// or were removed. It runs in its own goroutine until the Server's context ends; Close waits for
// it.
func (s *Server) nodeCheckLoop() {
	defer s.background.Done()
	for s.awaitNextNodeCheck() {
		interval := s.options().nodeCheckPeriod()
		s.logLimiter.LogSummaries(s.log, time.Now())
		v := s.board.View()
		for i := range v.Nodes {
			switch n := &v.Nodes[i]; {
			case n.State == topology.Rejecting:
				s.pool.Leave(i, 4*interval)
				s.auth.CloseLookupConnIfServerStopping()
				s.postToEachLoop(func(ls *loopState) { ls.closeIdleConnsToNode(i) })
			case n.State == topology.Removed:
				s.pool.Leave(i, 4*interval)
				s.postToEachLoop((*loopState).wakeSessionsWaitingForFormerLeader)
			case n.Unreachable != 0, n.Silent != 0 && topology.Now().Since(n.Silent) >= s.options().Silence:
				s.postToEachLoop(func(ls *loopState) { ls.closeUnresponsiveConns(i) })
			}
		}
	}
}

// idleNodeCheckInterval is the interval between checks for connections to close while no node is
// unresponsive, shutting down or removed.
const idleNodeCheckInterval = 5 * time.Second

// awaitNextNodeCheck sleeps until the next node check is due. It returns false if the Server closes
// first.
func (s *Server) awaitNextNodeCheck() bool {
	delay, needed := s.options().nodeCheckPeriod(), make(chan struct{})
	if !needsNodeCheck(s.board.View()) {
		delay = topology.UntilTick(idleNodeCheckInterval)
		defer s.watcher.Await(lagwatch.Need{Node: noNode}, needsNodeCheck, func() { close(needed) }).Cancel()
	}
	select {
	case <-time.After(delay):
	case <-needed:
	case <-s.ctx.Done():
		return false
	}
	return true
}

// needsNodeCheck reports whether any node is unresponsive, shutting down or removed, so that
// connections to it may have to be closed.
func needsNodeCheck(v *topology.View) bool {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Rejecting || n.State == topology.Removed || n.Silent != 0 || n.Unreachable != 0 {
			return true
		}
	}
	return false
}

// nodeCheckPeriod returns the interval between checks for connections to close while some node is
// unresponsive, shutting down or removed.
func (o *Options) nodeCheckPeriod() time.Duration {
	if o.Silence == 0 {
		return nodeCheckInterval
	}
	return min(nodeCheckInterval, max(o.Silence/10, 10*time.Millisecond))
}

// postToEachLoop runs f on every event loop, and does not wait for it.
func (s *Server) postToEachLoop(f func(ls *loopState)) {
	for _, ls := range s.loops {
		ls.loop.Post(func() { f(ls) })
	}
}

// closeUnresponsiveConns closes the connections that the loop's sessions hold to a node that has
// stopped responding, as far as shouldAbandonServerConn allows. It wakes the sessions that wait for
// a connection to that node as the leader, if it is unreachable.
func (ls *loopState) closeUnresponsiveConns(node int) {
	now := topology.Now()
	for x := range ls.sessions {
		v := x.srv.board.View()
		if x.held.Conn == nil && x.source.WaitsFor(node) && v.Nodes[node].Unreachable != 0 {
			x.waiter.Wake()
		}
		if x.held.Conn == nil || x.held.Conn.Node != node || x.relay.CloseCause != nil || !x.shouldAbandonServerConn(v, now) {
			continue
		}
		x.srv.counters.SilentConnections.Add(1)
		x.interruptConn(errServerUnresponsive)
	}
}
