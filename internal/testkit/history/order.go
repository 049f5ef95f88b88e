package history

import (
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
)

// sharedValue is what a shared row holds.
type sharedValue struct {
	version int64
	writeID WriteID
}

// counterModel is a shared row as porcupine sees it: a write makes the next version, a
// read finds the present one. Inputs are kinds, outputs values. A write whose
// version nobody has learnt has an output of version 0. It makes one of those that
// nobody else is known to have made, or comes after the last that is known, which
// stands for its not having happened as well.
func counterModel(gaps map[int64]bool, last int64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return sharedValue{} },
		Step: func(state, input, output any) (bool, any) {
			now, given := state.(sharedValue), output.(sharedValue)
			if input.(Kind) == Read {
				return given == now, now
			}
			next := sharedValue{now.version + 1, given.writeID}
			if given.version == 0 {
				return gaps[next.version] || next.version > last, next
			}
			return given == next, next
		},
	}
}

// checkLinearizability finds the shared rows whose operations have no linear order.
func (v *Verdict) checkLinearizability(events []Event) {
	rows := make(map[Key][]Event)
	for _, e := range events {
		if e.Key.Owner == 0 && (e.Kind == Read || e.Kind == Bump && e.Outcome != Failed) {
			rows[e.Key] = append(rows[e.Key], e)
		}
	}
	for _, row := range rows {
		// Most of what is wrong two operations show; the search for what takes more may
		// take forever when there is none.
		if e, expected, ok := findContradiction(row); ok {
			v.addViolation(Unordered, e, expected)
		} else if !isLinearizable(row) {
			v.addViolation(Unordered, row[0], Event{})
		}
	}
}

// isLinearizable reports whether the operations of one row have a linear order.
//
// A write of unknown outcome never ends. Where a read shows it, its version is
// known; where none does, it matters only if a version is missing that others were
// built on. What is left of them is then few, and the search short.
func isLinearizable(row []Event) bool {
	made, last := make(map[int64]WriteID), int64(0)
	shown := make(map[WriteID]int64)
	for _, e := range row {
		if e.Kind == Read || e.Outcome == Acked {
			made[e.Version] = e.WriteID
			shown[e.WriteID] = e.Version
			last = max(last, e.Version)
		}
	}
	gaps := make(map[int64]bool)
	for version := int64(1); version < last; version++ {
		if _, known := made[version]; !known {
			gaps[version] = true
		}
	}
	var operations []porcupine.Operation
	for _, e := range row {
		o := porcupine.Operation{
			Input: e.Kind, Output: sharedValue{e.Version, e.WriteID},
			Call: int64(e.Start), Return: int64(e.End),
		}
		if e.Kind == Bump && e.Outcome == Unknown {
			version := shown[e.WriteID]
			if version == 0 && len(gaps) == 0 {
				continue
			}
			o.Output, o.Return = sharedValue{version, e.WriteID}, math.MaxInt64
		}
		operations = append(operations, o)
	}
	return porcupine.CheckOperations(counterModel(gaps, last), operations)
}

// findContradiction finds two operations of which the one that came after the other
// belongs before it; false if it is not as simple as that.
func findContradiction(row []Event) (e, expected Event, ok bool) {
	known := slices.DeleteFunc(slices.Clone(row), func(e Event) bool { return e.Kind == Bump && e.Outcome == Unknown })
	before := newAckLog(slices.Clone(known))
	for _, e := range known {
		if expected, ok := before.highestBefore(e.Start); ok && (e.Version < expected.Version || e.Version == expected.Version && e.Kind == Bump) {
			return e, expected, true
		}
	}
	return e, expected, false
}
