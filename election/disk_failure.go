package election

import (
	"fmt"
	"math"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// When a write to the disk fails, the proxy suspends its part in Raft and repeats the write until it
// succeeds. To the other voters that looks like a crash and a restart. Meanwhile the proxy works
// like a non-voting member, which needs no disk: it gets its write lease and the leader record from
// the coordinator.

// diskFailure is the state of a proxy whose last write failed.
type diskFailure struct {
	err       error
	writes    []diskWrite // the writes to repeat; Raft's in-memory storage already has them
	nextRetry time.Duration
}

// checkpoint holds the values that other goroutines and proxies can see, as they were before the
// current step. They depend only on state that is on disk.
type checkpoint struct {
	state                replicatedState
	applied, appliedTerm uint64
	cluster              uint64
	decree               Decree
	lease                lease
}

func (c *stateMachine) takeCheckpoint() {
	c.checkpoint = checkpoint{c.state, c.applied, c.appliedTerm, c.self.cluster, c.client.decree, c.client.lease}
}

// suspendRaft is called after a step whose disk writes failed. It undoes the visible effects of that
// step, and returns the output to carry out instead, which has no writes and no messages.
func (c *stateMachine) suspendRaft(failed stateMachineOutput, err error) stateMachineOutput {
	c.diskFailure = &diskFailure{err: err, writes: failed.persist, nextRetry: c.now + c.heartbeat}
	c.raft = c.newRawNode(raft.NewMemoryStorage(), 0) // has no voters, so it never campaigns
	c.coordinator = coordinator{}

	before, w := c.checkpoint, &c.client
	c.state, c.applied, c.appliedTerm, c.self.cluster = before.state, before.applied, before.appliedTerm, before.cluster
	w.decree, w.acknowledged = before.decree, min(w.acknowledged, before.decree.Epoch)
	// The step may have ended the lease, but must not have begun or extended one.
	if w.lease.epoch != before.lease.epoch {
		w.lease = lease{}
	}
	w.lease.until = min(w.lease.until, before.lease.until)

	c.failRequests(ErrUnknown)
	out := stateMachineOutput{results: c.out.results, received: failed.received, stateChanged: true}
	for _, r := range failed.results {
		out.results = append(out.results, requestResult{r.to, ErrUnknown})
	}
	if c.bugs.sendUnstored {
		out.send = failed.send
	}
	c.out = stateMachineOutput{}
	return out
}

// retryDiskWrites repeats the failed writes if that is due, and restarts Raft if they succeed. It
// must be called between two steps. Raft restarts as a follower, as after a crash, because a former
// coordinator has discarded its record of the leases that it granted in its term.
func (c *stateMachine) retryDiskWrites(now time.Duration, write func([]diskWrite) error) (recovered bool) {
	f := c.diskFailure
	if f == nil || now < f.nextRetry {
		return false
	}
	c.now = max(c.now, now)
	if f.err = write(f.writes); f.err != nil {
		f.nextRetry = now + c.election/2
		return false
	}
	c.diskFailure, c.self.cluster, c.notice.from = nil, c.bootstrap.Cluster, ""
	c.startRaft()
	return true
}

// handleMessageWithoutDisk handles a message while Raft is suspended. It reports false for the
// messages that need no disk, which the caller handles as usual.
func (c *stateMachine) handleMessageWithoutDisk(h header, body []byte) (handled bool) {
	switch {
	case h.kind == kindForward:
		return false
	case h.cluster == 0 || h.cluster != c.self.cluster:
	case h.kind == kindLeaseGrant || h.kind == kindNotice:
		return false
	case h.kind == kindRaft:
		// The coordinator sends no state updates to a voter, but its heartbeats show who it is.
		m, err := decodeRaftMessage(body, c.self.number, h.sender, math.MaxUint64)
		if err != nil || m.GetType() != pb.MsgHeartbeat {
			break
		}
		c.applyCoordinatorUpdate(h.name, notice{Term: m.GetTerm(), Voters: c.state.Voters, Maintenance: c.state.Maintenance})
		// Only a grant can tell this proxy of a fence now, so it asks more often.
		c.client.nextRequest = min(c.client.nextRequest, c.client.lastRequest+2*c.heartbeat)
	}
	return true
}

// describe returns the text of State.DiskError.
func (f *diskFailure) describe() string {
	return fmt.Sprintf("this proxy does not vote until it can write to cluster.data again: %v", f.err)
}
