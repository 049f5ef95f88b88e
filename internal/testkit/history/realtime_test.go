package history

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// withTimes returns e with its start and end set, in seconds.
func withTimes(e Event, start, end int) Event {
	e.Start, e.End = time.Duration(start)*time.Second, time.Duration(end)*time.Second
	return e
}

func withAddress(address string, e Event) Event {
	e.Address = address
	return e
}

func TestRealTimeChecks(t *testing.T) {
	one, two := WriteID{1, 1}, WriteID{1, 2}
	first, second := sharedWrite(1, 1, 1, Acked), sharedWrite(1, 2, 2, Acked)
	lost := sharedWrite(1, 1, 0, Unknown)
	for _, test := range []struct {
		name   string
		events []Event
		want   string // expected faults, with a staleness bound of 10 seconds
	}{
		{"read after the answer", []Event{withTimes(first, 0, 1), withTimes(sharedRead(2, 1, one), 2, 3)}, ""},
		{"missed while it was under way", []Event{withTimes(first, 0, 2), withTimes(sharedRead(2, 0, WriteID{}), 1, 3)}, ""},
		{"missed after the answer", []Event{withTimes(first, 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 2, 3)}, "late unordered"},
		{
			"missed after the answer at the same address",
			[]Event{withTimes(withAddress("a", first), 0, 1), withTimes(withAddress("a", sharedRead(2, 0, WriteID{})), 2, 3)},
			"late local unordered",
		},
		{
			"missed after the answer at another address",
			[]Event{withTimes(withAddress("a", first), 0, 1), withTimes(withAddress("b", sharedRead(2, 0, WriteID{})), 2, 3)},
			"late unordered",
		},
		{"missed within the bound", []Event{withTimes(first, 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 11, 12)}, "late unordered"},
		{"missed beyond the bound", []Event{withTimes(first, 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 12, 13)}, "late old unordered"},
		{
			"seen by one, then not by another, before it was answered",
			[]Event{withTimes(first, 0, 9), withTimes(sharedRead(2, 1, one), 1, 2), withTimes(sharedRead(3, 0, WriteID{}), 3, 4)},
			"unordered",
		},
		{
			"seen by one and not by another at the same time",
			[]Event{withTimes(first, 0, 9), withTimes(sharedRead(2, 1, one), 1, 4), withTimes(sharedRead(3, 0, WriteID{}), 3, 5)},
			"",
		},
		{"unknown and never seen", []Event{withTimes(lost, 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 2, 3)}, ""},
		{
			"unknown and seen at last",
			[]Event{withTimes(lost, 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 2, 3), withTimes(sharedRead(2, 1, one), 4, 5)},
			"",
		},
		{
			"unknown, seen, and not seen again",
			[]Event{withTimes(lost, 0, 1), withTimes(sharedRead(2, 1, one), 2, 3), withTimes(sharedRead(3, 0, WriteID{}), 4, 5)},
			"unordered",
		},
		{"unknown and built on", []Event{withTimes(lost, 0, 1), withTimes(second, 2, 3), withTimes(sharedRead(2, 2, two), 4, 5)}, ""},
		{"built on what nobody made", []Event{withTimes(second, 2, 3)}, "unordered"},
		{
			"built on what came only later",
			[]Event{withTimes(second, 0, 1), withTimes(lost, 2, 3)},
			"unordered",
		},
		{"rolled back", []Event{withTimes(sharedWrite(1, 1, 1, Failed), 0, 1), withTimes(sharedRead(2, 0, WriteID{}), 2, 3)}, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := Check(test.events, 10*time.Second)
			var got []string
			for _, violation := range v.Violations {
				got = append(got, violation.Fault.String())
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("got %v, want %q", v.Violations, test.want)
			}
		})
	}
}

// withSerialTimes assigns times to the events so that each one ends before the next one starts.
func withSerialTimes(events []Event) []Event {
	for i := range events {
		events[i] = withTimes(events[i], 2*i+1, 2*i+2)
	}
	return events
}

// TestSerialHistoriesAreLinear checks that a history without concurrent operations satisfies every
// guarantee.
func TestSerialHistoriesAreLinear(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		if v := Check(withSerialTimes(drawSerialHistory(t)), time.Second); !v.Satisfies(allGuarantees...) {
			t.Fatalf("violations in a serial history: %v", v.Violations)
		}
	})
}

// TestOrderAgreesWithClock checks isLinearizable against findContradiction. If the outcome and
// version of every write are known, a row is linearizable exactly if no operation sees an older
// version than an operation that ended before it began.
func TestOrderAgreesWithClock(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var row []Event
		marks := []WriteID{{}}
		writes := rapid.IntRange(0, 8).Draw(t, "writes")
		for n := int64(1); n <= int64(writes); n++ {
			marks = append(marks, WriteID{1, n})
			row = append(row, sharedWrite(1, n, n, Acked))
		}
		for range rapid.IntRange(0, 8).Draw(t, "reads") {
			n := rapid.IntRange(0, writes).Draw(t, "version")
			row = append(row, sharedRead(2, int64(n), marks[n]))
		}
		for i := range row {
			start := rapid.IntRange(0, 20).Draw(t, "start")
			row[i] = withTimes(row[i], start, start+rapid.IntRange(1, 20).Draw(t, "length"))
		}
		if len(row) == 0 {
			return
		}
		if _, _, found := findContradiction(row); found == isLinearizable(row) {
			t.Fatalf("linear: %v, contradiction: %v: %v", isLinearizable(row), found, row)
		}
	})
}

// TestContradictionAvoidsSearch checks that Check finds two contradicting operations without
// searching all orders, which would take too long with many writes of unknown outcome.
func TestContradictionAvoidsSearch(t *testing.T) {
	var row []Event
	for n := int64(1); n <= 24; n++ {
		row = append(row, withTimes(sharedWrite(1, n, 0, Unknown), 0, 1))
	}
	row = append(row, withTimes(sharedWrite(2, 30, 30, Acked), 2, 3), withTimes(sharedRead(3, 29, WriteID{1, 1}), 4, 5))
	judged := make(chan *Verdict, 1)
	go func() { // leaks if the search does not finish, and the test then fails
		v := Check(row, time.Second)
		judged <- &v
	}()
	select {
	case v := <-judged:
		if v.Satisfies(Linearizable) {
			t.Error("no violation was found")
		}
	case <-time.After(20 * time.Second):
		t.Fatal("Check did not finish")
	}
}
