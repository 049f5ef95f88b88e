package topology

import "github.com/lsnproxy/lsnproxy/lsn"

// Primary describes a server that accepts writes, for [KeepsLeader].
type Primary struct {
	History  lsn.History // without ancestors if they are unknown
	Followed bool        // some follower streams its timeline
}

// KeepsLeader reports whether proxies that only observe stay with a healthy leader, although a rival
// has a newer timeline. They do if the rival may lack some of the leader's commits, which end at the
// given LSN. But a leader whose followers have all left it for the rival has been replaced by another
// tool, and only missed its fence.
func KeepsLeader(leader, rival Primary, committed lsn.LSN) bool {
	if rival.Followed && !leader.Followed {
		return false
	}
	return !rival.History.Contains(lsn.Position{Timeline: leader.History.Timeline, LSN: committed}) || rival.History.ConflictsWith(leader.History)
}
