package election

import (
	"bytes"
	"encoding/json"
	"math"
	"time"
)

// forever is the end of a lease without end.
const forever = time.Duration(math.MaxInt64)

// leaseClient is this proxy's own part in writing: the lease that it holds.
type leaseClient struct {
	decree       Decree // the latest heard of
	lease        lease
	acknowledged uint64
	released     bool
	report       json.RawMessage

	sentAt          map[uint64]time.Duration // when each of the latest nonces was sent
	nonce           uint64
	nextRequest     time.Duration // to ask
	lastRequest     time.Duration // asked
	lastCoordinator string        // was asked last
}

// lease is the right to write under the decree of epoch until some time.
type lease struct {
	epoch uint64
	until time.Duration
}

// learnDecree takes a decree out of the record; it reports whether it is news. Older
// ones than one has heard of come when the log is read again.
func (w *leaseClient) learnDecree(d Decree) bool {
	if d.Epoch < w.decree.Epoch {
		return false
	}
	newer := d.Epoch > w.decree.Epoch
	w.decree = d
	if newer {
		w.nextRequest = 0
	}
	return newer
}

// learnNewerDecree takes a decree that the coordinator has told, without its plan.
func (w *leaseClient) learnNewerDecree(d Decree) bool {
	return d.Epoch > w.decree.Epoch && w.learnDecree(d)
}

// coordinatorID gives the coordinator's name, "" if none is known.
func (c *core) coordinatorID() string {
	if lead := c.raft.BasicStatus().Lead; lead != 0 {
		return c.nameOrOwnID(lead)
	}
	return c.notice.from
}

func (c *core) nameOrOwnID(number uint64) string {
	if number == c.self.number {
		return c.self.id
	}
	return c.nameOf(number)
}

// renewalsPerLease is how often a lease is renewed while it runs.
const renewalsPerLease = 3

// renewLease asks for a lease when it is time: a third of the lease after the last
// one began, two heartbeats after a request that was not answered, and at once
// when there is news.
func (c *core) renewLease() {
	w := &c.client
	to := c.coordinatorID()
	if to != w.lastCoordinator {
		w.lastCoordinator, w.nextRequest = to, 0
		c.out.stateChanged = true
	}
	if to == "" || w.released || c.now < w.nextRequest {
		return
	}
	w.nextRequest, w.lastRequest = c.now+2*c.heartbeat, c.now
	if w.sentAt == nil {
		w.sentAt = map[uint64]time.Duration{}
		w.nonce = c.self.incarnation // so that no other process's answers are taken
	}
	w.nonce++
	w.sentAt[w.nonce] = c.now
	for nonce, when := range w.sentAt {
		if c.now-when > c.lease {
			delete(w.sentAt, nonce)
		}
	}
	a := leaseRequest{Nonce: w.nonce, Incarnation: c.self.incarnation, Acknowledged: w.acknowledged, Report: w.report}
	c.sendLeaseRequest(to, a)
}

// sendLeaseRequest brings an asking before the coordinator.
func (c *core) sendLeaseRequest(to string, a leaseRequest) {
	if to == c.self.id && !c.sharing.isGuest {
		c.handleLeaseRequest(c.self, a)
	} else {
		c.send(to, kindLeaseRequest, a)
	}
}

// handleLeaseGrant takes what the coordinator has answered. The lease runs from the moment
// of asking, so that it does not matter how long the answer took.
func (c *core) handleLeaseGrant(g leaseGrant) {
	w := &c.client
	asked, ok := w.sentAt[g.Nonce]
	if !ok || w.released || g.Decree.Epoch < w.decree.Epoch || g.Lease <= 0 {
		return
	}
	delete(w.sentAt, g.Nonce)
	if w.learnNewerDecree(g.Decree) {
		c.out.stateChanged = true
	}
	length := min(time.Duration(g.Lease), c.lease)
	w.nextRequest = max(w.nextRequest, asked+length/renewalsPerLease)
	if g.Decree.Leader == "" {
		return
	}
	until := asked + length
	switch {
	case w.lease.epoch != g.Decree.Epoch:
		w.lease = lease{g.Decree.Epoch, until}
		c.out.stateChanged = true
	case until > w.lease.until:
		w.lease.until = until
		c.out.leaseRenewed = true
	}
}

