package election

import (
	"bytes"
	"encoding/json"
	"math"
	"time"
)

// forever is the expiry of a lease that does not expire.
const forever = time.Duration(math.MaxInt64)

// leaseClient holds this process's write lease and the state for renewing it.
type leaseClient struct {
	decree    Decree       // the newest leader record that this process knows
	dead      []DeadServer // the dead servers according to the coordinator's latest message
	unchecked *[]string    // State.Unchecked according to that message; nil before the first
	lease     lease
	// confirmedUntil is the expiry of the latest grant, including grants that are not a write
	// lease because the leader record names no leader.
	confirmedUntil time.Duration
	acknowledged   uint64
	released       bool
	report         json.RawMessage

	sentAt          map[uint64]time.Duration // send time of each recent request, by nonce
	nonce           uint64
	nextRequest     time.Duration // when to send the next request
	lastRequest     time.Duration // when the last request was sent
	lastCoordinator string        // ID of the coordinator that requests currently go to
}

// lease is the right to write during one leader epoch, up to an expiry time.
type lease struct {
	epoch uint64
	until time.Duration
}

// storeLeaderRecord stores a leader record from the replicated state, and reports whether its epoch is
// new. It ignores older records, which appear when the Raft log is replayed.
func (w *leaseClient) storeLeaderRecord(d Decree) bool {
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

// storeLeaderRecordIfNewer stores a leader record that arrived in a message from the coordinator rather
// than through Raft, and reports whether it did. Such a record lacks its Plan field, so it is
// stored only if its epoch is new.
func (w *leaseClient) storeLeaderRecordIfNewer(d Decree) bool {
	return d.Epoch > w.decree.Epoch && w.storeLeaderRecord(d)
}

// coordinatorID returns the coordinator's ID, or "" if none is known.
func (c *stateMachine) coordinatorID() string {
	if lead := c.raft.BasicStatus().Lead; lead != 0 {
		return c.resolveRaftID(lead)
	}
	return c.notice.from
}

func (c *stateMachine) resolveRaftID(number uint64) string {
	if number == c.self.number {
		return c.self.id
	}
	return c.memberIDForRaftID(number)
}

// renewalsPerLease is the number of renewals within one lease duration.
const renewalsPerLease = 3

// renewLease sends a lease request if one is due. A request is due a third of the lease duration
// after the last granted request, two heartbeats after an unanswered request, and immediately after
// the leader record or the coordinator has changed.
func (c *stateMachine) renewLease() {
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
		w.nonce = c.self.incarnation // start at a random value, so that grants meant for other processes do not match
	}
	w.nonce++
	w.sentAt[w.nonce] = c.now
	for nonce, when := range w.sentAt {
		if c.now-when > c.lease {
			delete(w.sentAt, nonce)
		}
	}
	a := leaseRequest{Nonce: w.nonce, Incarnation: c.self.incarnation, Acknowledged: w.acknowledged, Report: w.report}
	a.EarlierTerms = c.buildEarlierTermsReport()
	c.sendLeaseRequest(to, a)
}

// sendLeaseRequest sends a request to the coordinator, or handles it directly if that is this
// process.
func (c *stateMachine) sendLeaseRequest(to string, a leaseRequest) {
	if to == c.self.id && !c.sharing.isGuest {
		c.handleLeaseRequest(c.self, a)
	} else {
		c.queueJSONMessage(to, kindLeaseRequest, a)
	}
}

