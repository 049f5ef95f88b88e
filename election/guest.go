package election

import (
	"errors"
	"time"
)

// A process can take the place of another one on the same host and get its seat: the member's name,
// its port and what it has on disk, the vote among it. The old process may have transactions that go
// on. It is the guest of the new one then: like any proxy without a vote it holds a lease of its own.
// What it and the coordinator say to each other goes by way of its host.
//
// The rules of the write lease are the same for that. To the coordinator these are two processes, as
// when a proxy was killed and started again (holderID), and a fence waits for both.

// identitySharing is what a process has to do with others of the same seat.
type identitySharing struct {
	isGuest  bool // another one has the seat now, and this one is its guest
	hasGuest bool // another one had the seat before, and is a guest of this one

	notifiedEpoch uint64        // of the decree that the guest was told of last
	nextNotice    time.Duration // when it is told again
}

// handoverState is what the next process gets besides the disk.
type handoverState struct {
	Cluster uint64           `json:"cluster"`
	Join    []string         `json:"join,omitempty"`   // where the others gossip
	Record  *replicatedState `json:"record,omitempty"` // of a proxy alone, which has no disk
}

// newGuestCore gives the core of the guest that this process becomes. The lease goes on, and what was asked
// for is remembered: each answer counts from its own asking.
func (c *core) newGuestCore() *core {
	s := c.settings
	s.standalone = false
	g := newCore(s, peer{id: c.self.id, number: randomNumber(), incarnation: c.self.incarnation}, storedState{bootstrap: bootstrapState{Cluster: c.self.cluster}})
	g.inheritFrom(c)
	g.sharing.isGuest = true
	g.client.lease.until = min(g.client.lease.until, c.now+c.lease) // that of a proxy alone had no end
	g.state.Failovers = c.state.Failovers
	g.notice = c.notice
	if !c.hasCurrentNotice() {
		g.notice = receivedNotice{c.coordinatorID(), c.raft.BasicStatus().GetTerm(), c.now, c.state.Voters, c.state.Maintenance}
	}
	return g
}

// newMemberCore gives the core of a guest that has its seat again, with what is on disk.
func (c *core) newMemberCore(s settings, k storedState) *core {
	if k.handover != nil && c.client.decree.Epoch > k.handover.Record.Decree.Epoch {
		k.handover.Record.Decree = c.client.decree // of who had the seat meanwhile
	}
	h := newCore(s, peer{id: c.self.id, number: k.bootstrap.Number, incarnation: c.self.incarnation}, k)
	current := h.client.decree
	h.inheritFrom(c)
	h.sharing.isGuest = false
	h.client.learnDecree(current)
	if s.standalone && current.Leader != "" {
		h.client.lease = lease{} // it gives itself another, without end
	}
	return h
}

// inheritFrom has this core go on as the same process.
func (c *core) inheritFrom(old *core) {
	old.failRequests(ErrUnknown) // nobody else can answer
	c.bugs, c.sharing, c.client = old.bugs, old.sharing, old.client
	c.now, c.nextTick, c.requests = old.now, old.nextTick, old.requests
	c.out.results = old.out.results
}

// notifyGuest tells a guest what the coordinator tells members without a vote: often enough that it
// knows of one, and of each decree at once.
func (c *core) notifyGuest() {
	k, from := &c.sharing, c.coordinatorID()
	if d := c.client.decree; k.hasGuest && from != "" && (d.Epoch != k.notifiedEpoch || c.now >= k.nextNotice) {
		k.notifiedEpoch, k.nextNotice = d.Epoch, c.now+c.heartbeat
		d.Plan = nil
		n := notice{Term: max(c.raft.BasicStatus().GetTerm(), c.notice.term), Decree: d, Voters: c.knownVoters(), Maintenance: c.state.Maintenance}
		if c.hasCurrentNotice() {
			n.Maintenance = c.notice.maintenance
		}
		c.sendToGuest(from, kindNotice, n)
	}
}

// sendToGuest sends a guest what comes from the coordinator.
func (c *core) sendToGuest(from string, k kind, v any) {
	h := header{kind: k, cluster: c.self.cluster, sender: c.self.number, name: from}
	c.out.send = append(c.out.send, outgoing{toGuest: true, body: encode(h, marshalJSON(v))})
}

// relayFromGuest takes what a guest has to say to the coordinator.
func (c *core) relayFromGuest(m outgoing) {
	h, body, err := decode(m.body)
	if err != nil || h.kind != kindLeaseRequest {
		return
	}
	withDecoded(body, func(a leaseRequest) {
		if c.bugs.mergeGuestLease {
			a.Incarnation = c.self.incarnation
		}
		if m.to == c.self.id && !c.sharing.isGuest {
			c.handleLeaseRequest(peer{id: h.name, number: h.sender}, a)
			return
		}
		c.out.send = append(c.out.send, outgoing{to: m.to, body: encode(h, marshalJSON(a))})
	})
}

// encode puts the addressee before a message.
func (m outgoing) encode() []byte {
	return append(append([]byte{byte(len(m.to))}, m.to...), m.body...)
}

func decodeOutgoing(b []byte) (m outgoing, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return m, errors.New("a message to nobody")
	}
	return outgoing{to: string(b[1 : 1+b[0]]), body: b[1+b[0]:]}, nil
}
