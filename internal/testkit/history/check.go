package history

import (
	"fmt"
	"slices"
	"time"
)

// Fault is a type of consistency violation.
type Fault uint8

// The faults that Check detects.
const (
	Stale     Fault = iota // a read misses a write acknowledged to the same session
	Backward               // a read is older than an earlier read of the same session
	Unwritten              // a read sees a write that was never made or that failed
	Forked                 // two writes produced the same version of a shared row
	Old                    // a read misses a write that is older than the staleness bound
	Local                  // a read misses a write acknowledged earlier through the same address
	Late                   // a read misses a write acknowledged earlier to any session
	Unordered              // the operations on a shared row are not linearizable
	faultCount
)

func (f Fault) String() string {
	return [...]string{"stale", "backward", "unwritten", "forked", "old", "local", "late", "unordered"}[f]
}

// Guarantee is a consistency property that a history can satisfy. Each guarantee is checked
// separately, and does not include the others.
type Guarantee uint8

// The guarantees.
const (
	Written      Guarantee = iota // every value read was written
	Bounded                       // no read misses a write that is older than the staleness bound
	Session                       // no session misses a value that it has written or read
	Service                       // no read misses a write acknowledged earlier through the same address
	Linearizable                  // all operations on a shared row have one order that agrees with real time
	Guarantees                    // the number of guarantees
)

func (g Guarantee) String() string {
	return [...]string{"written", "bounded", "session", "service", "linearizable"}[g]
}

var faultsByGuarantee = [Guarantees][]Fault{
	Written: {Unwritten, Forked}, Bounded: {Old}, Session: {Stale, Backward}, Service: {Local}, Linearizable: {Late, Unordered},
}

// Violation is one occurrence of a fault: the event that shows it, and the event that it
// contradicts.
type Violation struct {
	Fault Fault
	Event Event
	// Expected is the write or read that Event contradicts. It is the zero Event if there is none,
	// as for a value that was never written.
	Expected Event
}

func (v Violation) String() string {
	if v.Expected == (Event{}) {
		return fmt.Sprintf("%s: %v", v.Fault, v.Event)
	}
	return fmt.Sprintf("%s: %v; contradicts %v", v.Fault, v.Event, v.Expected)
}

// Verdict is the result of Check.
type Verdict struct {
	Reads, Writes int
	Faults        [faultCount]int // counts by Fault; one read can have several faults
	Violations    []Violation     // the first maxViolationsKept violations of each fault
}

// CountViolations returns the number of violations of a guarantee.
func (v *Verdict) CountViolations(g Guarantee) int {
	n := 0
	for _, f := range faultsByGuarantee[g] {
		n += v.Faults[f]
	}
	return n
}

// Satisfies reports whether the history violates none of the guarantees.
func (v *Verdict) Satisfies(guarantees ...Guarantee) bool {
	for _, g := range guarantees {
		if v.CountViolations(g) > 0 {
			return false
		}
	}
	return true
}

// maxViolationsKept is the number of examples of each fault that a result keeps.
const maxViolationsKept = 10

func (v *Verdict) addViolation(f Fault, e, expected Event) {
	if v.Faults[f]++; v.Faults[f] <= maxViolationsKept {
		v.Violations = append(v.Violations, Violation{Fault: f, Event: e, Expected: expected})
	}
}

// Check checks a history for all faults. The events of each session must be in the order in which
// the session sent them; the interleaving of sessions does not matter. The argument bound is the
// staleness that reads may have (see the fault Old), or 0 to skip that check.
func Check(events []Event, bound time.Duration) Verdict {
	v := checkSessions(events)
	v.checkRealTime(events, bound)
	v.checkLinearizability(events)
	return v
}

// checkSessions finds the faults that can be detected without comparing times: Stale, Backward,
// Unwritten and Forked. If the outcome of some writes is unknown, it reports a fault only if no
// combination of outcomes explains the reads.
func checkSessions(events []Event) Verdict {
	c := sessionChecker{
		rows:        make(map[sessionRow]*rowState),
		attempted:   make(map[WriteID]Event),
		firstWriter: make(map[sharedVersion]Event),
	}
	for _, e := range events {
		if e.Kind == Increment {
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
	attempted   map[WriteID]Event       // every attempted write to a shared row
	firstWriter map[sharedVersion]Event // first event that shows which write produced each version
}

// sessionRow identifies one row as seen by one session. Session guarantees are tracked for each
// such pair.
type sessionRow struct {
	session int
	key     Key
}

type sharedVersion struct {
	key     Key
	version int64
}

// rowState is what one session has written to and read from one row.
type rowState struct {
	writes []Event // attempted writes by ascending version; only for rows that this session owns
	acked  Event   // acknowledged write with the highest version
	seen   Event   // read with the highest version, as resolved by resolveVersion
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
	if e.Kind == Increment {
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

// resolveVersion returns the version that a read of one of the session's own rows has seen. A read
// that found the row has an explicit version. A read that found no row can match any delete, or the
// state before the first write. Among several matches, resolveVersion picks the one least likely to
// be a violation: the lowest version that is not below the given bound, or else the highest. The
// result found is false if no write matches.
func (r *rowState) resolveVersion(e Event, bound int64) (version int64, found bool) {
	for _, w := range slices.Backward(r.writes) {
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

// wasWritten reports whether the value that e read from a shared row comes from a write that was
// attempted and may have committed.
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

// findAttempt is called for a read e that returned a value that should not be visible. It returns
// the write that tried to store that value, or the zero Event if there was none.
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

// checkSingleWriter records which write produced a version of a shared row. It reports a fork if a
// different write produced the same version, because the row then has two histories.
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
