package election

import (
	"encoding/binary"
	"encoding/json"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// coordinator is the in-memory state that a proxy keeps while it is the Raft leader. It is not
// replicated.
type coordinator struct {
	term       uint64 // the Raft term; 0 if this proxy is not the Raft leader
	holders    map[holderID]*leaseHolder
	pending    []pendingLease // lease requests that wait for a majority to confirm leadership
	reads      uint64         // number of the latest ReadIndex request
	lastNotice time.Duration
	// No lease of an earlier coordinator began after this time. It is the time of the election,
	// until the voters' reports prove an earlier one.
	earlierLeasesBegan time.Duration
	lastConfirmed      map[uint64]time.Duration // by Raft ID, when each voter last confirmed a lease of an earlier term
	// This proxy has proposed to increase the time that a new coordinator waits for earlier write
	// leases to expire.
	holdProposed       bool
	voterChangePending bool // a voter change was proposed and is not applied yet
	syncSetConfirmed   bool // this proxy has proposed to confirm the stored synchronous set
}

// holderID identifies one process. Two processes with the same member ID are different lease
// holders.
type holderID struct {
	id          string
	incarnation uint64
}

// leaseHolder is the coordinator's record of one proxy process: the write leases granted to it, the
// latest epoch that it has acknowledged, and its latest status report.
type leaseHolder struct {
	number       uint64
	acknowledged uint64
	leases       map[uint64]time.Duration // by epoch, the time at which the lease has certainly expired
	lastHeard    time.Duration
	report       json.RawMessage
	reportedAt   time.Duration
}

// pendingLease is a lease request that has not been granted yet.
type pendingLease struct {
	to        holderID
	nonce     uint64
	read      uint64
	index     uint64 // Raft log index that must be applied before the grant
	confirmed bool
}

// Limits on how much state other processes can make the coordinator keep.
const (
	maxHolders = 1024
	maxPending = 4096
)

// handleLeaseRequest records a lease request and asks a majority to confirm that this proxy is
// still the Raft leader. A lease counts from the time when its request was sent, so the
// confirmation always comes after the lease's start.
func (c *stateMachine) handleLeaseRequest(from peer, a leaseRequest) {
	if c.coordinator.term == 0 || !c.isRaftLeader() {
		return
	}
	c.confirmations.record(c.coordinator.term, c.now) // the coordinator is part of the confirming majority
	c.applyEarlierTermsReport(from.number, a.EarlierTerms)
	id := holderID{from.id, a.Incarnation}
	h := c.getOrCreateLeaseHolder(id)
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
	c.runWithRaftPanicRecovery(func() { c.raft.ReadIndex(binary.BigEndian.AppendUint64(nil, p.read)) })
}

// getOrCreateLeaseHolder returns the coordinator's record of the leases of one proxy process, creating the
// record if necessary. It returns nil if the limit of maxHolders active records has been reached.
func (c *stateMachine) getOrCreateLeaseHolder(id holderID) *leaseHolder {
	all := c.coordinator.holders
	if h := all[id]; h != nil {
		return h
	}
	if len(all) >= maxHolders {
		for old, h := range all {
			if c.now-h.lastHeard > 2*c.state.Hold { // all of its leases have expired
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

// markLeaseRequestConfirmed handles the result of a Raft ReadIndex request, which shows that a majority
// still accepts this proxy as the Raft leader. It marks the matching lease request as confirmed.
func (c *stateMachine) markLeaseRequestConfirmed(r raft.ReadState) {
	for i := range c.coordinator.pending {
		p := &c.coordinator.pending[i]
		if len(r.RequestCtx) == 8 && p.read == binary.BigEndian.Uint64(r.RequestCtx) {
			p.confirmed, p.index = true, r.Index
		}
	}
}

// grantConfirmedLeases grants each pending lease request for which a majority has confirmed this
// proxy's leadership, once the Raft log is applied up to the index of that confirmation. It also
// sends any changed state to the non-voting members.
func (c *stateMachine) grantConfirmedLeases() {
	if c.coordinator.term == 0 || !c.isCoordinator() {
		return
	}
	c.proposeLongerLeaseWait()
	remaining := c.coordinator.pending[:0]
	for _, p := range c.coordinator.pending {
		if p.confirmed && p.index <= c.applied {
			c.grantLease(p)
		} else {
			remaining = append(remaining, p)
		}
	}
	c.coordinator.pending = remaining
	if c.coordinator.lastNotice == 0 {
		c.sendStateToNonVoters()
	}
}

// grantLease replies to a lease request with the current leader record. The reply is a write lease
// only if that record names a leader.
func (c *stateMachine) grantLease(p pendingLease) {
	h := c.coordinator.holders[p.to]
	if h == nil {
		return // the process has released its lease meanwhile
	}
	d := c.state.Decree
	d.Plan = nil
	g := leaseGrant{Nonce: p.nonce, Lease: int64(c.maxLeaseDuration()), Decree: d, Dead: c.state.Dead, Unchecked: c.knownUncheckedServers()}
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
		// The request has this proxy's own ID, so it came from the old process that this one has
		// replaced.
		c.sendToOldProcess(c.self.id, kindLeaseGrant, g)
		return
	}
	c.queueJSONMessage(p.to.id, kindLeaseGrant, g)
}

// maxLeaseDuration returns the duration of the longest write lease that may be granted. A lease
// must not outlast the time for which a new coordinator waits for earlier leases to expire
// (replicatedState.Hold).
func (c *stateMachine) maxLeaseDuration() time.Duration {
	if c.hold <= c.state.Hold {
		return c.lease
	}
	return time.Duration(float64(c.state.Hold) * (float64(c.lease) / float64(c.hold)))
}

// proposeLongerLeaseWait proposes to increase the time for which a new coordinator waits for earlier
// leases (replicatedState.Hold), if this proxy's configured lease needs that. Until the change is
// applied, shorter leases are granted.
func (c *stateMachine) proposeLongerLeaseWait() {
	if c.hold > c.state.Hold && !c.coordinator.holdProposed {
		c.coordinator.holdProposed = true
		c.proposeToRaft(command{Hold: &c.hold})
	}
}

// haveWritesStoppedBefore reports whether no process can still write in an epoch before the given one.
func (c *stateMachine) haveWritesStoppedBefore(epoch uint64) bool {
	if !c.isCoordinator() || c.state.Decree.Epoch < epoch {
		return false
	}
	if l := c.client.lease; c.standalone && c.client.acknowledged < epoch && l.epoch < epoch && c.now < l.until {
		return false
	}
	if c.standalone && !c.sharing.hasGuest {
		return true
	}
	if c.coordinator.term == 0 || c.now < c.coordinator.earlierLeasesBegan+c.state.Hold && !c.bugs.skipLeaseWait {
		return false // leases of an earlier coordinator may still be valid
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

// sendStateToNonVoters sends the current leader record and the list of voters to the non-voting members,
// twice per election timeout and immediately after a change.
func (c *stateMachine) sendStateToNonVoters() {
	if c.coordinator.term == 0 || !c.isCoordinator() || c.coordinator.lastNotice != 0 && c.now < c.coordinator.lastNotice+c.election/2 {
		return
	}
	c.coordinator.lastNotice = max(c.now, 1)
	d := c.state.Decree
	d.Plan = nil
	n := notice{Term: c.coordinator.term, Decree: d, Voters: c.state.Voters, Maintenance: c.state.Maintenance, Dead: c.state.Dead}
	n.Unchecked = c.knownUncheckedServers()
	for _, p := range sortedPeers(c.members) {
		if _, votes := c.state.Voters[p.number]; !votes && !p.gone {
			c.queueJSONMessage(p.id, kindNotice, n)
		}
	}
}

// submitCommand proposes a command to Raft and returns the ID of the request. The result is
// reported under that ID in the state machine's output, now or later.
func (c *stateMachine) submitCommand(x command) requestID {
	c.requests++
	x.ID = requestID{c.self.incarnation, c.requests}
	c.waiting[x.ID] = struct{}{}
	if !c.isCoordinator() {
		c.completeRequest(x.ID, ErrNotCoordinator)
	} else if x.Decide != nil && !c.state.Decree.Equal(x.Decide.From) {
		c.completeRequest(x.ID, ErrChanged) // the command would fail when applied
	} else if err := c.proposeToRaft(x); err != nil {
		c.completeRequest(x.ID, err)
	}
	return x.ID
}

func (c *stateMachine) proposeToRaft(x command) (err error) {
	c.runWithRaftPanicRecovery(func() { err = c.raft.Propose(mustMarshalJSON(x)) })
	return err
}

// proposeVoterChange proposes to Raft that a voter be added or removed, and returns the ID under
// which the result will be reported. The request fails with ErrVoting while an earlier change is
// not applied, because the raft library would silently drop the second change.
func (c *stateMachine) proposeVoterChange(t pb.ConfChangeType, number uint64, name string) requestID {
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
	c.runWithRaftPanicRecovery(func() {
		err = c.raft.ProposeConfChange(&pb.ConfChange{Type: t.Enum(), NodeId: new(number), Context: mustMarshalJSON(x)})
	})
	if err != nil {
		c.coordinator.voterChangePending = false
		c.completeRequest(x.ID, err)
	}
	return x.ID
}
