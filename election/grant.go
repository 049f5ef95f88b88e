package election

import (
	"encoding/binary"
	"encoding/json"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// coordinator is what the coordinator remembers for as long as it is one.
type coordinator struct {
	term               uint64        // of its office; 0: this proxy is none
	since              time.Duration // took office
	holders            map[holderID]*leaseHolder
	pending            []pendingLease // asked for, and a majority is being asked who leads
	reads              uint64         // number of the latest such question
	lastNotice         time.Duration
	holdProposed       bool // a longer hold has been proposed
	voterChangePending bool // a change of voters was proposed and is not applied yet
}

// holderID is one process. Another one of the same name is another holder.
type holderID struct {
	id          string
	incarnation uint64
}

// leaseHolder is what one process was granted and has told.
type leaseHolder struct {
	number       uint64
	acknowledged uint64
	leases       map[uint64]time.Duration // by epoch, when they have surely run out
	lastHeard    time.Duration
	report       json.RawMessage
	reportedAt   time.Duration
}

// pendingLease is a lease that was asked for.
type pendingLease struct {
	to        holderID
	nonce     uint64
	read      uint64
	index     uint64 // of the log, up to which the record must be applied
	confirmed bool
}

// Bounds on what others can make a coordinator remember.
const (
	maxHolders = 1024
	maxPending = 4096
)

// handleLeaseRequest takes an asking for a lease. That this proxy leads is confirmed by a
// majority after the asking, and so long after the lease began to run.
func (c *core) handleLeaseRequest(from peer, a leaseRequest) {
	if c.coordinator.term == 0 || !c.isRaftLeader() {
		return
	}
	id := holderID{from.id, a.Incarnation}
	h := c.holderFor(id)
	if h == nil {
		return
	}
	h.number, h.lastHeard = from.number, c.now
	h.acknowledged = max(h.acknowledged, a.Acknowledged)
	if len(a.Report) > 0 && len(a.Report) <= MaxReport {
		h.report, h.reportedAt = a.Report, c.now
	}
	if a.Released {
		delete(c.coordinator.holders, id)
		return
	}
	if c.standalone && id.incarnation == c.self.incarnation || len(c.coordinator.pending) >= maxPending {
		return
	}
	c.coordinator.reads++
	p := pendingLease{to: id, nonce: a.Nonce, read: c.coordinator.reads}
	if c.bugs.skipReadIndex {
		p.confirmed = true
		c.coordinator.pending = append(c.coordinator.pending, p)
		return
	}
	c.coordinator.pending = append(c.coordinator.pending, p)
	c.recoverRaftPanic(func() { c.raft.ReadIndex(binary.BigEndian.AppendUint64(nil, p.read)) })
}

// holderFor finds or makes what is remembered of one process; nil if that is too much.
func (c *core) holderFor(id holderID) *leaseHolder {
	all := c.coordinator.holders
	if h := all[id]; h != nil {
		return h
	}
	if len(all) >= maxHolders {
		for old, h := range all {
			if c.now-h.lastHeard > 2*c.state.Hold { // its leases are over
				delete(all, old)
			}
		}
		if len(all) >= maxHolders {
			return nil
		}
	}
	h := &leaseHolder{leases: map[uint64]time.Duration{}}
	all[id] = h
	return h
}

// confirmLeaseRequests notes that a majority took this proxy for the leader after a lease
// was asked for.
func (c *core) confirmLeaseRequests(r raft.ReadState) {
	for i := range c.coordinator.pending {
		p := &c.coordinator.pending[i]
		if len(r.RequestCtx) == 8 && p.read == binary.BigEndian.Uint64(r.RequestCtx) {
			p.confirmed, p.index = true, r.Index
		}
	}
}

// grantConfirmedLeases grants what may be granted.
func (c *core) grantConfirmedLeases() {
	if c.coordinator.term == 0 || !c.isCoordinator() {
		return
	}
	c.proposeLongerHold()
	left := c.coordinator.pending[:0]
	for _, p := range c.coordinator.pending {
		if p.confirmed && p.index <= c.applied {
			c.grantLease(p)
		} else {
			left = append(left, p)
		}
	}
	c.coordinator.pending = left
	if c.coordinator.lastNotice == 0 {
		c.sendNotices()
	}
}

// grantLease grants a lease under the decree that stands, or tells that it has no leader.
func (c *core) grantLease(p pendingLease) {
	h := c.coordinator.holders[p.to]
	if h == nil {
		return // released meanwhile
	}
	d := c.state.Decree
	d.Plan = nil
	g := leaseGrant{Nonce: p.nonce, Lease: int64(c.maxLeaseDuration()), Decree: d}
	for epoch, until := range h.leases {
		if until <= c.now {
			delete(h.leases, epoch)
		}
	}
	if d.Leader != "" {
		h.leases[d.Epoch] = c.now + c.state.Hold
	}
	if p.to == (holderID{c.self.id, c.self.incarnation}) {
		c.handleLeaseGrant(g)
		return
	}
	if p.to.id == c.self.id {
		c.sendToGuest(c.self.id, kindLeaseGrant, g) // to another process of this seat
		return
	}
	c.send(p.to.id, kindLeaseGrant, g)
}

// maxLeaseDuration is the longest lease that every coordinator after this one will wait for.
func (c *core) maxLeaseDuration() time.Duration {
	if c.hold <= c.state.Hold {
		return c.lease
	}
	return time.Duration(float64(c.state.Hold) * (float64(c.lease) / float64(c.hold)))
}

// proposeLongerHold has longer leases recorded before they are granted.
func (c *core) proposeLongerHold() {
	if c.hold > c.state.Hold && !c.coordinator.holdProposed {
		c.coordinator.holdProposed = true
		c.propose(command{Hold: &c.hold})
	}
}

// isFenced reports whether nobody writes under a decree before that of epoch.
func (c *core) isFenced(epoch uint64) bool {
	if !c.isCoordinator() || c.state.Decree.Epoch < epoch {
		return false
	}
	if l := c.client.lease; c.standalone && c.client.acknowledged < epoch && l.epoch < epoch && c.now < l.until {
		return false
	}
	if c.standalone && !c.sharing.hasGuest {
		return true
	}
	if c.coordinator.term == 0 || c.now < c.coordinator.since+c.state.Hold && !c.bugs.skipLeaseWait {
		return false // anybody may hold a lease of an earlier coordinator
	}
	for _, h := range c.coordinator.holders {
		if h.acknowledged >= epoch {
			continue
		}
		for e, until := range h.leases {
			if e < epoch && c.now < until {
				return false
			}
		}
	}
	return true
}

// sendNotices tells the members that do not vote how things stand: now and then, and at
// once when the decree has changed.
func (c *core) sendNotices() {
	if c.coordinator.term == 0 || !c.isCoordinator() || c.coordinator.lastNotice != 0 && c.now < c.coordinator.lastNotice+c.election/2 {
		return
	}
	c.coordinator.lastNotice = max(c.now, 1)
	d := c.state.Decree
	d.Plan = nil
	n := notice{Term: c.coordinator.term, Decree: d, Voters: c.state.Voters, Maintenance: c.state.Maintenance}
	for _, p := range sortedPeers(c.members) {
		if _, votes := c.state.Voters[p.number]; !votes && !p.gone {
			c.send(p.id, kindNotice, n)
		}
	}
}

// submitCommand proposes a command. Its outcome comes among the effects.
func (c *core) submitCommand(x command) requestID {
	c.requests++
	x.ID = requestID{c.self.incarnation, c.requests}
	c.waiting[x.ID] = struct{}{}
	if !c.isCoordinator() {
		c.completeRequest(x.ID, ErrNotCoordinator)
	} else if x.Decide != nil && !c.state.Decree.Equal(x.Decide.From) {
		c.completeRequest(x.ID, ErrChanged) // no need to ask anybody
	} else if err := c.propose(x); err != nil {
		c.completeRequest(x.ID, err)
	}
	return x.ID
}

func (c *core) propose(x command) (err error) {
	c.recoverRaftPanic(func() { err = c.raft.Propose(marshalJSON(x)) })
	return err
}

// proposeVoterChange proposes a change of voters. Its outcome comes among the effects. Raft would put
// nothing in the place of a second one while the first is not applied, and tell nobody.
func (c *core) proposeVoterChange(t pb.ConfChangeType, number uint64, name string) requestID {
	c.requests++
	x := command{ID: requestID{c.self.incarnation, c.requests}, Voter: name}
	c.waiting[x.ID] = struct{}{}
	if !c.isCoordinator() {
		c.completeRequest(x.ID, ErrNotCoordinator)
		return x.ID
	}
	if c.coordinator.voterChangePending {
		c.completeRequest(x.ID, ErrVoting)
		return x.ID
	}
	c.coordinator.voterChangePending = true
	var err error
	c.recoverRaftPanic(func() {
		err = c.raft.ProposeConfChange(&pb.ConfChange{Type: t.Enum(), NodeId: new(number), Context: marshalJSON(x)})
	})
	if err != nil {
		c.coordinator.voterChangePending = false
		c.completeRequest(x.ID, err)
	}
	return x.ID
}
