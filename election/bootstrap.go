package election

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// bootstrapState is the stored record of how this proxy's cluster was bootstrapped.
//
// A cluster is bootstrapped once. The initial voter with the smallest ID, called the founder, sends
// the others a proposal that lists the voters and their Raft IDs. Each voter accepts proposals from
// only one founder. Once all have accepted, the founder writes the initial state, and the others
// receive it through Raft. Two groups that share a member can therefore never both bootstrap.
type bootstrapState struct {
	Number  uint64 `json:"number"`  // the random number that identifies this proxy's data directory and serves as its Raft ID
	Cluster uint64 `json:"cluster"` // the cluster that this proxy's data directory belongs to; 0 if none yet
	// Raft ID of the proxy whose proposal to bootstrap a cluster this proxy has accepted; 0 if none
	Founder uint64 `json:"founder"`
	Serial  uint64 `json:"serial"` // serial number of the bootstrap proposal that this proxy has accepted
}

// proposal lists the initial voters of a new cluster. It is sent by the proxy that bootstraps the
// cluster (the founder).
type proposal struct {
	Serial uint64            `json:"serial"`
	Voters map[uint64]string `json:"voters"`
}

// bootstrapAcceptance is a voter's message that it accepts a proposal to bootstrap a cluster.
type bootstrapAcceptance struct {
	Serial uint64 `json:"serial"`
}

// pendingProposal is the state of the proxy that bootstraps a cluster, while it waits for the
// voters to accept its proposal.
type pendingProposal struct {
	proposal
	acceptedBy map[uint64]bool
	nextSend   time.Duration // when to resend the proposal to the voters that have not accepted it
}

// deriveClusterID derives a cluster's number from the Raft ID of the proxy that bootstraps it and the
// serial number of that proxy's proposal.
func deriveClusterID(founder, serial uint64) uint64 {
	b := binary.BigEndian.AppendUint64(nil, founder)
	h := sha256.Sum256(binary.BigEndian.AppendUint64(b, serial))
	return binary.BigEndian.Uint64(h[:]) | 1
}

// mayJoin reports whether a proxy that belongs to no cluster yet may join the given one. Once it
// has accepted a bootstrap proposal, it may join only that proposal's cluster.
func (f bootstrapState) mayJoin(cluster uint64) bool {
	return f.Founder == 0 || cluster == deriveClusterID(f.Founder, f.Serial)
}

// joinCluster records on disk that this proxy belongs to the given cluster.
func (c *stateMachine) joinCluster(cluster uint64) {
	c.bootstrap.Cluster, c.self.cluster = cluster, cluster
	c.persistBootstrapState()
	c.out.stateChanged = true
}

func (c *stateMachine) persistBootstrapState() {
	f := c.bootstrap
	c.out.persist = append(c.out.persist, diskWrite{bootstrap: &f})
}

// initialVoters returns the voters with which to bootstrap the cluster, keyed by Raft ID. If the
// cluster cannot be bootstrapped yet, the second result says why.
func (c *stateMachine) initialVoters() (voters map[uint64]string, missing string) {
	present := map[string]uint64{c.self.id: c.self.number}
	for _, p := range sortedPeers(c.members) {
		if p.cluster != 0 {
			return nil, fmt.Sprintf("the other proxies already form a cluster: run lsnproxy voter remove %s, then lsnproxy voter add %s; if they have no coordinator, run lsnproxy status on %s for advice",
				c.self.id, c.self.id, p.id)
		}
		if !p.gone {
			present[p.id] = p.number
		}
	}
	names := c.voters
	if c.expect > 0 {
		if len(present) < c.expect || len(present) >= 2*c.expect {
			return nil, fmt.Sprintf("%d proxies are present; the bootstrap needs at least %d, and fewer than twice that number", len(present), c.expect)
		}
		names = slices.Sorted(maps.Keys(present))[:c.expect]
	}
	voters = map[uint64]string{}
	var absent []string
	for _, name := range names {
		if number, ok := present[name]; ok {
			voters[number] = name
		} else {
			absent = append(absent, name)
		}
	}
	if len(absent) > 0 {
		return nil, "the bootstrap is waiting for " + strings.Join(absent, ", ")
	}
	if len(voters) == 0 {
		return nil, "this proxy cannot bootstrap a cluster: neither the voters nor their expected number is configured"
	}
	return voters, ""
}