// updateLease does what a change of the decree means for the lease.
func (w *leaseClient) updateLease(c *core) {
	if c.standalone {
		w.grantStandalone(c)
	}
	if w.lease.until != 0 && c.now >= w.lease.until {
		w.lease.until = 0
		c.out.stateChanged = true
	}
	c.renewLease()
}

// grantStandalone gives an only proxy its lease. Under a decree with a leader it has
// no end; under the next one it has, so that what runs can finish.
func (w *leaseClient) grantStandalone(c *core) {
	switch {
	case w.released || w.decree.Epoch == w.lease.epoch:
	case w.decree.Leader != "":
		w.lease = lease{w.decree.Epoch, forever}
		c.out.stateChanged = true
	case w.lease.until == forever:
		w.lease.until = c.now + c.lease
		c.out.stateChanged = true
	}
}

// acknowledge says that nothing is written under decrees before that of epoch.
func (c *core) acknowledge(epoch uint64) {
	w := &c.client
	epoch = min(epoch, w.decree.Epoch)
	if epoch <= w.acknowledged {
		return
	}
	w.acknowledged, w.nextRequest = epoch, 0
	if w.lease.epoch < epoch {
		w.lease.until = 0
	}
	c.out.stateChanged = true
}

// setReport has the coordinator told what this proxy sees.
func (c *core) setReport(body json.RawMessage) {
	w := &c.client
	if !bytes.Equal(w.report, body) {
		w.report = body
		w.nextRequest = min(w.nextRequest, w.lastRequest+c.heartbeat)
	}
}

// releaseLease gives the lease back for good, and the office of the coordinator.
func (c *core) releaseLease() {
	c.client.released, c.client.lease = true, lease{}
	c.out.stateChanged = true
	if to := c.coordinatorID(); to != "" {
		c.sendLeaseRequest(to, leaseRequest{Incarnation: c.self.incarnation, Acknowledged: c.client.decree.Epoch, Released: true})
	}
	c.resign()
}

// resign gives the office of the coordinator, if this proxy has it, to the voter that is
// furthest.
func (c *core) resign() {
	if target := c.bestTransferTarget(); target != 0 && c.isRaftLeader() {
		c.recoverRaftPanic(func() { c.raft.TransferLeader(target) })
	}
}

// bestTransferTarget is the voter that has most of the log; 0 if there is no other.
func (c *core) bestTransferTarget() uint64 {
	var best, match uint64
	for _, p := range sortedPeers(c.members) {
		if _, votes := c.state.Voters[p.number]; !votes || p.gone {
			continue
		}
		if m := c.raft.Status().Progress[p.number].Match; best == 0 || m > match {
			best, match = p.number, m
		}
	}
	return best
}

// receivedNotice is what the coordinator has told this proxy, which raft tells nothing.
type receivedNotice struct {
	from   string
	term   uint64
	at     time.Duration
	voters map[uint64]string

	maintenance Maintenance
}

// handleNotice takes the coordinator's word where raft has none.
func (c *core) handleNotice(from string, n notice) {
	if c.client.learnNewerDecree(n.Decree) {
		c.out.stateChanged = true
	}
	if n.Term < c.notice.term || n.Term < c.raft.BasicStatus().GetTerm() {
		return
	}
	if c.notice.from != from || c.notice.term != n.Term || !c.notice.maintenance.Until.Equal(n.Maintenance.Until) {
		c.out.stateChanged = true
	}
	c.notice = receivedNotice{from, n.Term, c.now, n.Voters, n.Maintenance}
}

// expire forgets a coordinator that has not been heard of for long.
func (n *receivedNotice) expire(c *core) {
	if n.from != "" && c.now > n.at+2*c.election {
		n.from = ""
		c.out.stateChanged = true
	}
}
