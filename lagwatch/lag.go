package lagwatch

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// flushMark records an upper bound on the leader's flush LSN at a point in time.
type flushMark struct {
	at  topology.Instant
	lsn lsn.LSN
}

// maxMarks is the maximum number of (time, LSN) pairs in each history of the leader's LSNs.
const maxMarks = 256

// flushHistory records the leader's flush LSN over time, as (time, LSN) pairs. A follower's lag in
// time is the age of the latest pair whose LSN it has replayed, relative to the leader's latest
// health check. So no heartbeat table is needed, and an idle leader causes no lag. The flush LSN is
// used, not the insert LSN, because followers receive only flushed WAL, and the WAL of an open
// transaction may stay unflushed for many seconds.
type flushHistory struct {
	markInterval time.Duration // minimum time between two recorded (time, LSN) pairs
	latest       flushMark
	marks        []flushMark // oldest first; time and LSN both increase
	recent       []flushMark // the flush LSNs of the latest health checks, however close in time
}

// maxRecentSamples is how many of the leader's latest flush LSNs are kept without being thinned
// out. They allow a more precise lag measurement while waiting reads cause frequent health checks
// of the leader.
const maxRecentSamples = 64

// recordFlushLSN records the flush LSN of a sample of the leader that began at the given instant.
func (t *flushHistory) recordFlushLSN(at topology.Instant, l lsn.LSN) {
	// After a failover, the new leader's LSN may be lower than the former leader's.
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
		// Do not record this LSN: the previous entry is too recent. A follower that reaches this
		// LSN is measured against the previous entry, which slightly overstates its lag.
	default:
		if n == maxMarks {
			copy(t.marks, t.marks[1:])
			t.marks = t.marks[:n-1]
		}
		t.marks = append(t.marks, t.latest)
	}
}

// lag is how far a follower is behind the leader's latest known flush LSN. An unknown amount has
// the maximum value, so that it exceeds every limit.
type lag struct {
	bytes     uint64
	time      time.Duration
	freshAsOf topology.Instant // the follower has replayed all WAL that the leader had flushed by this instant
	// assumed is the part of time for which the leader's LSN is unknown (see unobserved_leader.go).
	assumed time.Duration

	disconnectedFor time.Duration // how long the WAL receiver has been without a stable connection
	paused          bool          // WAL replay is paused
}

// A leader flushes whole pages in the background, so its flushed WAL may end with a partial record,
// which no follower can replay. This can happen only if the flush LSN is at a page boundary.
// maxPartialRecord is the longest unreplayed tail that is assumed to be such a record; a few real
// records are longer.
const (
	walPageSize      = 8192
	maxPartialRecord = 8 * walPageSize
)

// measureLag returns the lag of a follower with the given replay LSN and receive LSN. The lag in
// time is overstated by at most the interval between recorded flush LSNs plus one health check
// interval of the leader. It is understated only if the unreplayed WAL is assumed to be a partial
// record.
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
		g.bytes, g.time = 0, 0 // leave freshAsOf unchanged, because the unreplayed WAL may in fact contain complete records
	}
	return g
}

// lagLimits determine when a lagging follower stops serving reads, and when it serves them again.
type lagLimits struct {
	bytes        uint64        // 0 means no limit
	time         time.Duration // 0 means no limit
	stablePeriod time.Duration // how long the lag must stay under half of both limits before the follower serves again
	// leaderTimeout is the age at which the leader's latest known LSN begins to count as lag.
	leaderTimeout time.Duration
}

// roundLag rounds a lag up to whole milliseconds, so that a message shows it above its limit.
func roundLag(d time.Duration) time.Duration {
	return (d + time.Millisecond - 1).Truncate(time.Millisecond)
}

// describeExceededLimit compares a follower's lag with the limits, each divided by divisor. It returns the reason
// why the lag exceeds them, or "" if it does not. The result measured is false if the only reason
// is that the lag is unknown.
func (l lagLimits) describeExceededLimit(g lag, divisor uint64) (why string, measured bool) {
	bytes, time := l.bytes/divisor, l.time/time.Duration(divisor)
	switch {
	case g.paused:
		return "WAL replay is paused", true
	case l.time > 0 && g.disconnectedFor > time:
		return fmt.Sprintf("WAL receiver has been disconnected for %v, limit %v", roundLag(g.disconnectedFor), time), true
	case l.bytes > 0 && g.bytes > bytes && g.bytes != topology.LagBytesUnknown:
		return fmt.Sprintf("%d bytes behind, limit %d", g.bytes, bytes), true
	case l.time > 0 && g.time > time && g.assumed > 0:
		return fmt.Sprintf("may be %v behind, limit %v: the leader's LSN is unknown", roundLag(g.time), time), true
	case l.time > 0 && g.time > time && g.time != topology.LagUnknown:
		return fmt.Sprintf("%v behind, limit %v", roundLag(g.time), time), true
	case l.bytes > 0 && g.bytes == topology.LagBytesUnknown:
		return "lag in bytes is not known yet", false
	case l.time > 0 && g.time == topology.LagUnknown:
		return "lag in time is not known yet", false
	}
	return "", true
}

// allowKnownLag reports whether a follower would be within the limits if the leader had
// written nothing since its LSN was last known.
func (l lagLimits) allowKnownLag(g lag) bool {
	g.time, g.assumed = g.time-g.assumed, 0
	why, _ := l.describeExceededLimit(g, 1)
	return why == ""
}

// lagStatus is a follower's state as determined by its lag alone.
type lagStatus struct {
	state topology.State // Unknown (not evaluated yet), Lagging or Usable
	// caughtUpSince is when a lagging follower's lag fell below half of the limits, or 0 if the lag
	// is above that now.
	caughtUpSince topology.Instant
}

// computeLagStatus returns a follower's new status, given its previous status and current lag, and the
// reason if it is not Usable. One sample over a limit makes a follower Lagging. To become Usable
// again it must stay under half of the limits for stablePeriod, so that a follower near a limit
// does not flap. A follower's first evaluation needs no such period.
func (l lagLimits) computeLagStatus(was lagStatus, g lag, now topology.Instant) (lagStatus, string) {
	if why, measured := l.describeExceededLimit(g, 1); why != "" {
		if was.state == topology.Unknown && !measured {
			return lagStatus{}, why
		}
		return lagStatus{state: topology.Lagging}, why
	}
	if was.state != topology.Lagging {
		return lagStatus{state: topology.Usable}, ""
	}
	if why, _ := l.describeExceededLimit(g, 2); why != "" {
		return lagStatus{state: topology.Lagging}, "catching up, but lag is still above half of the limit: " + why
	}
	if was.caughtUpSince == 0 {
		was.caughtUpSince = now
	}
	if now.Since(was.caughtUpSince) < l.stablePeriod {
		return lagStatus{state: topology.Lagging, caughtUpSince: was.caughtUpSince}, "caught up; waiting for lag to stay low"
	}
	return lagStatus{state: topology.Usable}, ""
}
