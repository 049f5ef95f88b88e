package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// At level auto, a proxy that sees no other proxy on the leader does not ask the leader before a read.
// So a proxy must not tell a client of a commit while others may still believe that they are alone:
// for a moment after its start, or after it has lost its monitor connection. One lease after the
// commit, their own samples of the leader cover it in any case.

// deferAckUntilAnnounced notes that the client is about to learn of a commit.
func (s *session) deferAckUntilAnnounced() {
	if now := topology.Now(); !s.srv.board.View().Announced(now) && !s.srv.skipsAnnouncement.Load() {
		s.ackAfter = now + topology.Instant(topology.Lease)
	}
}

// awaitProxyAnnounced waits until the client may learn of the commit that was noted last. A cancel
// request does not end the wait, because the commit has happened.
func (s *session) awaitProxyAnnounced() {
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
