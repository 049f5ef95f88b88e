package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// At level auto, a proxy that sees no other proxy on the leader does not query the leader before a
// read. So a proxy must not acknowledge a commit while another proxy may still believe that it is
// the only one. That is the case briefly after this proxy starts or loses its monitor connection.
// One topology.Lease after the commit, the other proxy's own samples of the leader cover it in any
// case.

// deferAckUntilPeersKnowProxy is called before the client learns of a commit. Another proxy that has not
// noticed this one yet could miss the commit. In that case, deferAckUntilPeersKnowProxy sets the time
// until which awaitPeersKnowProxy delays the acknowledgement.
func (s *session) deferAckUntilPeersKnowProxy() {
	if now := topology.Now(); !s.srv.board.View().Announced(now) && !s.srv.skipsAnnouncement.Load() {
		s.ackAfter = now + topology.Instant(topology.Lease)
	}
}

// awaitPeersKnowProxy waits until other proxies must have noticed either this proxy or the
// session's last commit. A cancel request does not end the wait, because the commit has happened.
func (s *session) awaitPeersKnowProxy() {
	announced := func(v *topology.View) bool { return v.Announced(topology.Now()) }
	for now := topology.Now(); now < s.ackAfter && !announced(s.srv.board.View()); now = topology.Now() {
		wait := s.srv.watcher.AwaitTask(lagwatch.Need{Leader: true, Node: noNode}, announced, s.waker())
		cause := s.task.Wait(time.Now().Add(s.ackAfter.Since(now)))
		if wait.Cancel(); cause&reactor.Closed != 0 {
			break
		}
	}
	s.ackAfter = 0
}
