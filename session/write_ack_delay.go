package session

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// At consistency level service, every acknowledged commit makes all readers wait until a follower
// has replayed it. It is cheaper for the writer to wait instead. So while other sessions read at
// that level, a commit is acknowledged only when a follower has replayed it. If that takes too
// long, the commit is acknowledged anyway and the readers wait.

// defaultCommitAckDelay is the default limit on how long a commit's acknowledgement waits for a
// follower to replay the commit. The configuration can override it (Options.Escort).
const defaultCommitAckDelay = 10 * time.Millisecond

// commitDelayState decides whether commit acknowledgements are delayed. It is safe for concurrent
// use. Readers update it at most once per readStampInterval, to limit contention.
type commitDelayState struct {
	lastReadAt    atomic.Int64 // time of the last read at consistency level service
	lastTimeoutAt atomic.Int64 // instant at which a wait for a follower last timed out
	// backoff is how long the proxy stops delaying commit acknowledgements after a wait for a
	// follower has timed out. A successful wait resets it to 0.
	backoff atomic.Int64
}

const (
	readerActiveWindow    = topology.Instant(100 * time.Millisecond) // readers count as active for this long after a read
	minCommitDelayBackoff = topology.Instant(5 * time.Millisecond)
	maxCommitDelayBackoff = topology.Instant(time.Second)
	readStampInterval     = topology.Instant(time.Millisecond)
)

func (r *commitDelayState) recordRead() {
	if now := topology.Now(); now-topology.Instant(r.lastReadAt.Load()) > readStampInterval {
		r.lastReadAt.Store(int64(now))
	}
}

// shouldDelayCommitAck reports whether to delay a commit's acknowledgement: readers are active and no
// backoff is in effect.
func (r *commitDelayState) shouldDelayCommitAck(now topology.Instant) bool {
	return now-topology.Instant(r.lastReadAt.Load()) < readerActiveWindow && int64(now)-r.lastTimeoutAt.Load() >= r.backoff.Load()
}

// recordResult records whether a follower replayed a commit in time. Each timeout lengthens the
// backoff, so that hardly any commit is delayed if followers are always slow.
func (r *commitDelayState) recordResult(inTime bool, start, now topology.Instant) {
	switch {
	case inTime:
		r.backoff.Store(0)
	case r.lastTimeoutAt.Load() <= int64(start): // concurrent timeouts count only once
		r.lastTimeoutAt.Store(int64(now))
		r.backoff.Store(int64(min(max(4*topology.Instant(r.backoff.Load()), minCommitDelayBackoff), maxCommitDelayBackoff)))
	}
}

// delayCommitAck waits briefly for a follower to replay a commit that is about to be acknowledged.
// It waits only if sessions have recently read at consistency level service.
func (s *session) delayCommitAck(written lsn.Position) {
	start := topology.Now()
	if !s.srv.commitDelay.shouldDelayCommitAck(start) {
		return
	}
	limit := cmp.Or(s.srv.options().Escort, defaultCommitAckDelay)
	replayed := func(v *topology.View) bool {
		return v.Leader == topology.NoLeader || !placement.Pick(v, placement.Ask{Stay: noNode, Need: written}).Wait
	}
	inTime := s.awaitClusterState(lagwatch.Need{Followers: true, Node: noNode, Position: written}, replayed, time.Now().Add(limit))
	s.srv.commitDelay.recordResult(inTime, start, topology.Now())
}
