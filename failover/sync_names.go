package failover

import "fmt"

// syncStandbyNamesForNewLeader returns the value of synchronous_standby_names that the new leader n needs. With
// synchronous durability, or if n would wait for itself, it is derived from the former leader's value, because the
// setting is not replicated. Otherwise it is n's current value. The former leader is listed under the
// application_name that it had while it was the leader, since a different server may now be at its
// address.
func (in *Input) syncStandbyNamesForNewLeader(n *Node) string {
	if !in.Sync && !in.wouldWaitForItself(n) {
		return n.Names
	}
	sync := in.latestSyncReplicationState(in.Decree.Change)
	if !in.Sync && sync.Seen && sync.Names == "" {
		return ""
	}
	r, ok := parseSyncStandbyNames(sync.Names)
	if !ok || n.Identity.isSameServer(sync.Identity) && n.Names != "" && sync.StoredAt != 0 {
		return n.Names // a former leader's own setting may be newer than the stored one
	}
	if !r.matchesStandbyName(n.Name) || r.matchesStandbyName("*") {
		return sync.Names
	}
	return r.formatForNewLeader(n.Name, sync.Own)
}

// wouldWaitForItself reports whether n needs its own name in its synchronous_standby_names, as it can after a base
// backup has copied the leader's value.
func (in *Input) wouldWaitForItself(n *Node) bool {
	r, _ := parseSyncStandbyNames(n.Names) // an empty list has no name
	return containsFold(r.names, n.Name) && in.listsTooFewNodes(n.Names, n)
}

// listsTooFewNodes reports whether the nodes other than leader cannot be all the standbys that names requires.
func (in *Input) listsTooFewNodes(names string, leader *Node) bool {
	r, ok := parseSyncStandbyNames(names)
	listed := 0
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.Address != leader.Address && r.matchesStandbyName(n.Name) {
			listed++
		}
	}
	return ok && listed < r.count
}

// warnOfFollowersStandbyNames returns a warning for each follower that would keep a synchronous_standby_names with which
// it may be unable to commit. It is only a warning, because a standby need not be one of the nodes.
func (in *Input) warnOfFollowersStandbyNames(leader *Node) (all []Concern) {
	if in.Mode != Promote || in.Sync || in.listsTooFewNodes(leader.Names, leader) {
		return nil
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Seen == 0 {
			return nil // its name is unknown
		}
		if in.isNowFollower(n) && n.Priority != NeverPromote && in.listsTooFewNodes(n.Names, n) && !in.wouldWaitForItself(n) {
			all = append(all, Concern{
				n.Address, fmt.Sprintf("may be unable to commit as the leader: its synchronous_standby_names is %s, which lists too few of the other nodes", n.Names),
				"correct that setting there, or the cluster_name of the other servers",
			})
		}
	}
	return all
}
