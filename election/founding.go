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

// bootstrapState is what a storage remembers of how its cluster began.
//
// A cluster is founded once. The smallest of those who are to vote proposes them
// all, with the numbers of their storages; each promises itself to one founder
// and never to another; with every promise in hand the founder writes down the
// first record. Two groups that share a member can so never both be founded.
// The others get the record by raft, like any voter that is behind.
type bootstrapState struct {
	Number  uint64 `json:"number"`  // of this storage, drawn when it was made
	Cluster uint64 `json:"cluster"` // that it belongs to; 0: to none yet
	Founder uint64 `json:"founder"` // to whom it has promised itself; 0: to nobody
	Serial  uint64 `json:"serial"`  // of the proposal promised to
}

// proposal names those who are to vote.
type proposal struct {
	Serial uint64            `json:"serial"`
	Voters map[uint64]string `json:"voters"`
}

// promise answers one.
type promise struct {
	Serial uint64 `json:"serial"`
}

// pendingProposal is a proposal under way. Only its founder has one.
type pendingProposal struct {
	proposal
	promised map[uint64]bool
	nextSend time.Duration // to ask those who have not promised
}

// clusterNumber is the number of the cluster that a proposal founds.
func clusterNumber(founder, serial uint64) uint64 {
	b := binary.BigEndian.AppendUint64(nil, founder)
	h := sha256.Sum256(binary.BigEndian.AppendUint64(b, serial))
	return binary.BigEndian.Uint64(h[:]) | 1
}

// mayJoin reports whether a storage without a cluster may enter one: any, unless it
// has promised itself.
func (f bootstrapState) mayJoin(cluster uint64) bool {
	return f.Founder == 0 || cluster == clusterNumber(f.Founder, f.Serial)
}

// joinCluster makes this storage belong to a cluster for good.
func (c *core) joinCluster(cluster uint64) {
	c.bootstrap.Cluster, c.self.cluster = cluster, cluster
	c.persistBootstrap()
	c.out.stateChanged = true
}

func (c *core) persistBootstrap() {
	f := c.bootstrap
	c.out.persist = append(c.out.persist, diskWrite{bootstrap: &f})
}

