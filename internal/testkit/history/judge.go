package history

import (
	"fmt"
	"time"
)

// Fault is a way in which a history can be wrong.
type Fault uint8

// The faults Judge looks for.
const (
	Stale     Fault = iota // a read below a write the same session saw acknowledged
	Backward               // a read below an earlier read of the same session
	Unwritten              // a read of a write that nobody made, or that failed
	Forked                 // one version of a shared row made by two writes
	Old                    // a read below a write acknowledged longer ago than the bound
	Local                  // a read below a write acknowledged before through the same address
	Late                   // a read below a write acknowledged before to anybody
	Unordered              // a shared row without a linear order
	faultCount
)

func (f Fault) String() string {
	return [...]string{"stale", "backward", "unwritten", "forked", "old", "local", "late", "unordered"}[f]
}

// Guarantee is what a history may be held to. Those of different names are
// independent of each other.
type Guarantee uint8

// The guarantees.
const (
	Written      Guarantee = iota // what is read was written
	Bounded                       // and nothing is missed that was acknowledged longer ago than the bound
	Session                       // and a session misses nothing that it has written or seen
	Service                       // and nothing that was acknowledged before through the same address
	Linearizable                  // and there is one order of everything, in line with the clock
	Guarantees                    // how many there are
)

func (g Guarantee) String() string {
	return [...]string{"written", "bounded", "session", "service", "linearizable"}[g]
}

var faultsByGuarantee = [Guarantees][]Fault{
	Written: {Unwritten, Forked}, Bounded: {Old}, Session: {Stale, Backward}, Service: {Local}, Linearizable: {Late, Unordered},
}

// Violation is one fault: the event that shows it and the one it contradicts.
type Violation struct {
	Fault Fault
	Event Event
	// Expected is the write or the read that Event should not have contradicted;
	// the zero Event where nothing stands for it (an unwritten value).
	Expected Event
}

func (v Violation) String() string {
	if v.Expected == (Event{}) {
		return fmt.Sprintf("%s: %v", v.Fault, v.Event)
	}
	return fmt.Sprintf("%s: %v; due since %v", v.Fault, v.Event, v.Expected)
}

// Verdict is what Judge found.
type Verdict struct {
	Reads, Writes int
	Faults        [faultCount]int // by Fault; one read may show more than one
	Violations    []Violation     // the first of each fault, in the order of the events
}

// Against counts what stands against a guarantee.
func (v *Verdict) Against(g Guarantee) int {
	n := 0
	for _, f := range faultsByGuarantee[g] {
		n += v.Faults[f]
	}
	return n
}

// Keeps reports whether nothing stands against any of the guarantees.
func (v *Verdict) Keeps(guarantees ...Guarantee) bool {
	for _, g := range guarantees {
		if v.Against(g) > 0 {
			return false
		}
	}
	return true
}

// maxViolationsKept bounds Verdict.Violations: the first few of each fault tell the
// story.
const maxViolationsKept = 10

func (v *Verdict) addViolation(f Fault, e, expected Event) {
	if v.Faults[f]++; v.Faults[f] <= maxViolationsKept {
		v.Violations = append(v.Violations, Violation{Fault: f, Event: e, Expected: expected})
	}
}

// Check examines a history. The events of one session must stand in the order
// in which the session sent them; how the sessions are mixed does not matter.
// Reads are old if they miss something that was acknowledged longer than bound
// before; 0: there is no bound.
func Check(events []Event, bound time.Duration) Verdict {
	v := checkSessions(events)
	v.checkRealTime(events, bound)
	v.checkLinearizability(events)
	return v
}

// checkSessions examines what each session can tell from its own record.
//
// It accuses only where no assignment of outcomes to the unknown writes could
// explain what was seen.
func checkSessions(events []Event) Verdict {
	c := sessionChecker{
		rows:        make(map[sessionRow]*rowState),
		attempted:   make(map[WriteID]Event),
		firstWriter: make(map[sharedVersion]Event),
	}
	for _, e := range events {
		if e.Kind == Bump {
			c.attempted[e.WriteID] = e
		}
	}
	for _, e := range events {
		if e.Kind == Read {
			c.checkRead(e)
		} else {
			c.checkWrite(e)
		}
	}
	return c.Verdict
}

