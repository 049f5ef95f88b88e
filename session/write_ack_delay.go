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

// At level service each commit is news to all readers: they would all wait until a follower has
// it. So the writer waits for them. While others read at that level, a commit is acknowledged when
// a follower has it, which takes a moment; if it takes longer, the readers wait after all.

// defaultCommitAckDelay is how long a commit is held back at most, unless Options.Escort says otherwise.
const defaultCommitAckDelay = 10 * time.Millisecond

// commitDelayState is what commits go by. Its instants are rounded, so that readers write seldom to what
// all of them share.
type commitDelayState struct {
	lastReadAt    atomic.Int64 // instant of the last read at level service
	lastTimeoutAt atomic.Int64 // instant at which no follower had a commit in time
	backoff       atomic.Int64 // for so long after that none is held back; 0: the last one was in time
}

const (
	readerActiveWindow    = topology.Instant(100 * time.Millisecond) // so long after a read there are readers
	minCommitDelayBackoff = topology.Instant(5 * time.Millisecond)
	maxCommitDelayBackoff = topology.Instant(time.Second)
	readStampInterval     = topology.Instant(time.Millisecond)
)

func (r *commitDelayState) recordRead() {
	if now := topology.Now(); now-topology.Instant(r.lastReadAt.Load()) > readStampInterval {
		r.lastReadAt.Store(int64(now))
	}
}

// shouldDelay reports whether a commit is worth holding back.
func (r *commitDelayState) shouldDelay(now topology.Instant) bool {
	return now-topology.Instant(r.lastReadAt.Load()) < readerActiveWindow && int64(now)-r.lastTimeoutAt.Load() >= r.backoff.Load()
}

// recordResult notes whether a follower had a commit in time. Each time that none has, the rest is
// longer: where followers are always slow, hardly any commit is held back.
func (r *commitDelayState) recordResult(inTime bool, start, now topology.Instant) {
	switch {
	case inTime:
		r.backoff.Store(0)
	case r.lastTimeoutAt.Load() <= int64(start): // else it was held up with another one, which has told
		r.lastTimeoutAt.Store(int64(now))
		r.backoff.Store(int64(min(max(4*topology.Instant(r.backoff.Load()), minCommitDelayBackoff), maxCommitDelayBackoff)))
	}
}

// delayCommitAck waits for a follower to have a commit that is about to be acknowledged.
func (s *session) delayCommitAck(written lsn.Position) {
	start := topology.Now()
	if !s.srv.commitDelay.shouldDelay(start) {
		return
	}
	limit := cmp.Or(s.srv.options().Escort, defaultCommitAckDelay)
	replayed := func(v *topology.View) bool {
		return v.Leader == topology.NoLeader || !placement.Pick(v, placement.Ask{Stay: noNode, Need: written}).Wait
	}
	inTime := s.awaitView(lagwatch.Need{Followers: true, Node: noNode, Position: written}, replayed, time.Now().Add(limit))
	s.srv.commitDelay.recordResult(inTime, start, topology.Now())
}
