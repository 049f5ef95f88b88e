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
// A connection over which TCP has got something since is not given up (giveUp), and
// reads.silence says how long is silent.

// errSilent is the cause of a connection's loss when it was cut because its server is silent.
var errSilent = errors.New("the server neither answers nor refuses")

// attendanceEvery is how often the attendant looks at least while a node needs it.
const attendanceEvery = 250 * time.Millisecond

// attendant gives up connections to followers that have fallen silent, and to servers that
// are shutting down. It is a goroutine of the server, which ends with its context; Close
// waits for it.
func (s *Server) attendant() {
	defer s.loads.Done()
	for s.awaitAttendance() {
		every := s.options().attendance()
		s.repeated.tell(s.log, time.Now())
		v := s.board.View()
		for i := range v.Nodes {
			switch n := &v.Nodes[i]; {
			case n.State == topology.Rejecting:
				s.pool.Leave(i, 4*every)
				s.auth.LeaveRejectingNode()
				s.onEachLoop(func(h *loopSessions) { h.leaveNode(i) })
			case n.State == topology.Removed:
				s.pool.Leave(i, 4*every)
				s.onEachLoop((*loopSessions).dismiss)
			case s.options().Silence > 0 && n.Silent != 0 && topology.Now().Since(n.Silent) >= s.options().Silence:
				s.onEachLoop(func(h *loopSessions) { h.giveUp(i) })
			}
		}
	}
}

// quietAttendance is how often the attendant looks while no node needs it.
const quietAttendance = 5 * time.Second

// awaitAttendance sleeps until the attendant's next round, and reports false if the server closes first.
func (s *Server) awaitAttendance() bool {
	pause, needed := s.options().attendance(), make(chan struct{})
	if !needsAttendance(s.board.View()) {
		pause = topology.UntilTick(quietAttendance)
		defer s.watch.Await(lagwatch.Need{Node: noNode}, needsAttendance, func() { close(needed) }).Cancel()
	}
	select {
	case <-time.After(pause):
	case <-needed:
	case <-s.ctx.Done():
		return false
	}
	return true
}

// needsAttendance reports whether connections to some node may have to be closed.
func needsAttendance(v *topology.View) bool {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Rejecting || n.State == topology.Removed || n.Silent != 0 {
			return true
		}
	}
	return false
}

// attendance is how often the attendant has to look.
func (o *Options) attendance() time.Duration {
	if o.Silence == 0 {
		return attendanceEvery
	}
	return min(attendanceEvery, max(o.Silence/10, 10*time.Millisecond))
}

// onEachLoop runs f on every loop, for its sessions.
func (s *Server) onEachLoop(f func(h *loopSessions)) {
	for _, h := range s.loops {
		h.loop.Post(func() { f(h) })
	}
}

// giveUp closes the connections of one loop's sessions to a follower, unless something has come
// over them lately.
func (h *loopSessions) giveUp(node int) {
	for x := range h.sessions {
		if x.conn == nil || x.conn.Node != node || x.onLeader || x.cut != nil || x.conn.Net.Quiet() < x.srv.options().Silence {
			continue
		}
		x.srv.counters.SilentConnections.Add(1)
		x.cut = errSilent
		_ = x.conn.Net.Close() // which wakes the session
	}
}
