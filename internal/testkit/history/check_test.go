package history

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// ownRowKey and the following functions build events for test histories. They leave out times and
// protocols, which checkSessions ignores.
func ownRowKey(session int) Key { return Key{Owner: session, N: 1} }

func ownWrite(session int, kind Kind, version int64, o Outcome) Event {
	return Event{
		Session: session, Kind: kind, Key: ownRowKey(session), Version: version,
		Absent: kind == Delete, Outcome: o,
	}
}

func ownRead(session int, version int64) Event {
	return Event{Session: session, Key: ownRowKey(session), Version: version}
}

func absentRead(session int) Event {
	return Event{Session: session, Key: ownRowKey(session), Absent: true}
}

func sharedWrite(session int, n, version int64, o Outcome) Event {
	return Event{
		Session: session, Kind: Increment, Key: Key{N: 1}, Version: version,
		WriteID: WriteID{session, n}, Outcome: o,
	}
}

func sharedRead(session int, version int64, by WriteID) Event {
	return Event{Session: session, Key: Key{N: 1}, Version: version, WriteID: by}
}

func TestCheckSessions(t *testing.T) {
	for _, test := range []struct {
		name   string
		events []Event
		want   string // expected faults, in order
	}{
		{"nothing", nil, ""},
		{"a row before its insert", []Event{absentRead(1)}, ""},
		{"own write read back", []Event{ownWrite(1, Insert, 1, Acked), ownRead(1, 1), ownWrite(1, Update, 2, Acked), ownRead(1, 2)}, ""},
		{"an insert missed", []Event{ownWrite(1, Insert, 1, Acked), absentRead(1)}, "stale"},
		{"an update missed", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Acked), ownRead(1, 1)}, "stale"},
		{"a delete missed", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Delete, 2, Acked), ownRead(1, 1)}, "stale"},
		{"a delete seen", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Delete, 2, Acked), absentRead(1)}, ""},
		{
			"a second insert missed: the row as it was between",
			[]Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Delete, 2, Acked), ownWrite(1, Insert, 3, Acked), absentRead(1)},
			"stale",
		},
		{"a missed write missed again", []Event{ownWrite(1, Insert, 1, Acked), absentRead(1), absentRead(1)}, "stale stale"},
		{"a failed write not seen", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Failed), ownRead(1, 1)}, ""},
		{"a failed write seen", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Failed), ownRead(1, 2)}, "unwritten"},
		{"a value nobody wrote", []Event{ownWrite(1, Insert, 1, Acked), ownRead(1, 9)}, "unwritten"},
		{"an unknown write not seen", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Unknown), ownRead(1, 1)}, ""},
		{"an unknown write seen", []Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Unknown), ownRead(1, 2)}, ""},
		{
			"an unknown write seen, then not",
			[]Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Update, 2, Unknown), ownRead(1, 2), ownRead(1, 1)},
			"backward",
		},
		{
			"no row may be the time before, or an unknown delete: no violation",
			[]Event{ownWrite(1, Insert, 1, Unknown), ownWrite(1, Delete, 2, Unknown), absentRead(1), ownRead(1, 1), absentRead(1)},
			"",
		},
		{
			"no row after an unknown delete, and the row again",
			[]Event{ownWrite(1, Insert, 1, Acked), ownWrite(1, Delete, 2, Unknown), absentRead(1), ownRead(1, 1)},
			"backward",
		},

		{"shared as set up", []Event{sharedRead(1, 0, WriteID{})}, ""},
		{"shared counts up", []Event{sharedWrite(1, 1, 1, Acked), sharedRead(2, 1, WriteID{1, 1}), sharedWrite(2, 1, 2, Acked), sharedRead(1, 2, WriteID{2, 1})}, ""},
		{"shared: own write missed", []Event{sharedWrite(1, 1, 1, Acked), sharedRead(1, 0, WriteID{})}, "stale"},
		{"shared: another's write need not be seen", []Event{sharedWrite(1, 1, 1, Acked), sharedRead(2, 0, WriteID{})}, ""},
		{
			"shared: a reader goes back",
			[]Event{sharedWrite(1, 1, 1, Acked), sharedWrite(1, 2, 2, Acked), sharedRead(2, 2, WriteID{1, 2}), sharedRead(2, 1, WriteID{1, 1})},
			"backward",
		},
		{
			"shared: both faults at once",
			[]Event{sharedWrite(1, 1, 1, Acked), sharedRead(1, 1, WriteID{1, 1}), sharedRead(1, 0, WriteID{})},
			"stale backward",
		},
		{
			"shared: the row is gone",
			[]Event{sharedWrite(1, 1, 1, Acked), {Session: 1, Key: Key{N: 1}, Absent: true}},
			"stale",
		},
		{"shared: rolled back and seen before the session knew", []Event{sharedRead(2, 1, WriteID{1, 1}), sharedWrite(1, 1, 1, Failed)}, "unwritten"},
		{"shared: a mark nobody made", []Event{sharedRead(2, 1, WriteID{7, 7})}, "unwritten"},
		{"shared: unknown write seen", []Event{sharedRead(2, 1, WriteID{1, 1}), sharedWrite(1, 1, 0, Unknown)}, ""},
		{"shared: a mark under another version", []Event{sharedWrite(1, 1, 1, Acked), sharedRead(2, 2, WriteID{1, 1})}, "unwritten"},
		{"shared: one version acknowledged twice", []Event{sharedWrite(1, 1, 1, Acked), sharedWrite(2, 1, 1, Acked)}, "forked"},
		{
			"shared: two readers see two writers of one version",
			[]Event{
				sharedWrite(1, 1, 0, Unknown), sharedWrite(2, 1, 0, Unknown),
				sharedRead(3, 1, WriteID{1, 1}), sharedRead(4, 1, WriteID{2, 1}),
			},
			"forked",
		},
		{
			"sessions are checked separately",
			[]Event{ownWrite(1, Insert, 1, Acked), ownWrite(2, Insert, 1, Acked), absentRead(2), ownRead(1, 1)},
			"stale",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := checkSessions(test.events)
			var got []string
			for _, violation := range v.Violations {
				got = append(got, violation.Fault.String())
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("got %v, want %q", v.Violations, test.want)
			}
			if v.Satisfies(Written, Session) != (test.want == "") {
				t.Errorf("Satisfies() = %v with %d violations", v.Satisfies(Written, Session), len(got))
			}
			if v.Reads+v.Writes != len(test.events) {
				t.Errorf("%d reads and %d writes of %d events", v.Reads, v.Writes, len(test.events))
			}
		})
	}
}

