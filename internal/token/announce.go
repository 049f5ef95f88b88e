package token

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

// scheduleAckDelay schedules a delay of a commit's acknowledgement if other proxies may
// not have noticed this proxy yet, because their reads could then miss the commit. It must be
// called before the client learns of the commit. It does not wait; DelayAck does.
func (t *Tracker) scheduleAckDelay() {
	if now := topology.Now(); !t.shared.Board.View().Announced(now) {
		t.ackAfter = now + topology.Instant(topology.Lease)
	}
}

// DelayAck waits until other proxies must have noticed either this proxy or the
// session's last commit. A cancel request does not end the wait, because the commit has happened.
func (t *Tracker) DelayAck() {
	if t.ackAfter == 0 {
		return
	}
	announced := func(v *topology.View) bool { return v.Announced(topology.Now()) }
	for !wait.HasPassed(t.ackAfter) && !announced(t.shared.Board.View()) {
		registered := t.shared.Watcher.AwaitTask(wait.LeaderSample, announced, t.session.Waiter().Waker())
		cause := t.session.Waiter().Park(t.ackAfter)
		if registered.Cancel(); cause&reactor.Closed != 0 {
			break
		}
	}
	t.ackAfter = 0
}
