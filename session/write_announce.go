package session

import (
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// At consistency level auto, a proxy that sees no other proxy on the leader does not query the
// leader before a read. So a proxy must not acknowledge a commit while another proxy may still
// believe that it is the only one. That is the case briefly after this proxy starts or loses its
// monitor connection. The delay lasts at most topology.Lease, because by then the other proxy's own
// health checks of the leader have seen the commit.

// scheduleCommitAckDelayForPeers schedules a delay of a commit's acknowledgement if other proxies may
// not have noticed this proxy yet, because their reads could then miss the commit. It must be
// called before the client learns of the commit. It does not wait; waitUntilPeersDetectThisProxy does.
func (s *session) scheduleCommitAckDelayForPeers() {
	if now := topology.Now(); !s.srv.board.View().Announced(now) {
		s.ackAfter = now + topology.Instant(topology.Lease)
	}
}

// waitUntilPeersDetectThisProxy waits until other proxies must have noticed either this proxy or the
// session's last commit. A cancel request does not end the wait, because the commit has happened.
func (s *session) waitUntilPeersDetectThisProxy() {
	announced := func(v *topology.View) bool { return v.Announced(topology.Now()) }
	for !wait.HasPassed(s.ackAfter) && !announced(s.srv.board.View()) {
		registered := s.srv.watcher.AwaitTask(wait.LeaderSample, announced, s.waiter.Waker())
		cause := s.waiter.Park(s.ackAfter)
		if registered.Cancel(); cause&reactor.Closed != 0 {
			break
		}
	}
	s.ackAfter = 0
}
