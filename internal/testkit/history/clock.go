package history

import (
	"slices"
	"sort"
	"time"
)

// ackLog is what was acknowledged of one row, in the order of the acknowledgements:
// of each the highest write so far. Nil: nothing.
type ackLog []acknowledgement

type acknowledgement struct {
	at      time.Duration
	highest Event
}

// highestBefore returns the highest write acknowledged before an instant.
func (t ackLog) highestBefore(at time.Duration) (Event, bool) {
	n := sort.Search(len(t), func(i int) bool { return t[i].at >= at })
	if n == 0 {
		return Event{}, false
	}
	return t[n-1].highest, true
}

// rowAddress names a row and the address its writes went through; all of them if the
// address is empty.
type rowAddress struct {
	key     Key
	address string
}

// checkRealTime finds the reads of shared rows that miss what was acknowledged before
// they began.
func (v *Verdict) checkRealTime(events []Event, bound time.Duration) {
	writes := make(map[rowAddress][]Event)
	for _, e := range events {
		if e.Kind == Bump && e.Outcome == Acked {
			for _, at := range []rowAddress{{e.Key, ""}, {e.Key, e.Through}} {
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
		here := acknowledged[rowAddress{e.Key, e.Through}]
		if expected, ok := here.highestBefore(e.Start); ok && e.Version < expected.Version && e.Through != "" {
			v.addViolation(Local, e, expected)
		}
		if expected, ok := all.highestBefore(e.Start - bound); bound > 0 && ok && e.Version < expected.Version {
			v.addViolation(Old, e, expected)
		}
	}
}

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
