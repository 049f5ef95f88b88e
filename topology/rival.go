package topology

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Primary describes a server that accepts writes, for [KeepsLeader].
type Primary struct {
	History  lsn.History // without ancestors if they are unknown
	Followed bool        // some follower streams its timeline
	// End is the end of its WAL. It is 0 if that is unknown or may be older than a rival's promotion, and if
	// the server may have been restored: some follower must have streamed from it, or have no more WAL.
	End lsn.LSN
}

// KeepsLeader reports whether proxies that only observe stay with a healthy leader, although a rival
// has a newer timeline. They do if the rival may lack some of the leader's commits, which end at the
// given LSN. But a leader whose followers have all left it for the rival has been replaced by another
// tool, and only missed its fence.
func KeepsLeader(leader, rival Primary, committed lsn.LSN) bool {
	if rival.Followed && !leader.Followed {
		return false
	}
	// A rival that has more of the timeline than its leader descends from a copy, which wrote other WAL.
	isCopy := leader.End != 0 && slices.ContainsFunc(rival.History.Ancestors, func(s lsn.Switch) bool {
		return s.Timeline == leader.History.Timeline && s.End > leader.End
	})
	return isCopy || !rival.History.Contains(lsn.Position{Timeline: leader.History.Timeline, LSN: committed}) || rival.History.ConflictsWith(leader.History)
}
