package failover

import (
	"fmt"
	"slices"
	"strings"
)

// syncStandbyNamesForNewLeader returns the value of synchronous_standby_names that the new leader n needs. The setting
// is not replicated, but a base backup copies it. Without synchronous durability, only such a copy is corrected.
func (in *Input) syncStandbyNamesForNewLeader(n *Node) string {
	sync := in.latestSyncReplicationState(in.Decree.Change)
	switch {
	case in.Sync:
	case !in.wouldWaitForItself(n):
		return in.replaceOwnStandbyName(sync, n)
	case sync.Seen && sync.Names == "":
		return ""
	}
	if names := deriveStandbyNames(sync, n); !isSameStandbyList(names, n.Names) {
		return names
	}
	return n.Names // the proxy may be unable to change it
}

// isSameStandbyList reports whether two values of synchronous_standby_names differ at most in their spelling.
func isSameStandbyList(first, second string) bool {
	a, aValid := parseSyncStandbyNames(first)
	b, bValid := parseSyncStandbyNames(second)
	if a.any { // the order gives no priority
		slices.Sort(a.names)
		slices.Sort(b.names)
	}
	return aValid && bValid && a.any == b.any && a.count == b.count && slices.Equal(a.names, b.names)
}

// deriveStandbyNames returns the former leader's list for n. The former leader is listed under the application_name
// that it had while it was the leader, since a different server may now be at its address.
func deriveStandbyNames(sync Sync, n *Node) string {
	r, ok := parseSyncStandbyNames(sync.Names)
	if !ok || n.Identity.isSameServer(sync.Identity) && n.Names != "" && sync.StoredAt != 0 {
		return n.Names // a former leader's own setting may be newer than the stored one
	}
	if !r.matchesStandbyName(n.Name) || r.matchesStandbyName("*") {
		return sync.Names
	}
	return r.formatForNewLeader(n.Name, sync.Own)
}

// wouldWaitForItself reports whether n needs its own name in its synchronous_standby_names.
func (in *Input) wouldWaitForItself(n *Node) bool {
	r, _ := parseSyncStandbyNames(n.Names) // an empty list has no name
	return containsFold(r.names, n.Name) && in.listsTooFewNodes(n.Names, n)
}

// replaceOwnStandbyName returns the list of n, without n's name and with the former leader and its standbys at the end. The other
// standbys keep their priority and number, since the lists may differ on purpose. If the former leader listed itself too, or
// the name is shared, that name is no sign of a copy.
func (in *Input) replaceOwnStandbyName(sync Sync, n *Node) string {
	own, _ := parseSyncStandbyNames(n.Names) // an empty list has no name
	former, _ := parseSyncStandbyNames(sync.Names)
	shared := slices.ContainsFunc(in.Nodes, func(o Node) bool { return o.Address != n.Address && strings.EqualFold(o.Name, n.Name) })
	missing := slices.DeleteFunc(append([]string{strings.ToLower(sync.Own)}, former.names...), own.matchesStandbyName)
	if !containsFold(own.names, n.Name) || len(missing) == 0 || sync.Own == "" || former.matchesStandbyName(sync.Own) || shared {
		return n.Names
	}
	own.names = append(own.names, missing...)
	return own.formatForNewLeader(n.Name, "")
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
	trial := *in
	trial.Decree.Change = in.newLeaderChange(Failover, "")
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Seen == 0 {
			return nil // its name is unknown
		}
		if !in.isNowFollower(n) || n.Priority == NeverPromote || trial.syncStandbyNamesForNewLeader(n) != n.Names {
			continue
		}
		if in.listsTooFewNodes(n.Names, n) {
			all = append(all, Concern{
				n.Address, fmt.Sprintf("may be unable to commit as the leader: its synchronous_standby_names is %s, which lists too few of the other nodes", n.Names),
				"correct that setting there, or the cluster_name of the other servers",
			})
		}
	}
	return all
}