// handleLeaseGrant applies the coordinator's reply. The lease counts from when the request was
// sent, so a delayed reply cannot extend it.
func (c *stateMachine) handleLeaseGrant(g leaseGrant) {
	w := &c.client
	asked, ok := w.sentAt[g.Nonce]
	if !ok || w.released || g.Decree.Epoch < w.decree.Epoch || g.Lease <= 0 {
		return
	}
	delete(w.sentAt, g.Nonce)
	c.storeExcludedServers(g.Decree, g.Dead, g.Unchecked)
	if w.storeLeaderRecordIfNewer(g.Decree) {
		c.out.stateChanged = true
	}
	length := min(time.Duration(g.Lease), c.lease)
	w.nextRequest = max(w.nextRequest, asked+length/renewalsPerLease)
	until := asked + length
	w.confirmedUntil, c.out.leaseRenewed = max(w.confirmedUntil, until), true
	if g.Decree.Leader == "" {
		return
	}
	switch {
	case w.lease.epoch != g.Decree.Epoch:
		w.lease = lease{g.Decree.Epoch, until}
		c.out.stateChanged = true
	case until > w.lease.until:
		w.lease.until = until
	}
}

// updateLease runs after each step of the state machine. It clears an expired lease, and renews the
// lease when that is due.
func (w *leaseClient) updateLease(c *stateMachine) {
	if c.standalone {
		w.updateStandaloneLease(c)
	}
	if w.lease.until != 0 && c.now >= w.lease.until {
		w.lease.until = 0
		c.out.stateChanged = true
	}
	c.renewLease()
}

// updateStandaloneLease manages the write lease of a proxy that is not in a cluster. The lease does not
// expire while the leader record names a leader. If the record names none, the lease gets an expiry
// time, so that running writes can finish.
func (w *leaseClient) updateStandaloneLease(c *stateMachine) {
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

// acknowledgeEpoch records that this process has stopped writing in all epochs before the given one, and
// drops any lease from those epochs.
func (c *stateMachine) acknowledgeEpoch(epoch uint64) {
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

// setStatusReport sets the status report that this proxy sends to the coordinator with each lease
// request. A changed report is sent within a heartbeat.
func (c *stateMachine) setStatusReport(body json.RawMessage) {
	w := &c.client
	if !bytes.Equal(w.report, body) {
		w.report = body
		w.nextRequest = min(w.nextRequest, w.lastRequest+c.heartbeat)
	}
}

// releaseLease permanently gives up the write lease, tells the coordinator, and resigns as the
// coordinator.
func (c *stateMachine) releaseLease() {
	c.client.released, c.client.lease = true, lease{}
	c.out.stateChanged = true
	if to := c.coordinatorID(); to != "" {
		c.sendLeaseRequest(to, leaseRequest{Incarnation: c.self.incarnation, Acknowledged: c.client.decree.Epoch, Released: true})
	}
	c.resignLeadership()
}

// resignLeadership transfers Raft leadership, if this proxy has it, to the most up-to-date voter.
func (c *stateMachine) resignLeadership() {
	if target := c.pickNextRaftLeader(); target != 0 && c.isRaftLeader() {
		c.runWithRaftPanicRecovery(func() { c.raft.TransferLeader(target) })
	}
}

// pickNextRaftLeader returns the Raft ID of the best voter to hand Raft leadership to: the other
// live voter with the longest Raft log. It returns 0 if there is none.
func (c *stateMachine) pickNextRaftLeader() uint64 {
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

// receivedNotice is the latest state update that this proxy, as a non-voting member, has received
// from the coordinator.
type receivedNotice struct {
	from   string
	term   uint64
	at     time.Duration
	voters map[uint64]string

	maintenance Maintenance
}

// applyCoordinatorUpdate applies a state update that the coordinator sends to non-voting members.
// If the update is from an older Raft term, only its leader record is used, and only if that record
// is newer.
func (c *stateMachine) applyCoordinatorUpdate(from string, n notice) {
	c.storeExcludedServers(n.Decree, n.Dead, n.Unchecked)
	if c.client.storeLeaderRecordIfNewer(n.Decree) {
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

// forgetSilentCoordinator forgets which proxy is the coordinator if no state update has arrived from it for two
// election timeouts.
func (n *receivedNotice) forgetSilentCoordinator(c *stateMachine) {
	if n.from != "" && c.now > n.at+2*c.election {
		n.from = ""
		c.out.stateChanged = true
	}
}