// TestViolationString checks that the text of a violation names the session, the value read and the
// value expected.
func TestViolationString(t *testing.T) {
	read := ownRead(7, 1)
	read.Protocol, read.Mode, read.Node = Pipelined, Named, "follower2"
	v := checkSessions([]Event{ownWrite(7, Insert, 1, Acked), ownWrite(7, Update, 2, Acked), read})
	text := v.Violations[0].String()
	for _, part := range []string{
		"stale", "session 7", "own row 1", "pipelined/named", "version 1", "follower2",
		"contradicts", "update", "version 2", "acknowledged",
	} {
		if !strings.Contains(text, part) {
			t.Errorf("%q does not contain %q", text, part)
		}
	}
}

func TestViolationsAreLimited(t *testing.T) {
	events := []Event{ownWrite(1, Insert, 1, Acked)}
	for range 100 {
		events = append(events, absentRead(1))
	}
	v := checkSessions(events)
	if v.Faults[Stale] != 100 || len(v.Violations) != maxViolationsKept {
		t.Errorf("%d faults, %d violations kept", v.Faults[Stale], len(v.Violations))
	}
}

// serialModel simulates a single copy of the data that runs one operation at a time, so its
// histories are correct by construction.
type serialModel struct {
	sessions []*modelSession
	shared   Event // result of reading the shared row now
	events   []Event
}

type modelSession struct {
	writes int64
	state  Event // result of reading the session's own row now
	ended  bool  // a write with an unknown outcome ends the session
}

func newSerialModel(sessions int) *serialModel {
	s := &serialModel{shared: Event{Key: Key{N: 1}}}
	for i := range sessions {
		s.sessions = append(s.sessions, &modelSession{state: absentRead(i + 1)})
	}
	return s
}

// step runs one random operation in a random session.
func (s *serialModel) step(t *rapid.T) {
	i := rapid.IntRange(0, len(s.sessions)-1).Draw(t, "session")
	p, id := s.sessions[i], i+1
	if p.ended {
		return
	}
	switch rapid.SampledFrom([]string{"read", "read shared", "write", "bump"}).Draw(t, "operation") {
	case "read":
		s.events = append(s.events, p.state)
	case "read shared":
		e := s.shared
		e.Session = id
		s.events = append(s.events, e)
	case "write":
		kind := Insert
		if !p.state.Absent {
			kind = rapid.SampledFrom([]Kind{Update, Delete}).Draw(t, "kind")
		}
		p.writes++
		e := ownWrite(id, kind, p.writes, s.drawOutcome(t, p))
		s.events = append(s.events, e)
		if s.takesEffect(t, e.Outcome) {
			p.state = ownRead(id, e.Version)
			if e.Absent {
				p.state = absentRead(id)
			}
		}
	case "bump":
		p.writes++
		e := sharedWrite(id, p.writes, s.shared.Version+1, s.drawOutcome(t, p))
		if s.takesEffect(t, e.Outcome) {
			s.shared.Version, s.shared.WriteID = e.Version, e.WriteID
		}
		if e.Outcome == Unknown {
			e.Version = 0
		}
		s.events = append(s.events, e)
	}
}

