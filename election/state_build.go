package election

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// buildState returns a new State, built from the state machine and the gossip member list.
func (n *Node) buildState(c *stateMachine) *State {
	members := map[string]Member{}
	self := Member{
		ID: n.options.ID, Version: n.options.Version, Client: n.options.Client, Cancel: n.options.Cancel, HTTP: n.options.HTTP,
		Health: Alive, Since: n.began,
	}
	if n.gossip != nil {
		self.Address = n.gossip.address()
		members, _ = n.gossip.snapshotMembers()
	}
	members[self.ID] = self
	voters := c.knownVoters()
	s := &State{
		Coordinator: c.coordinatorID(), Coordinates: c.isCoordinator(), Term: c.raft.BasicStatus().GetTerm(),
		Decree: c.client.decree, Failovers: c.state.Failovers, Trouble: c.describeElectionProblem(), Maintenance: c.state.Maintenance,
		SyncSet: c.state.SyncSet.Value, Dead: c.knownDeadServers(), Unchecked: c.knownUncheckedServers(),
	}
	if c.hasRecentCoordinatorUpdate() {
		s.Maintenance = c.notice.maintenance
	}
	if n.gossip != nil {
		s.LinkFaults = n.gossip.listLinkFaults()
	}
	if c.diskFailure != nil {
		s.DiskError = c.diskFailure.describe()
	}
	s.Quorum = s.Coordinator != ""
	s.Term = max(s.Term, c.notice.term)
	for number, id := range voters {
		present := number == c.self.number || c.members[id].number == number && !c.members[id].gone
		s.Voters = append(s.Voters, Voter{ID: id, Present: present})
		if m, ok := members[id]; ok && (present || c.members[id].number == number) { // a failed voter keeps its vote
			m.Votes = true
			members[id] = m
		}
	}
	slices.SortFunc(s.Voters, func(a, b Voter) int { return cmp.Compare(a.ID, b.ID) })
	s.Members = slices.SortedFunc(maps.Values(members), func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	s.Self = members[self.ID]
	if s.Coordinates && c.standalone {
		s.ConfirmedUntil = n.began.Add(forever / 2)
	} else if s.Coordinates {
		s.ConfirmedUntil = n.began.Add(c.client.confirmedUntil)
	}
	if l := c.client.lease; l.until != 0 {
		s.Lease = Lease{Epoch: l.epoch, Until: n.began.Add(min(l.until, forever/2)), Retiring: l.epoch != c.client.decree.Epoch}
	}
	return s
}

// knownVoters returns the voters' IDs, keyed by Raft ID. They come from the coordinator's latest
// update to non-voting members if that is current, and otherwise from the replicated state.
func (c *stateMachine) knownVoters() map[uint64]string {
	if c.hasRecentCoordinatorUpdate() {
		return c.notice.voters
	}
	if len(c.state.Voters) == 0 { // this proxy has never received the replicated state
		return c.notice.voters
	}
	return c.state.Voters
}

// hasRecentCoordinatorUpdate reports whether this proxy, as a non-voting member, has an unexpired
// state update from the coordinator, sent in this proxy's Raft term or a later one.
func (c *stateMachine) hasRecentCoordinatorUpdate() bool {
	return c.notice.from != "" && c.notice.term >= c.raft.BasicStatus().GetTerm()
}

// describeElectionProblem returns the text of State.Trouble: why there is no coordinator, or why this proxy
// has lost its vote.
func (c *stateMachine) describeElectionProblem() string {
	if c.diskFailure != nil {
		return c.diskFailure.describe()
	}
	if c.sharing.isGuest {
		if c.coordinatorID() == "" {
			return "the new process that took over from this one reports no coordinator"
		}
		return ""
	}
	if c.self.cluster == 0 {
		if f := c.bootstrap.Founder; f != 0 && f != c.self.number {
			return "the bootstrap is waiting for " + cmp.Or(c.memberIDForRaftID(f), "another proxy") + ", to which this one has promised its vote"
		}
		_, missing := c.initialVoters()
		return missing
	}
	voters := c.knownVoters()
	if c.coordinatorID() != "" {
		if _, votes := voters[c.self.number]; !votes && slices.Contains(slices.Collect(maps.Values(voters)), c.self.id) {
			return fmt.Sprintf("this proxy lost its vote with its data directory: run lsnproxy voter remove %s, then lsnproxy voter add %s", c.self.id, c.self.id)
		}
		return ""
	}
	if other := c.findMemberOfOtherCluster(); other != "" {
		return fmt.Sprintf("no coordinator, and %s is in another cluster: to join that cluster, start this proxy with an empty cluster.data, then run lsnproxy voter add %s",
			other, c.self.id)
	}
	present, absent := c.splitVotersByLiveness()
	if len(absent) == 0 {
		return "no coordinator yet"
	}
	why := fmt.Sprintf("no coordinator: of %d voters, these are unreachable: %s", len(voters), strings.Join(absent, ", "))
	if len(present) <= len(absent) {
		why += "; start them or, if they are permanently lost, run lsnproxy voter alone on " + c.pickProxyForQuorumRecovery(present)
	}
	return why
}

// splitVotersByLiveness returns the sorted IDs of the voters that gossip shows as alive, and of the
// others.
func (c *stateMachine) splitVotersByLiveness() (present, absent []string) {
	for number, id := range c.knownVoters() {
		if p := c.members[id]; number == c.self.number || p.number == number && !p.gone {
			present = append(present, id)
		} else {
			absent = append(absent, id)
		}
	}
	slices.Sort(present)
	slices.Sort(absent)
	return present, absent
}

// newCompletedRequest returns the ID of a new request that has already succeeded. Callers that need no
// Raft proposal use it, and report any error themselves.
func (c *stateMachine) newCompletedRequest() requestID {
	c.requests++
	id := requestID{c.self.incarnation, c.requests}
	c.waiting[id] = struct{}{}
	c.completeRequest(id, nil)
	return id
}
