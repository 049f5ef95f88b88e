package election

import (
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A new coordinator must wait until the leases of earlier coordinators have expired. Each of those
// leases was confirmed by a majority of the voters after it began, and any two majorities share a
// voter. So if a majority of the voters is in the new term, no earlier lease began after the last
// time at which one of them confirmed a lease in an earlier term. The voters send that time with
// their lease requests, and the wait counts from it instead of from the election. It never counts
// from before the last voter change, because majorities of different sets of voters need not overlap.

// confirmationTimes records when this voter last helped to confirm a lease.
type confirmationTimes struct {
	term    uint64        // the Raft term of the latest confirmation
	latest  time.Duration // the time of the latest confirmation
	earlier time.Duration // the time of the latest confirmation in a term before that one
}

// record notes a confirmation in the given term.
func (t *confirmationTimes) record(term uint64, now time.Duration) {
	if term != t.term {
		t.term, t.earlier = term, t.latest
	}
	t.latest = now
}

// latestBefore returns the time of the latest confirmation in a term before the given one, which
// must be the voter's current term.
func (t *confirmationTimes) latestBefore(term uint64) time.Duration {
	if term == t.term {
		return t.earlier
	}
	return t.latest
}

// resetConfirmationTimes assumes that this voter has just confirmed a lease in an earlier term. It
// is called when Raft starts, because the times are not stored.
func (c *stateMachine) resetConfirmationTimes() {
	c.confirmations = confirmationTimes{latest: c.now, earlier: c.now}
	c.votersSince = c.now
}

// recordConfirmation records an outgoing Raft message if it confirms a lease. Raft's ReadIndex
// counts only the heartbeat responses that return the heartbeat's context.
func (c *stateMachine) recordConfirmation(m *pb.Message) {
	if m.GetType() == pb.MsgHeartbeatResp && len(m.GetContext()) > 0 && !c.bugs.forgetConfirmations {
		c.confirmations.record(m.GetTerm(), c.now)
	}
}

// earlierTermsReport is a voter's statement that it is in Term, and has not confirmed a lease of an
// earlier term for the duration Idle. It is a duration because the proxies' clocks are unrelated.
type earlierTermsReport struct {
	Term uint64        `json:"term"`
	Idle time.Duration `json:"idle"`
}

// buildEarlierTermsReport returns the report for a lease request. Its term is 0 on a proxy that does
// not take part in Raft.
func (c *stateMachine) buildEarlierTermsReport() earlierTermsReport {
	term := c.raft.BasicStatus().GetTerm()
	if term == 0 {
		return earlierTermsReport{}
	}
	return earlierTermsReport{term, c.now - c.confirmations.latestBefore(term)}
}

// applyEarlierTermsReport records a voter's report on the coordinator. Once a majority has
// reported, it moves the start of the wait for earlier leases back. The time that the report spent
// on the network only makes that start later.
func (c *stateMachine) applyEarlierTermsReport(voter uint64, r earlierTermsReport) {
	k := &c.coordinator
	if _, votes := c.state.Voters[voter]; !votes || r.Term != k.term || r.Idle < 0 {
		return
	}
	k.lastConfirmed[voter] = c.now - r.Idle
	if !c.isCoordinator() {
		return // a voter change of an earlier term may not be applied yet
	}
	var times []time.Duration
	for number := range c.state.Voters {
		if t, ok := k.lastConfirmed[number]; ok {
			times = append(times, t)
		}
	}
	majority := len(c.state.Voters)/2 + 1
	if c.bugs.trustOneVoter {
		majority = 1
	}
	if len(times) >= majority {
		slices.Sort(times)
		k.earlierLeasesBegan = min(k.earlierLeasesBegan, max(times[majority-1], c.votersSince))
	}
}
