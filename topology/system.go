package topology

import "slices"

// SystemVote is what one server reports. System is 0 if the server has not responded.
type SystemVote struct {
	System uint64
	Leader bool
}

// ChooseSystem returns the system identifier that most servers report, or 0 if none has responded. A tie goes
// to a system that has a leader, and then to the server listed first. So a single address that points into
// another cluster is outvoted, even if it points to a leader.
//
// The system that the proxy remembers from before its restart, if not 0, is kept unless no server reports it, and
// another has a leader and more than half of the servers. Otherwise an empty cluster that starts first would win,
// or followers that are left over from a pg_upgrade.
func ChooseSystem(votes []SystemVote, remembered uint64) (chosen uint64) {
	hasLeader := func(system uint64) bool { return slices.Contains(votes, SystemVote{system, true}) }
	count := func(system uint64) (n int) {
		for _, v := range votes {
			if v.System == system {
				n++
			}
		}
		return n
	}
	for _, v := range votes {
		lead := count(v.System) - count(chosen)
		if v.System != 0 && (chosen == 0 || lead > 0 || lead == 0 && hasLeader(v.System) && !hasLeader(chosen)) {
			chosen = v.System
		}
	}
	if chosen == 0 || remembered == 0 || count(remembered) == 0 && hasLeader(chosen) && 2*count(chosen) > len(votes) {
		return chosen
	}
	return remembered
}