func (s *serialModel) drawOutcome(t *rapid.T, p *modelSession) Outcome {
	o := rapid.SampledFrom([]Outcome{Acked, Acked, Acked, Acked, Failed, Unknown}).Draw(t, "outcome")
	p.ended = o == Unknown
	return o
}

func (s *serialModel) takesEffect(t *rapid.T, o Outcome) bool {
	return o == Acked || o == Unknown && rapid.Bool().Draw(t, "happened")
}

func drawSerialHistory(t *rapid.T) []Event {
	s := newSerialModel(3)
	for range rapid.IntRange(0, 60).Draw(t, "steps") {
		s.step(t)
	}
	return s.events
}

func TestSerialHistoriesAreAccepted(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		if v := checkSessions(drawSerialHistory(t)); !v.Satisfies(Written, Session) {
			t.Fatalf("violations in a serial history: %v", v.Violations)
		}
	})
}

// TestMixingSessionsDoesNotMatter checks that the result depends only on the order of events within
// each session.
func TestMixingSessionsDoesNotMatter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var apart []Event
		events := drawSerialHistory(t)
		for id := 1; id <= 3; id++ {
			for _, e := range events {
				if e.Session == id {
					apart = append(apart, e)
				}
			}
		}
		if v := checkSessions(apart); !v.Satisfies(Written, Session) {
			t.Fatalf("violations in a serial history grouped by session: %v", v.Violations)
		}
	})
}

// TestMutatedHistoriesAreCaught appends one faulty event to a correct history, and checks that the
// matching fault is reported.
func TestMutatedHistoriesAreCaught(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		events := drawSerialHistory(t)
		id := rapid.IntRange(1, 3).Draw(t, "victim")
		read, want := drawFaultyEvent(t, events, id)
		if want == faultCount {
			t.Skip("no mutation applies")
		}
		before := checkSessions(events)
		after := checkSessions(append(events, read))
		if after.Faults[want] != before.Faults[want]+1 {
			t.Fatalf("%v passed as not %v: %v", read, want, after.Violations)
		}
	})
}

func drawFaultyEvent(t *rapid.T, events []Event, id int) (Event, Fault) {
	// Collect what the session is certain to know about the shared row and its own row.
	var acked, seen, ownAcked Event
	var failed []Event
	deleted := false // a delete of unknown outcome can explain a missing row
	for _, e := range events {
		if e.Kind != Read && e.Outcome == Failed {
			failed = append(failed, e)
		}
		if e.Session != id {
			continue
		}
		deleted = deleted || e.Kind == Delete && e.Outcome == Unknown
		switch {
		case e.Kind == Increment && e.Outcome == Acked:
			acked = e
		case e.Kind == Read && e.Key.Owner == 0:
			seen = e
		case e.Kind != Read && e.Kind != Increment && e.Outcome == Acked:
			ownAcked = e
		}
	}
	olderRead := func(below int64) Event {
		version := rapid.Int64Range(0, below-1).Draw(t, "version")
		e := sharedRead(id, version, WriteID{})
		for _, w := range events { // find the write that produced this version, if it is known
			if w.Key.Owner == 0 && w.Version == version && w.Outcome == Acked {
				e.WriteID = w.WriteID
			}
		}
		return e
	}
	switch rapid.SampledFrom([]Fault{Stale, Backward, Unwritten, Forked}).Draw(t, "mutation") {
	case Stale:
		if e := olderRead(max(acked.Version, 1)); acked.Version > 0 && (e.Version == 0 || e.WriteID != WriteID{}) {
			return e, Stale
		}
		if ownAcked.Kind == Insert && ownAcked.Version == 1 && !deleted {
			return absentRead(id), Stale
		}
	case Backward:
		if e := olderRead(max(seen.Version, 1)); seen.Version > 0 && (e.Version == 0 || e.WriteID != WriteID{}) {
			return e, Backward
		}
	case Unwritten:
		if len(failed) > 0 {
			e := rapid.SampledFrom(failed).Draw(t, "failed")
			e.Kind, e.Outcome = Read, Acked
			if !e.Absent {
				return e, Unwritten
			}
		}
	case Forked:
		if acked.Version > 0 {
			e := acked
			e.WriteID = WriteID{Session: id, N: 1 << 40}
			return e, Forked
		}
	}
	return Event{}, faultCount
}
