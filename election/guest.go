package election

import (
	"errors"
	"time"
)

// In a take-over, a new process on the same host gets the old process's member identity: its ID,
// its gossip port and its disk, including the vote. The old process may still have open
// transactions. It becomes a "guest" of the new process, its "host". Like any non-voting member, a
// guest holds its own write lease. The host relays its messages to and from the coordinator.
//
// The write lease rules are unchanged. The coordinator sees two lease holders (see holderID), as
// after a crash and restart, and a fence waits for both.

// identitySharing is the state of a take-over, during which two processes share one member
// identity. The old process (the guest) communicates with the cluster through the new one (the
// host).
type identitySharing struct {
	isGuest  bool // this is the old process of a take-over; the new one has the member identity
	hasGuest bool // this process took the member identity from an older one

	notifiedEpoch uint64        // leader epoch in the last state update sent to the old process
	nextNotice    time.Duration // when the next state update to the old process is due
}

// handoverState is the election state that the old process passes to the new one in a take-over, in
// addition to the state on disk.
type handoverState struct {
	Cluster uint64           `json:"cluster"`
	Join    []string         `json:"join,omitempty"`   // gossip addresses of the live members
	Record  *replicatedState `json:"record,omitempty"` // set only by a standalone proxy, which has no disk
}

// newOldProcessStateMachine returns the state machine with which this process continues after it has handed its
// member identity to a new process. It keeps the write lease and the pending lease requests, so
// each granted lease still counts from the time of its request.
func (c *stateMachine) newOldProcessStateMachine() *stateMachine {
	s := c.settings
	s.standalone = false
	g := newStateMachine(s, peer{id: c.self.id, number: newRandomID(), incarnation: c.self.incarnation}, storedState{bootstrap: bootstrapState{Cluster: c.self.cluster}})
	g.copyProcessState(c)
	g.sharing.isGuest, g.client.dead, g.client.unchecked = true, c.knownDeadServers(), new(c.knownUncheckedServers())
	// A standalone proxy's lease had no expiry so far, so give it one.
	g.client.lease.until = min(g.client.lease.until, c.now+c.lease)
	g.state.Failovers = c.state.Failovers
	g.notice = c.notice
	if !c.hasRecentCoordinatorUpdate() {
		g.notice = receivedNotice{c.coordinatorID(), c.raft.BasicStatus().GetTerm(), c.now, c.state.Voters, c.state.Maintenance}
	}
	return g
}

// newResumedStateMachine returns the state machine with which the old process of a take-over resumes its
// member identity, starting from the stored state k.
func (c *stateMachine) newResumedStateMachine(s settings, stored storedState) *stateMachine {
	if stored.handover != nil && c.client.decree.Epoch > stored.handover.Record.Decree.Epoch {
		stored.handover.Record.Decree = c.client.decree // the new process has stored a newer leader record
	}
	h := newStateMachine(s, peer{id: c.self.id, number: stored.bootstrap.Number, incarnation: c.self.incarnation}, stored)
	current := h.client.decree
	h.copyProcessState(c)
	h.sharing.isGuest = false
	h.client.storeLeaderRecord(current)
	if s.standalone && current.Leader != "" {
		// Clear the write lease. As a standalone proxy, this process then grants itself a lease
		// that does not expire.
		h.client.lease = lease{}
	}
	return h
}

// copyProcessState copies the per-process state from the state machine that c replaces.
func (c *stateMachine) copyProcessState(old *stateMachine) {
	old.failRequests(ErrUnknown) // the new state machine cannot complete the old one's requests
	c.bugs, c.sharing, c.client = old.bugs, old.sharing, old.client
	c.now, c.nextTick, c.requests = old.now, old.nextTick, old.requests
	c.out.results = old.out.results
}

// notifyOldProcess sends the current leader record and the list of voters to the old process that
// this one has replaced. It does so at every heartbeat, and immediately after the leader record
// changes.
func (c *stateMachine) notifyOldProcess() {
	k, from := &c.sharing, c.coordinatorID()
	if d := c.client.decree; k.hasGuest && from != "" && (d.Epoch != k.notifiedEpoch || c.now >= k.nextNotice) {
		k.notifiedEpoch, k.nextNotice = d.Epoch, c.now+c.heartbeat
		d.Plan = nil
		n := notice{Term: max(c.raft.BasicStatus().GetTerm(), c.notice.term), Decree: d, Voters: c.knownVoters(), Maintenance: c.state.Maintenance, Dead: c.knownDeadServers()}
		n.Unchecked = c.knownUncheckedServers()
		if c.hasRecentCoordinatorUpdate() {
			n.Maintenance = c.notice.maintenance
		}
		c.sendToOldProcess(from, kindNotice, n)
	}
}

// sendToOldProcess queues a message for the old process of a take-over. The message appears to come from
// the coordinator with the given ID.
func (c *stateMachine) sendToOldProcess(from string, k kind, v any) {
	h := header{kind: k, cluster: c.self.cluster, sender: c.self.number, name: from}
	c.out.send = append(c.out.send, outgoingMessage{toGuest: true, body: encodeMessage(h, mustMarshalJSON(v))})
}

// relayFromOldProcess forwards a lease request from the old process of a take-over to the coordinator.
// It ignores that process's other messages.
func (c *stateMachine) relayFromOldProcess(m outgoingMessage) {
	h, body, err := decodeMessage(m.body)
	if err != nil || h.kind != kindLeaseRequest {
		return
	}
	decodeAndHandle(body, func(a leaseRequest) {
		if c.bugs.mergeGuestLease {
			a.Incarnation = c.self.incarnation
		}
		if m.to == c.self.id && !c.sharing.isGuest {
			c.handleLeaseRequest(peer{id: h.name, number: h.sender}, a)
			return
		}
		c.out.send = append(c.out.send, outgoingMessage{to: m.to, body: encodeMessage(h, mustMarshalJSON(a))})
	})
}

// encode prefixes the message with its recipient, so that the old process of a take-over can have
// the new process forward it.
func (m outgoingMessage) encode() []byte {
	return append(append([]byte{byte(len(m.to))}, m.to...), m.body...)
}

func decodeOutgoingMessage(b []byte) (m outgoingMessage, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return m, errors.New("message has a truncated recipient")
	}
	return outgoingMessage{to: string(b[1 : 1+b[0]]), body: b[1+b[0]:]}, nil
}
