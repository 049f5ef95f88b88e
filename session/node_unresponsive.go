package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A host that vanishes ends no connection: whoever waits for an answer from there waits until
// TCP gives up, which is a quarter of an hour for what was not acknowledged. The watcher asks
// every server all the time, so it knows sooner. Reads that wait for a follower which has
// fallen silent run elsewhere then. The leader's connections are left to whoever says that
// another leads (warden), and to TCP: there it counts what has been carried out.
//
// A connection over which TCP has got something since is not given up (closeUnresponsiveConns), and
// reads.silence says how long is silent.

// errServerUnresponsive is the cause of a connection's loss when it was cut because its server is silent.
var errServerUnresponsive = errors.New("the server neither answers nor refuses")

// nodeCheckInterval is how often the attendant looks at least while a node needs it.
const nodeCheckInterval = 250 * time.Millisecond

// nodeCheckLoop gives up connections to followers that have fallen silent, and to servers that
// are shutting down. It is a goroutine of the server, which ends with its context; Close
// waits for it.
func (s *Server) nodeCheckLoop() {
	defer s.background.Done()
	for s.awaitNextNodeCheck() {
		interval := s.options().nodeCheckPeriod()
		s.logLimiter.logSummaries(s.log, time.Now())
		v := s.board.View()
		for i := range v.Nodes {
			switch n := &v.Nodes[i]; {
			case n.State == topology.Rejecting:
				s.pool.Leave(i, 4*interval)
				s.auth.LeaveRejectingNode()
				s.postToEachLoop(func(ls *loopState) { ls.closeIdleConnsToNode(i) })
			case n.State == topology.Removed:
				s.pool.Leave(i, 4*interval)
				s.postToEachLoop((*loopState).wakeFormerLeaderWaiters)
			case s.options().Silence > 0 && n.Silent != 0 && topology.Now().Since(n.Silent) >= s.options().Silence:
				s.postToEachLoop(func(ls *loopState) { ls.closeUnresponsiveConns(i) })
			}
		}
	}
}

// idleNodeCheckInterval is how often the attendant looks while no node needs it.
const idleNodeCheckInterval = 5 * time.Second

// awaitNextNodeCheck sleeps until the attendant's next round, and reports false if the server closes first.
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

// needsNodeCheck reports whether connections to some node may have to be closed.
func needsNodeCheck(v *topology.View) bool {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Rejecting || n.State == topology.Removed || n.Silent != 0 {
			return true
		}
	}
	return false
}

// nodeCheckPeriod is how often the attendant has to look.
func (o *Options) nodeCheckPeriod() time.Duration {
	if o.Silence == 0 {
		return nodeCheckInterval
	}
	return min(nodeCheckInterval, max(o.Silence/10, 10*time.Millisecond))
}

// postToEachLoop runs f on every loop, for its sessions.
func (s *Server) postToEachLoop(f func(ls *loopState)) {
	for _, ls := range s.loops {
		ls.loop.Post(func() { f(ls) })
	}
}

// closeUnresponsiveConns closes the connections of one loop's sessions to a follower, unless something has come
// over them lately.
func (ls *loopState) closeUnresponsiveConns(node int) {
	for x := range ls.sessions {
		if x.serverConn == nil || x.serverConn.Node != node || x.onLeader || x.closeCause != nil || x.serverConn.Net.Quiet() < x.srv.options().Silence {
			continue
		}
		x.srv.counters.SilentConnections.Add(1)
		x.closeCause = errServerUnresponsive
		_ = x.serverConn.Net.Close() // which wakes the session
	}
}