type sessionChecker struct {
	Verdict
	rows        map[sessionRow]*rowState
	attempted   map[WriteID]Event       // every write of a shared row that was tried
	firstWriter map[sharedVersion]Event // who made a version of a shared row: the first evidence
}

// sessionRow is one session's seat before one row: obligations are per session.
type sessionRow struct {
	session int
	key     Key
}

type sharedVersion struct {
	key     Key
	version int64
}

// rowState is what one session knows of one row.
type rowState struct {
	writes []Event // own rows: what the session tried, versions ascending
	acked  Event   // the highest write acknowledged
	seen   Event   // the highest read; Version is the lowest it can have meant
}

func (c *sessionChecker) rowState(e Event) *rowState {
	at := sessionRow{e.Session, e.Key}
	r := c.rows[at]
	if r == nil {
		r = &rowState{}
		c.rows[at] = r
	}
	return r
}

func (c *sessionChecker) checkWrite(e Event) {
	c.Writes++
	r := c.rowState(e)
	if e.Key.Owner != 0 {
		r.writes = append(r.writes, e)
	}
	if e.Outcome != Acked {
		return
	}
	if e.Kind == Bump {
		c.checkSingleWriter(e)
	}
	if e.Version > r.acked.Version {
		r.acked = e
	}
}

func (c *sessionChecker) checkRead(e Event) {
	c.Reads++
	r := c.rowState(e)
	version, found := r.resolveVersion(e, max(r.acked.Version, r.seen.Version))
	if e.Key.Owner == 0 {
		version, found = e.Version, c.wasWritten(e)
		c.checkSingleWriter(e)
	}
	if !found {
		c.addViolation(Unwritten, e, c.findAttempt(r, e))
		return
	}
	if version < r.acked.Version {
		c.addViolation(Stale, e, r.acked)
	}
	if version < r.seen.Version {
		c.addViolation(Backward, e, r.seen)
	}
	if version > r.seen.Version {
		r.seen = e
		r.seen.Version = version
	}
}

// resolveVersion says which of the session's own writes a read of its row stands for.
// A row found tells its version; no row found may stand for any delete, or for
// the time before the first write. Of several it is the most innocent: the
// lowest that is not below bound, else the highest. found is false if the read
// can stand for none.
func (r *rowState) resolveVersion(e Event, bound int64) (version int64, found bool) {
	for i := len(r.writes) - 1; i >= 0; i-- {
		w := r.writes[i]
		if found && w.Version < bound {
			return version, true
		}
		if w.Outcome != Failed && w.Absent == e.Absent && (e.Absent || w.Version == e.Version) {
			version, found = w.Version, true
		}
	}
	if e.Absent && (!found || bound == 0) {
		return 0, true
	}
	return version, found
}

// wasWritten reports whether the write whose mark a shared row carries was tried
// and may have taken effect.
func (c *sessionChecker) wasWritten(e Event) bool {
	if e.Absent || e.WriteID == (WriteID{}) {
		return e.Version == 0
	}
	w, tried := c.attempted[e.WriteID]
	if !tried || w.Key != e.Key || w.Outcome == Failed {
		return false
	}
	return w.Outcome == Unknown || w.Version == e.Version
}

// findAttempt finds the write that a read shows though it should not: the zero
// Event if nobody tried it.
func (c *sessionChecker) findAttempt(r *rowState, e Event) Event {
	if e.Key.Owner == 0 {
		return c.attempted[e.WriteID]
	}
	for _, w := range r.writes {
		if w.Version == e.Version {
			return w
		}
	}
	return Event{}
}

// checkSingleWriter holds the maker of a version of a shared row against what was known.
// Two makers mean that two histories of the row exist.
func (c *sessionChecker) checkSingleWriter(e Event) {
	if e.Version == 0 {
		return
	}
	at := sharedVersion{e.Key, e.Version}
	first, known := c.firstWriter[at]
	if !known {
		c.firstWriter[at] = e
	} else if first.WriteID != e.WriteID {
		c.addViolation(Forked, e, first)
	}
}
