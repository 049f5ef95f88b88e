package topology

import (
	"cmp"
	"slices"
)

// SystemVote is what one server reports. System is 0 if the server has not responded.
type SystemVote struct {
	System uint64
	Leader bool
}

// ChooseSystem returns the system identifier that most servers report, or 0 if none has responded. A tie goes
// to a system that has a leader, and then to the server listed first. So a single address that points into
// another cluster is outvoted, even if it points to a leader. The system that the proxy remembers from before its
// restart, if not 0, yields only to one with a leader, because followers may be left over from a pg_upgrade.
func ChooseSystem(votes []SystemVote, remembered uint64) (chosen uint64) {
	hasLeader := func(system uint64) bool { return slices.Contains(votes, SystemVote{system, true}) }
	most := 0
	for _, v := range votes {
		weight := 0
		for _, other := range votes {
			if other.System == v.System {
				weight += 2
			}
		}
		if hasLeader(v.System) {
			weight++
		}
		if v.System != 0 && weight > most {
			most, chosen = weight, v.System
		}
	}
	if chosen == 0 || hasLeader(chosen) {
		return chosen
	}
	return cmp.Or(remembered, chosen)
}