// initialVoters gives those who are to found the cluster, by the numbers of their
// storages, once all of them are there; else whom it waits for.
func (c *core) initialVoters() (voters map[uint64]string, missing string) {
	present := map[string]uint64{c.self.id: c.self.number}
	for _, p := range sortedPeers(c.members) {
		if p.cluster != 0 {
			return nil, fmt.Sprintf("others have a cluster already: lsnproxy voter remove %s, then lsnproxy voter add %s; if nobody coordinates there, lsnproxy status on %s tells what to do",
				c.self.id, c.self.id, p.id)
		}
		if !p.gone {
			present[p.id] = p.number
		}
	}
	names := c.voters
	if c.expect > 0 {
		if len(present) < c.expect || len(present) >= 2*c.expect {
			return nil, fmt.Sprintf("%d proxies are here; the first start needs %d, and fewer than twice as many", len(present), c.expect)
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
		return nil, "the first start waits for " + strings.Join(absent, ", ")
	}
	if len(voters) == 0 {
		return nil, "this proxy founds no cluster: it names no voters and expects none"
	}
	return voters, ""
}

// tryBootstrap goes on with founding the cluster, if that is this proxy's to do.
func (c *core) tryBootstrap() {
	if c.self.cluster != 0 || c.bootstrap.Founder != 0 && c.bootstrap.Founder != c.self.number {
		return
	}
	voters, missing := c.initialVoters()
	if missing != "" || voters[c.self.number] == "" || slices.Min(slices.Collect(maps.Values(voters))) != c.self.id {
		return
	}
	a := &c.pendingProposal
	if !maps.Equal(a.Voters, voters) {
		c.bootstrap.Founder, c.bootstrap.Serial = c.self.number, c.bootstrap.Serial+1
		c.persistBootstrap()
		*a = pendingProposal{proposal{c.bootstrap.Serial, voters}, map[uint64]bool{c.self.number: true}, 0}
	}
	if len(a.promised) == len(a.Voters) {
		c.finishBootstrap()
		return
	}
	if c.now < a.nextSend {
		return
	}
	a.nextSend = c.now + c.election
	for _, number := range slices.Sorted(maps.Keys(voters)) {
		if !a.promised[number] {
			c.send(voters[number], kindPropose, a.proposal)
		}
	}
}

// handleProposal answers another's proposal.
func (c *core) handleProposal(from peer, p proposal) {
	f := &c.bootstrap
	if c.self.cluster != 0 || !c.matchesConfig(from, p) {
		return
	}
	own := f.Founder == c.self.number // our own proposal, which ends here: it lacks our promise
	again := f.Founder == from.number && f.Serial <= p.Serial
	if f.Founder != 0 && !own && !again {
		return
	}
	if f.Founder != from.number || f.Serial != p.Serial {
		f.Founder, f.Serial = from.number, p.Serial
		c.pendingProposal = pendingProposal{}
		c.persistBootstrap()
		c.out.stateChanged = true
	}
	c.send(from.id, kindPromise, promise{p.Serial})
}

// matchesConfig reports whether a proposal is one that this proxy was told to take part in.
func (c *core) matchesConfig(from peer, p proposal) bool {
	names := slices.Sorted(maps.Values(p.Voters))
	if p.Voters[c.self.number] != c.self.id || p.Voters[from.number] != from.id || names[0] != from.id {
		return false
	}
	if c.expect > 0 {
		return len(names) == c.expect
	}
	return slices.Equal(names, slices.Sorted(slices.Values(c.voters)))
}

// handlePromise counts a promise.
func (c *core) handlePromise(from peer, p promise) {
	a := &c.pendingProposal
	if a.Voters[from.number] == from.id && a.Serial == p.Serial && c.bootstrap.Founder == c.self.number {
		a.promised[from.number] = true
	}
}

// finishBootstrap writes down the first record: everybody has promised.
func (c *core) finishBootstrap() {
	r := replicatedState{Voters: c.pendingProposal.Voters, Hold: c.hold}
	c.initCluster(r, clusterNumber(c.bootstrap.Founder, c.bootstrap.Serial))
}

// initCluster begins a cluster's log with a record.
func (c *core) initCluster(r replicatedState, cluster uint64) {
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
	c.recoverRaftPanic(func() { _ = c.raft.Campaign() })
}

// initStandalone makes a cluster of this proxy alone, or goes on with the one that was left to it.
func (c *core) initStandalone(handover *handoverState) {
	r, cluster := replicatedState{}, clusterNumber(c.self.number, 1)
	if handover != nil && handover.Record != nil {
		r, cluster = *handover.Record, handover.Cluster
	}
	r.Voters, r.Hold = map[uint64]string{c.self.number: c.self.id}, max(r.Hold, c.hold)
	c.initCluster(r, cluster)
}

// setMembers takes what gossip says of the other members.
func (c *core) setMembers(members map[string]peer) {
	c.members = members
	c.out.stateChanged = true
}

// receive takes a message from the network, which may hold anything.
func (c *core) receive(b []byte) {
	h, body, err := decode(b)
	if err != nil || h.name == c.self.id && !c.sharing.isGuest { // whose host has the same name
		return
	}
	from := peer{id: h.name, number: h.sender, cluster: h.cluster}
	switch h.kind {
	case kindPropose:
		withDecoded(body, func(p proposal) { c.handleProposal(from, p) })
		return
	case kindPromise:
		withDecoded(body, func(p promise) { c.handlePromise(from, p) })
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
		c.receiveRaft(h, body)
	case kindNotice:
		c.joinIfUnassigned(h.cluster)
		withDecoded(body, func(n notice) { c.handleNotice(h.name, n) })
	case kindLeaseGrant:
		withDecoded(body, func(g leaseGrant) {
			if _, own := c.client.sentAt[g.Nonce]; !own {
				c.sendToGuest(h.name, kindLeaseGrant, g) // a guest's, or one that comes late
				return
			}
			c.handleLeaseGrant(g)
		})
	case kindLeaseRequest:
		withDecoded(body, func(a leaseRequest) { c.handleLeaseRequest(from, a) })
	}
}

// joinIfUnassigned has a storage without a cluster enter the one that speaks to it.
func (c *core) joinIfUnassigned(cluster uint64) {
	if c.self.cluster == 0 {
		c.joinCluster(cluster)
	}
}

func (c *core) receiveRaft(h header, body []byte) {
	last, err := c.storage.LastIndex()
	must(err)
	m, err := decodeRaft(body, c.self.number, h.sender, last)
	if err != nil {
		return
	}
	c.joinIfUnassigned(h.cluster)
	if len(c.names) < maxHolders {
		c.names[h.sender] = h.name
	}
	c.recoverRaftPanic(func() { _ = c.raft.Step(m) }) // an error is that of a message out of place
}

// withDecoded decodes a body and hands it on, if it is what it should be.
func withDecoded[T any](body []byte, do func(T)) {
	var v T
	if json.Unmarshal(body, &v) == nil {
		do(v)
	}
}

// send sends a message of ours, sendRaw one that is encoded.
func (c *core) send(to string, k kind, v any) { c.sendRaw(to, k, marshalJSON(v)) }

func (c *core) sendRaw(to string, k kind, body []byte) {
	h := header{kind: k, cluster: c.self.cluster, sender: c.self.number, name: c.self.id}
	c.out.send = append(c.out.send, outgoing{to: to, body: encode(h, body)})
}
