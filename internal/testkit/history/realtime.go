package history

import (
	"slices"
	"sort"
	"time"
)

// ackLog lists the acknowledged writes of one row in the order of their acknowledgement. Each entry
// holds the write with the highest version up to that time.
type ackLog []acknowledgement

type acknowledgement struct {
	at      time.Duration
	highest Event
}

// highestBefore returns the write with the highest version that was acknowledged before the given
// time.
func (t ackLog) highestBefore(at time.Duration) (Event, bool) {
	n := sort.Search(len(t), func(i int) bool { return t[i].at >= at })
	if n == 0 {
		return Event{}, false
	}
	return t[n-1].highest, true
}

// rowAddress identifies the writes to one row through one address, or through any address if
// address is empty.
type rowAddress struct {
	key     Key
	address string
}

// checkRealTime reports the reads of shared rows that miss a write that was acknowledged before the
// read began.
func (v *Verdict) checkRealTime(events []Event, bound time.Duration) {
	writes := make(map[rowAddress][]Event)
	for _, e := range events {
		if e.Kind == Increment && e.Outcome == Acked {
			for _, at := range []rowAddress{{e.Key, ""}, {e.Key, e.Address}} {
				writes[at] = append(writes[at], e)
			}
		}
	}
	acknowledged := make(map[rowAddress]ackLog)
	for at, of := range writes {
		acknowledged[at] = newAckLog(of)
	}
	for _, e := range events {
		if e.Kind != Read || e.Key.Owner != 0 {
			continue
		}
		all := acknowledged[rowAddress{e.Key, ""}]
		if expected, ok := all.highestBefore(e.Start); ok && e.Version < expected.Version {
			v.addViolation(Late, e, expected)
		}
		here := acknowledged[rowAddress{e.Key, e.Address}]
		if expected, ok := here.highestBefore(e.Start); ok && e.Version < expected.Version && e.Address != "" {
			v.addViolation(Local, e, expected)
		}
		if expected, ok := all.highestBefore(e.Start - bound); bound > 0 && ok && e.Version < expected.Version {
			v.addViolation(Old, e, expected)
		}
	}
}

// newAckLog builds an ackLog from writes, which it sorts in place.
func newAckLog(writes []Event) ackLog {
	slices.SortFunc(writes, func(a, b Event) int { return int(a.End - b.End) })
	t := make(ackLog, 0, len(writes))
	var highest Event
	for _, w := range writes {
		if w.Version > highest.Version {
			highest = w
		}
		t = append(t, acknowledgement{w.End, highest})
	}
	return t
}
