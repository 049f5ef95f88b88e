package lagwatch

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// flushMark says that at instant at the leader had not flushed past lsn.
type flushMark struct {
	at  topology.Instant
	lsn lsn.LSN
}

// maxMarks is how many positions of the leader a trail remembers.
const maxMarks = 256

// flushHistory remembers what the leader had flushed when. A follower at a position has
// all that the leader had flushed by the latest mark not beyond it: so lag in
// time needs no heartbeat table, and a leader that writes nothing leaves no
// follower behind. Flushed and not inserted, because followers get no more: the
// log of an open transaction may stay unflushed for many seconds.
type flushHistory struct {
	markInterval time.Duration // least time between two marks
	latest       flushMark
	marks        []flushMark // oldest first, both fields increasing
	recent       []flushMark // the latest samples, whatever the gap
}

// maxRecentSamples is how many of them a trail remembers: while the leader is sampled for
// somebody who waits, a gap would be much longer than what they wait.
const maxRecentSamples = 64

// add notes a sample of the leader: at is the instant before it was asked for.
func (t *flushHistory) add(at topology.Instant, l lsn.LSN) {
	// After a failover the new leader may be behind where the old one was.
	for len(t.marks) > 0 && t.marks[len(t.marks)-1].lsn > l {
		t.marks = t.marks[:len(t.marks)-1]
	}
	switch last := len(t.recent) - 1; {
	case last >= 0 && t.recent[last].lsn > l:
		t.recent = t.recent[:0]
	case last+1 == maxRecentSamples:
		t.recent = t.recent[:copy(t.recent, t.recent[1:])]
	}
	t.latest = flushMark{at, l}
	t.recent = append(t.recent, t.latest)
	n := len(t.marks)
	switch {
	case n > 0 && t.marks[n-1].lsn == l:
		t.marks[n-1].at = at
	case n > 0 && at.Since(t.marks[n-1].at) < t.markInterval:
		// A follower between the two counts as at the older: a little too late.
	default:
		if n == maxMarks {
			copy(t.marks, t.marks[1:])
			t.marks = t.marks[:n-1]
		}
		t.marks = append(t.marks, t.latest)
	}
}

// lag is how far a follower is behind the leader's latest known position. What
// cannot be told has the largest value there is, so that it counts as too much.
type lag struct {
	bytes     uint64
	time      time.Duration
	freshAsOf topology.Instant // all that the leader had flushed by then is replayed

	disconnectedFor time.Duration // for how long its receiver has had no connection
	paused          bool          // it replays nothing, whatever it has received
}

// A leader flushes whole pages in the background, so that the end of what it has
// flushed may be the first part of a record, which no follower can replay. Only
// then is it at a page start. unfinished is how long such a part may be to be
// taken for one; a few records are longer.
const (
	walPageSize      = 8192
	maxPartialRecord = 8 * walPageSize
)

// measureLag measures a follower that has replayed up to l and received up to
// received. The time is at most one gap and one pause between samples of the
// leader too long, and too short only by such a part.
func (t *flushHistory) measureLag(l, received lsn.LSN) lag {
	if len(t.marks) == 0 {
		return lag{bytes: topology.LagBytesUnknown, time: topology.LagUnknown}
	}
	end := t.latest.lsn
	if l >= end {
		return lag{freshAsOf: t.latest.at}
	}
	g := lag{bytes: uint64(end - l), time: topology.LagUnknown}
	for _, marks := range [...][]flushMark{t.recent, t.marks} {
		for i := len(marks) - 1; i >= 0 && g.freshAsOf == 0; i-- {
			if marks[i].lsn <= l {
				g.freshAsOf = marks[i].at
				g.time = t.latest.at.Since(g.freshAsOf)
			}
		}
	}
	if end%walPageSize == 0 && received >= end && end-l < maxPartialRecord {
		g.bytes, g.time = 0, 0 // fresh stays: there may be whole records in between
	}
	return g
}

// lagLimits say when a follower is dropped and when it is taken back.
type lagLimits struct {
	bytes        uint64        // 0: no limit
	time         time.Duration // 0: no limit
	stablePeriod time.Duration // how long it must be under half of both to be taken back
}

// check says why g is beyond the limits divided by part, or nothing if it is
// not. measured is false if that is only because it cannot be told.
func (l lagLimits) check(g lag, divisor uint64) (why string, measured bool) {
	bytes, time := l.bytes/divisor, l.time/time.Duration(divisor)
	switch {
	case g.paused:
		return "replay is paused", true
	case l.time > 0 && g.disconnectedFor > time:
		return fmt.Sprintf("its receiver has had no connection for %v, limit %v", g.disconnectedFor, time), true
	case l.bytes > 0 && g.bytes > bytes && g.bytes != topology.LagBytesUnknown:
		return fmt.Sprintf("%d bytes behind, limit %d", g.bytes, bytes), true
	case l.time > 0 && g.time > time && g.time != topology.LagUnknown:
		return fmt.Sprintf("%v behind, limit %v", g.time, time), true
	case l.bytes > 0 && g.bytes == topology.LagBytesUnknown:
		return "lag in bytes not known yet", false
	case l.time > 0 && g.time == topology.LagUnknown:
		return "lag in time not known yet", false
	}
	return "", true
}

// lagStatus is what a follower's lag has made of it.
type lagStatus struct {
	state topology.State // Unknown (not judged yet), Lagging or Usable
	// caughtUpSince is when a lagging follower was first seen under half of the limits,
	// without being seen above since; 0 if it is not.
	caughtUpSince topology.Instant
}

// nextStatus decides on a follower from where it stood, how far it is behind now and
// the limits, and says why. Dropping takes one sample beyond the limit; being
// taken back takes calm at half of it, so that a follower at the limit does
// not come and go. One never judged before is not made to wait.
func (l lagLimits) nextStatus(was lagStatus, g lag, now topology.Instant) (lagStatus, string) {
	if why, measured := l.check(g, 1); why != "" {
		if was.state == topology.Unknown && !measured {
			return lagStatus{}, why
		}
		return lagStatus{state: topology.Lagging}, why
	}
	if was.state != topology.Lagging {
		return lagStatus{state: topology.Usable}, ""
	}
	if why, _ := l.check(g, 2); why != "" {
		return lagStatus{state: topology.Lagging}, "not yet under half of the limit: " + why
	}
	if was.caughtUpSince == 0 {
		was.caughtUpSince = now
	}
	if now.Since(was.caughtUpSince) < l.stablePeriod {
		return lagStatus{state: topology.Lagging, caughtUpSince: was.caughtUpSince}, "caught up, not for long enough yet"
	}
	return lagStatus{state: topology.Usable}, ""
}
