package failover

import (
	"fmt"
	"slices"
	"strings"
)

// explainSyncCommitRisk returns the reason why the candidate for promotion may lack a commit that
// synchronous standbys confirmed, or "" if it has all such commits.
//
// With FIRST n or ANY n, each commit is on at least n of the listed standbys, but the set varies
// from commit to commit. If fewer than n of those standbys have an unknown LSN or were replaced,
// then a standby with a known LSN has the commit. So does any node on the same timeline with at
// least that LSN.
//
// One risk remains. Between two checks of the leader, a disconnected standby may reconnect, be the
// only one to confirm a commit, and be lost together with the leader. Checks are therefore frequent
// while a standby is disconnected; see checksPerTimeout.
func (in *Input) explainSyncCommitRisk(best *Node) string {
	c := in.Decree.Change
	sync := in.latestSyncReplicationState(c)
	rule, ok := parseSyncStandbyNames(sync.Names)
	leaderGivenUp := in.isLossAccepted(Standby{Address: c.Old})
	written := max(sync.Least, sync.Complete) // a disk snapshot has the marker slot too
	switch {
	case !sync.Seen:
		return c.Old + " was never asked for its synchronous standbys"
	case c.Covered != 0 && best.Received >= c.Covered:
		return "" // the candidate has as much WAL as an earlier target, which had every commit
	case in.hasReceivedAtLeast(sync.Identity, written) || in.isCoveredBy(best, Standby{Identity: sync.Identity, Replayed: written}):
		return "" // the former leader is now a follower and still has its WAL
	case !ok:
		return c.Old + " had no synchronous standby (synchronous_standby_names was empty)"
	case sync.checkedAt() == 0:
		return "only a proxy of an older version has seen the synchronous standbys of " + c.Old
	case best.Received < sync.Least && !leaderGivenUp:
		return fmt.Sprintf("%s has received up to %v, and what %s had committed up to %v may be elsewhere", best.Address, best.Received, c.Old, sync.Least)
	}
	var missing []string
	var counted []Standby
	check := func(s Standby, note string) {
		switch {
		case in.hasReceivedAtLeast(s.Identity, s.Replayed), in.isCoveredBy(best, s), in.isFormerLeader(s.Identity):
		case in.isLossAccepted(s):
		case leaderGivenUp && in.findDeclaration(s) == nil && !in.isUnreachableNode(s): // there is no node to wait for, or to declare dead
		case rule.count == 1 && slices.ContainsFunc(counted, func(o Standby) bool { return o.Identity.isSameServer(s.Identity) }): // named already
		default:
			missing, counted = append(missing, in.describeStandby(s)+note), append(counted, s)
		}
	}
	for _, s := range sync.Standbys {
		if s.Shared {
			s.Replayed = 0
		}
		if s.Left == 0 || s.Left > best.Received {
			check(s, "")
		}
	}
	basis := fmt.Sprintf("%s waited for %s", c.Old, sync.Names)
	if sync.StoredAt != 0 {
		basis, rule.count = basis+" when that was last stored, so every node is needed", 1
		for _, s := range in.serversRequiredByStoredSync(sync) {
			check(s, "")
		}
	} else {
		for _, s := range c.Returned {
			check(s, ", which may have come back just before")
		}
	}
	if len(missing) < rule.count {
		return ""
	}
	why := fmt.Sprintf("%s; a commit that was acknowledged may be only with %s: start what is down", basis, strings.Join(missing, " and "))
	if c.Restored == "" {
		why += ", or " + c.Old + in.qualifyLeaderStart()
	}
	return why
}

// isCoveredBy reports whether the standby is still the same server, and has no more WAL than the
// candidate. The standby need not be promotable. For example, it may still be on the previous
// timeline because it has only just reconnected.
func (in *Input) isCoveredBy(candidate *Node, s Standby) bool {
	found := false
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !n.Identity.isSameServer(s.Identity) {
			continue
		}
		if !in.inCluster(n) || !n.isReachable() || !n.Follower || n.Unread || n.Timeline > candidate.Timeline ||
			n.Received < s.Replayed || n.Received > candidate.Received || in.isRestoredFollower(n) {
			return false
		}
		found = true
	}
	return found
}

