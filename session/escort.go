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

// escortLimit is how long a commit is held back at most, unless Options.Escort says otherwise.
const escortLimit = 10 * time.Millisecond

// readership is what commits go by. Its instants are rounded, so that readers write seldom to what
// all of them share.
type readership struct {
	last atomic.Int64 // instant of the last read at level service
	late atomic.Int64 // instant at which no follower had a commit in time
	rest atomic.Int64 // for so long after that none is held back; 0: the last one was in time
}

const (
	readersStay   = topology.Instant(100 * time.Millisecond) // so long after a read there are readers
	shortestRest  = topology.Instant(5 * time.Millisecond)
	longestRest   = topology.Instant(time.Second)
	readersTellAt = topology.Instant(time.Millisecond)
)

func (r *readership) note() {
	if now := topology.Now(); now-topology.Instant(r.last.Load()) > readersTellAt {
		r.last.Store(int64(now))
	}
}

// wants reports whether a commit is worth holding back.
func (r *readership) wants(now topology.Instant) bool {
	return now-topology.Instant(r.last.Load()) < readersStay && int64(now)-r.late.Load() >= r.rest.Load()
}

// escorted notes whether a follower had a commit in time. Each time that none has, the rest is
// longer: where followers are always slow, hardly any commit is held back.
func (r *readership) escorted(inTime bool, begun, now topology.Instant) {
	switch {
	case inTime:
		r.rest.Store(0)
	case r.late.Load() <= int64(begun): // else it was held up with another one, which has told
		r.late.Store(int64(now))
		r.rest.Store(int64(min(max(4*topology.Instant(r.rest.Load()), shortestRest), longestRest)))
	}
}

// escort waits for a follower to have a commit that is about to be acknowledged.
func (s *session) escort(written lsn.Position) {
	begun := topology.Now()
	if !s.srv.readership.wants(begun) {
		return
	}
	limit := cmp.Or(s.srv.options().Escort, escortLimit)
	arrived := func(v *topology.View) bool {
		return v.Leader == topology.NoLeader || !placement.Pick(v, placement.Ask{Stay: noNode, Need: written}).Wait
	}
	inTime := s.awaitView(lagwatch.Need{Followers: true, Node: noNode, Position: written}, arrived, time.Now().Add(limit))
	s.srv.readership.escorted(inTime, begun, topology.Now())
}