// tryBootstrap advances the bootstrap if this proxy is the founder, that is, the initial voter with
// the smallest ID. It sends the list of voters to the others, and creates the cluster once all have
// accepted it.
func (c *stateMachine) tryBootstrap() {
	if c.self.cluster != 0 || c.diskFailure != nil || c.bootstrap.Founder != 0 && c.bootstrap.Founder != c.self.number {
		return
	}
	voters, missing := c.initialVoters()
	if missing != "" || voters[c.self.number] == "" || slices.Min(slices.Collect(maps.Values(voters))) != c.self.id {
		return
	}
	a := &c.pendingProposal
	if !maps.Equal(a.Voters, voters) {
		c.bootstrap.Founder, c.bootstrap.Serial = c.self.number, c.bootstrap.Serial+1
		c.persistBootstrapState()
		*a = pendingProposal{proposal{c.bootstrap.Serial, voters}, map[uint64]bool{c.self.number: true}, 0}
	}
	if len(a.acceptedBy) == len(a.Voters) {
		c.finishBootstrap()
		return
	}
	if c.now < a.nextSend {
		return
	}
	a.nextSend = c.now + c.election
	for _, number := range slices.Sorted(maps.Keys(voters)) {
		if !a.acceptedBy[number] {
			c.queueJSONMessage(voters[number], kindBootstrapProposal, a.proposal)
		}
	}
}

// handleBootstrapProposal accepts another proxy's proposal to bootstrap a cluster, unless this proxy has
// already accepted one from a different proxy.
func (c *stateMachine) handleBootstrapProposal(from peer, p proposal) {
	f := &c.bootstrap
	if c.self.cluster != 0 || !c.proposalMatchesConfig(from, p) {
		return
	}
	// This proxy may abandon its own bootstrap proposal and accept another. Its own proposal can
	// then never complete.
	own := f.Founder == c.self.number
	again := f.Founder == from.number && f.Serial <= p.Serial
	if f.Founder != 0 && !own && !again {
		return
	}
	if f.Founder != from.number || f.Serial != p.Serial {
		f.Founder, f.Serial = from.number, p.Serial
		c.pendingProposal = pendingProposal{}
		c.persistBootstrapState()
		c.out.stateChanged = true
	}
	c.queueJSONMessage(from.id, kindBootstrapAcceptance, bootstrapAcceptance{p.Serial})
}

// proposalMatchesConfig reports whether a proposal includes this proxy, comes from the voter with the
// smallest ID, and matches the configured voters.
func (c *stateMachine) proposalMatchesConfig(from peer, p proposal) bool {
	names := slices.Sorted(maps.Values(p.Voters))
	if p.Voters[c.self.number] != c.self.id || p.Voters[from.number] != from.id || names[0] != from.id {
		return false
	}
	if c.expect > 0 {
		return len(names) == c.expect
	}
	return slices.Equal(names, slices.Sorted(slices.Values(c.voters)))
}

// handleBootstrapAcceptance records that a voter has accepted this proxy's proposal to bootstrap the cluster.
func (c *stateMachine) handleBootstrapAcceptance(from peer, acceptance bootstrapAcceptance) {
	a := &c.pendingProposal
	if a.Voters[from.number] == from.id && a.Serial == acceptance.Serial && c.bootstrap.Founder == c.self.number {
		a.acceptedBy[from.number] = true
	}
}

// finishBootstrap creates the cluster after all initial voters have accepted this proxy's bootstrap
// proposal.
func (c *stateMachine) finishBootstrap() {
	r := replicatedState{Voters: c.pendingProposal.Voters, Hold: c.hold}
	c.initCluster(r, deriveClusterID(c.bootstrap.Founder, c.bootstrap.Serial))
}

// initCluster starts a new cluster's Raft log with r as the initial state, and campaigns for
// leadership.
func (c *stateMachine) initCluster(r replicatedState, cluster uint64) {
	s := &pb.Snapshot{Data: r.encode(), Metadata: &pb.SnapshotMetadata{
		Index: new(uint64(1)), Term: new(uint64(1)),
		ConfState: &pb.ConfState{Voters: slices.Sorted(maps.Keys(r.Voters)), AutoLeave: new(false)},
	}}
	hard := &pb.HardState{Term: new(uint64(1)), Vote: new(uint64), Commit: new(uint64(1))}
	must(c.storage.ApplySnapshot(s))
	must(c.storage.SetHardState(hard))
	c.out.persist = append(c.out.persist, diskWrite{snapshot: s, clearEntries: true, hardState: hard})
	c.pendingProposal = pendingProposal{}
	c.joinCluster(cluster)
	c.startRaft()
	c.runWithRaftPanicRecovery(func() { _ = c.raft.Campaign() })
}