// isFormerLeader reports whether the server still runs as the leader of an older timeline, and so
// has never been a standby of the leader that is being replaced.
func (in *Input) isFormerLeader(id Identity) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return n.isReachable() && !n.Follower && n.Timeline < in.Decree.Change.Timeline && n.Identity.isSameServer(id)
	})
}

// isUnreachableNode reports whether the standby may be one of the nodes that do not respond.
func (in *Input) isUnreachableNode(s Standby) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return !n.isReachable() && !n.Dead && (n.Address == s.Address || in.lastKnownIdentity(n.Address).isSameServer(s.Identity) ||
			s.Identity == Identity{} && s.Address == "" && (n.Name == "" || strings.EqualFold(n.Name, s.Name)))
	})
}

// describeStandby returns the standby's name and address for use in a message.
func (in *Input) describeStandby(s Standby) string {
	address, note := s.Address, ""
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.Identity.isSameServer(s.Identity) || !n.isReachable() && in.lastKnownIdentity(n.Address).isSameServer(s.Identity) {
			address = n.Address
		}
	}
	if d := in.findDeclaration(s); d != nil {
		address, note = d.Address, ", declared dead"
	} else if n := in.nodeAt(address); n != nil && n.isReachable() && !n.Identity.isSameServer(s.Identity) {
		note = ", which may not be the server that it was"
	}
	switch {
	case address == s.Name:
		return address + note
	case address != "":
		return fmt.Sprintf("%s (%s%s)", s.Name, address, note)
	case s.Identity == Identity{}:
		return s.Name + " (which is none of the nodes, or one of several by that name)"
	}
	return s.Name + " (which does not answer, or is not the server that it was)"
}

// latestSyncReplicationState returns the newest synchronous replication state of the former leader
// that any proxy has seen, or the stored state if that is newer.
func (in *Input) latestSyncReplicationState(c *Change) Sync {
	last := c.Sync
	if c.Phase == Promotion && c.Target == c.Old {
		return last // newer reports on that address may describe the promoted server
	}
	for _, s := range in.Sights {
		if s.Leader == c.Old && s.Timeline == c.Timeline && s.Sync.Seen && (!last.Seen || s.Sync.isNewerThan(last)) {
			last = s.Sync
		}
	}
	if stored := in.storedSyncOf(c.Old, c.Timeline); stored.Seen && (!last.Seen || stored.isNewerThan(last)) {
		last = stored
	}
	if !last.Seen {
		last = in.recoverSyncFromOldLeader(c)
	}
	return in.completeIdentities(last, c.Old, c.Timeline)
}

// completeIdentities returns a copy of s with the identities that other health checks supply. The
// proxy with the newest check may know the least: it may have just started, or not yet have checked
// a standby that has just connected or has just been given its marker slot.
func (in *Input) completeIdentities(s Sync, leader string, timeline uint32) Sync {
	var others []Sync
	if c := in.Decree.Change; c != nil && c.Old == leader && c.Timeline == timeline {
		others = append(others, c.Sync)
	}
	for _, o := range in.Sights {
		if o.Leader == leader && o.Timeline == timeline {
			others = append(others, o.Sync)
		}
	}
	var known []Identity
	for i := range in.Nodes {
		known = append(known, in.Nodes[i].Identity, in.storedIdentity(in.Nodes[i].Address))
	}
	s.Standbys = slices.Clone(s.Standbys)
	for _, other := range others {
		known = append(known, other.Identity)
		for _, o := range other.Standbys {
			known = append(known, o.Identity)
			i := slices.IndexFunc(s.Standbys, func(s Standby) bool {
				return s.Identity == Identity{} && !s.Shared && s.PID != 0 && s.PID == o.PID && s.Name == o.Name
			})
			if i >= 0 && !o.Shared && other.Identity.hasSameStartTime(s.Identity) { // the same WAL sender process
				s.Standbys[i].Identity = o.Identity
			}
		}
	}
	addMarker := func(id *Identity) {
		if i := slices.IndexFunc(known, func(o Identity) bool { return o.Mark != "" && o.hasSameStartTime(*id) }); i >= 0 && id.Mark == "" {
			id.Mark = known[i].Mark
		}
	}
	addMarker(&s.Identity)
	for i := range s.Standbys {
		addMarker(&s.Standbys[i].Identity)
	}
	return s
}
