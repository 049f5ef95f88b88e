package history

import (
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
)

// sharedValue is the content of a shared row.
type sharedValue struct {
	version int64
	writeID WriteID
}

// counterModel returns the porcupine model of a shared row: a write produces the next version, and
// a read returns the current version. Inputs are of type Kind and outputs of type sharedValue. A
// write with an unknown version has version 0 in its output. Such a write can produce a version
// that has no known writer (one in the set gaps), or a version after the last known one. The second
// case also covers a write that never committed.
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

// checkLinearizability reports each shared row whose operations are not linearizable.
func (v *Verdict) checkLinearizability(events []Event) {
	rows := make(map[Key][]Event)
	for _, e := range events {
		if e.Key.Owner == 0 && (e.Kind == Read || e.Kind == Increment && e.Outcome != Failed) {
			rows[e.Key] = append(rows[e.Key], e)
		}
	}
	for _, row := range rows {
		// Most violations show in a pair of operations. Look for such a pair first, because the
		// full search can take very long if no valid order exists.
		if e, expected, ok := findContradiction(row); ok {
			v.addViolation(Unordered, e, expected)
		} else if !isLinearizable(row) {
			v.addViolation(Unordered, row[0], Event{})
		}
	}
}

// isLinearizable reports whether the operations on one row are linearizable.
//
// A write of unknown outcome has no end time. If a read saw that write, its version is known.
// Otherwise it matters only if the known versions have a gap that it could fill. Omitting the
// remaining unknown writes keeps the search short.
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
		if e.Kind == Increment && e.Outcome == Unknown {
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

// findContradiction looks for two operations whose versions contradict their order in time: the
// first result began after the second had ended, yet its version orders it before the second. It
// returns false if there is no such pair, which does not prove that the row is linearizable.
func findContradiction(row []Event) (e, expected Event, ok bool) {
	known := slices.DeleteFunc(slices.Clone(row), func(e Event) bool { return e.Kind == Increment && e.Outcome == Unknown })
	before := newAckLog(slices.Clone(known))
	for _, e := range known {
		if expected, ok := before.highestBefore(e.Start); ok && (e.Version < expected.Version || e.Version == expected.Version && e.Kind == Increment) {
			return e, expected, true
		}
	}
	return e, expected, false
}
