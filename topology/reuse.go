package topology

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A server that is promoted without knowing of an earlier promotion takes a timeline number that is
// in use. A View therefore names timelines by ID. The ID is PostgreSQL's number, until the proxy sees
// such a leader. From then on, the upper bits of each new timeline's ID count the reuses. A position
// on the earlier timeline is then not on the leader's history, like any other that a failover lost.

const timelineNumberBits = 24

// TimelineNumber returns PostgreSQL's number for a timeline ID of this View.
func (v *View) TimelineNumber(id uint32) uint32 {
	if v.Reuses == 0 {
		return id
	}
	return id & (1<<timelineNumberBits - 1)
}

// CurrentNumber is like TimelineNumber, and also reports whether that number still stands for the
// timeline.
func (v *View) CurrentNumber(id uint32) (uint32, bool) {
	number := v.TimelineNumber(id)
	return number, v.TimelineID(number) == id
}

// TimelineID returns the ID of the timeline with the given number in the leader's history. If there
// is none, it returns the number.
func (v *View) TimelineID(number uint32) uint32 {
	if v.Reuses == 0 {
		return number
	}
	if v.TimelineNumber(v.History.Timeline) == number {
		return v.History.Timeline
	}
	for _, a := range v.History.Ancestors {
		if v.TimelineNumber(a.Timeline) == number {
			return a.Timeline
		}
	}
	return number
}

// NumberedHistory returns the leader's history with PostgreSQL's timeline numbers.
func (v *View) NumberedHistory() lsn.History {
	if v.Reuses == 0 {
		return v.History
	}
	h := lsn.History{Timeline: v.TimelineNumber(v.History.Timeline)}
	for _, a := range v.History.Ancestors {
		h.Ancestors = append(h.Ancestors, lsn.Switch{Timeline: v.TimelineNumber(a.Timeline), End: a.End})
	}
	return h
}

// SetHistory stores the leader's history, which has PostgreSQL's numbers. If reused is not 0, the
// timelines from that number on are not those of the previous history.
func (v *View) SetHistory(h lsn.History, reused uint32, now Instant) {
	before := *v
	if reused != 0 {
		v.Reuses, v.HighestReused, v.ReusedAt = v.Reuses+1, before.TimelineNumber(before.History.Timeline), now
	}
	if v.Reuses == 0 {
		v.History = h
		return
	}
	id := func(number uint32) uint32 {
		if number <= before.TimelineNumber(before.History.Timeline) && (reused == 0 || number < reused) {
			return before.TimelineID(number)
		}
		return v.Reuses<<timelineNumberBits | number
	}
	v.History = lsn.History{Timeline: id(h.Timeline)}
	for _, a := range h.Ancestors {
		v.History.Ancestors = append(v.History.Ancestors, lsn.Switch{Timeline: id(a.Timeline), End: a.End})
	}
}

// reuseMemory is how long after a reuse a token with the plain number stands for the earlier timeline.
// A proxy that has started since knows nothing of the reuse, and issues such tokens for the new one.
const reuseMemory = time.Hour

// TimelineOfToken returns the ID in this View of the timeline that a token names. The View must have
// a leader. The result differs only if the token's proxy knows less or more about reuses.
func (v *View) TimelineOfToken(id uint32, now Instant) uint32 {
	switch number := id & (1<<timelineNumberBits - 1); {
	case v.Reuses == 0 && id > v.History.Timeline && number != 0:
		return number
	case v.Reuses != 0 && id == number && (now.Since(v.ReusedAt) > reuseMemory || id > v.HighestReused):
		return v.TimelineID(number)
	}
	return id
}