// initStandalone creates a cluster with this proxy as the only voter. After a take-over it
// continues with the old process's state.
func (c *stateMachine) initStandalone(handover *handoverState) {
	r, cluster := replicatedState{}, deriveClusterID(c.self.number, 1)
	if handover != nil && handover.Record != nil {
		r, cluster = *handover.Record, handover.Cluster
		r.SyncSet.Term = 1 // the new Raft log begins in term 1
	}
	r.Voters, r.Hold = map[uint64]string{c.self.number: c.self.id}, max(r.Hold, c.hold)
	c.initCluster(r, cluster)
}

// setMembers replaces the other members with the latest list from gossip.
func (c *stateMachine) setMembers(members map[string]peer) {
	c.members = members
	c.out.stateChanged = true
}

// handleMessage handles an untrusted message from the network.
func (c *stateMachine) handleMessage(b []byte) {
	h, body, err := decodeMessage(b)
	// Ignore invalid messages and messages that carry this proxy's own ID. The exception is an old
	// process that has been replaced by a new one: the two share one ID.
	if err != nil || h.name == c.self.id && !c.sharing.isGuest {
		return
	}
	if c.diskFailure != nil && c.handleMessageWithoutDisk(h, body) {
		return
	}
	from := peer{id: h.name, number: h.sender, cluster: h.cluster}
	switch h.kind {
	case kindBootstrapProposal:
		decodeAndHandle(body, func(p proposal) { c.handleBootstrapProposal(from, p) })
		return
	case kindBootstrapAcceptance:
		decodeAndHandle(body, func(p bootstrapAcceptance) { c.handleBootstrapAcceptance(from, p) })
		return
	case kindForward:
		c.out.received = append(c.out.received, delivery{h.name, body})
		return
	}
	if h.kind == kindNotice && c.maySwitchCluster(h.cluster) {
		c.notice = receivedNotice{}
		c.joinCluster(h.cluster)
	}
	if h.cluster == 0 || c.self.cluster != 0 && h.cluster != c.self.cluster ||
		c.self.cluster == 0 && !c.bootstrap.mayJoin(h.cluster) {
		return
	}
	switch h.kind {
	case kindRaft:
		c.handleRaftMessage(h, body)
	case kindNotice:
		c.joinClusterIfNone(h.cluster)
		decodeAndHandle(body, func(n notice) { c.applyCoordinatorUpdate(h.name, n) })
	case kindLeaseGrant:
		decodeAndHandle(body, func(g leaseGrant) {
			if _, own := c.client.sentAt[g.Nonce]; !own {
				// This process has no matching lease request. The grant has arrived late, or is
				// meant for the old process that this one has replaced.
				c.sendToOldProcess(h.name, kindLeaseGrant, g)
				return
			}
			c.handleLeaseGrant(g)
		})
	case kindLeaseRequest:
		decodeAndHandle(body, func(a leaseRequest) { c.handleLeaseRequest(from, a) })
	}
}

// joinClusterIfNone joins the given cluster if this proxy does not belong to one yet.
func (c *stateMachine) joinClusterIfNone(cluster uint64) {
	if c.self.cluster == 0 {
		c.joinCluster(cluster)
	}
}

func (c *stateMachine) handleRaftMessage(h header, body []byte) {
	last, err := c.storage.LastIndex()
	must(err)
	m, err := decodeRaftMessage(body, c.self.number, h.sender, last)
	if err != nil {
		return
	}
	c.joinClusterIfNone(h.cluster)
	if len(c.names) < maxHolders {
		c.names[h.sender] = h.name
	}
	c.runWithRaftPanicRecovery(func() { _ = c.raft.Step(m) }) // an error only means an unexpected message
}

// decodeAndHandle decodes a JSON body and passes the value to do. It ignores an invalid body.
func decodeAndHandle[T any](body []byte, do func(T)) {
	var v T
	if json.Unmarshal(body, &v) == nil {
		do(v)
	}
}

// queueJSONMessage queues a message with v encoded as JSON.
func (c *stateMachine) queueJSONMessage(to string, k kind, v any) {
	c.queueMessage(to, k, mustMarshalJSON(v))
}

func (c *stateMachine) queueMessage(to string, k kind, body []byte) {
	h := header{kind: k, cluster: c.self.cluster, sender: c.self.number, name: c.self.id}
	c.out.send = append(c.out.send, outgoingMessage{to: to, body: encodeMessage(h, body)})
}
