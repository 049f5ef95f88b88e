package election

import (
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// validLease returns the epoch and the leader of p's lease, if that is valid by p's own clock. A
// frozen process counts, because it may resume at any moment.
func (w *world) validLease(p *proxy) (epoch uint64, leader string) {
	if p.core == nil {
		return 0, ""
	}
	wr := &p.core.client
	if w.clock(p) >= wr.lease.until || wr.acknowledged > wr.lease.epoch {
		return 0, ""
	}
	return wr.lease.epoch, w.decrees[wr.lease.epoch].Leader
}

func (w *world) fail(format string, args ...any) {
	w.violations = append(w.violations, fmt.Sprintf("seed %d, step %d, %v: ", w.seed, w.steps, w.now)+fmt.Sprintf(format, args...))
}

// checkInvariants checks the election's safety properties after a step of p.
func (w *world) checkInvariants(p *proxy) {
	c := p.core
	if d := c.client.decree; d.Epoch < p.epoch {
		w.fail("%s goes back from epoch %d to %d", p.id, p.epoch, d.Epoch)
	} else {
		p.epoch = d.Epoch
	}
	w.checkReplicatedState(p)
	w.checkEarlierLeases(p)
	if c.isCoordinator() && c.coordinator.term != p.term {
		p.term = c.coordinator.term
		w.stat.coordinators++
		for _, o := range w.proxies {
			if o != p && o.core != nil && o.core.isRaftLeader() && o.core.coordinator.term == p.term {
				w.fail("%s and %s both coordinate in term %d", p.id, o.id, p.term)
			}
		}
	}
	var epoch uint64
	var holder string
	for _, o := range w.writers() {
		switch e, _ := w.validLease(o); {
		case e == 0 || e == epoch:
		case epoch == 0:
			epoch, holder = e, o.id
		default:
			w.fail("%s may write under epoch %d, %s under %d", holder, epoch, o.id, e)
		}
	}
}

// checkEarlierLeases checks the promise of State.ConfirmedUntil: once the coordinator p has stopped
// waiting for earlier leases, that time has passed on every former coordinator.
func (w *world) checkEarlierLeases(p *proxy) {
	c := p.core
	if !c.isCoordinator() || c.now < c.coordinator.earlierLeasesBegan+c.state.Hold {
		return
	}
	for _, o := range w.proxies {
		if o.core != nil && o.core.isCoordinator() && o.core.coordinator.term < c.coordinator.term && w.clock(o) < o.core.client.confirmedUntil {
			w.fail("%s has stopped waiting while the former coordinator %s is still confirmed", p.id, o.id)
		}
	}
}

// checkMessagesAreStored checks that p's disk has every vote and log entry that p confirms in the
// given messages.
func (w *world) checkMessagesAreStored(p *proxy, all []outgoingMessage) {
	for _, out := range all {
		h, body, _ := decodeMessage(out.body)
		if h.kind != kindRaft {
			continue
		}
		m := new(pb.Message)
		must(proto.Unmarshal(body, m))
		stored := p.disk.snapshot.GetMetadata().GetIndex() + uint64(len(p.disk.entries))
		switch {
		case m.GetReject():
		case m.GetType() == pb.MsgAppResp && m.GetIndex() > stored:
			w.fail("%s confirms index %d, but has stored only %d", p.id, m.GetIndex(), stored)
		case m.GetType() == pb.MsgVoteResp && m.GetTerm() > p.disk.hardState.GetTerm():
			w.fail("%s votes in term %d, which it has not stored", p.id, m.GetTerm())
		case m.GetType() == pb.MsgVoteResp && m.GetTerm() == p.disk.hardState.GetTerm() && m.GetTo() != p.disk.hardState.GetVote():
			w.fail("%s sends a vote that it has not stored", p.id)
		}
	}
}

// checkReplicatedState checks that p has applied the same state as the other proxies, and that a
// majority had each entry on disk when it was first applied.
func (w *world) checkReplicatedState(p *proxy) {
	c := p.core
	if c.applied <= 1 {
		return
	}
	seen, ok := w.applied[c.applied]
	if !ok {
		w.applied[c.applied] = stateSummary(c.state)
		w.checkMajority(p)
	} else if seen != stateSummary(c.state) {
		w.fail("%s has %s at index %d, another %s", p.id, stateSummary(c.state), c.applied, seen)
	}
	d := c.state.Decree
	if first, ok := w.decrees[d.Epoch]; !ok {
		w.decrees[d.Epoch] = d
	} else if !first.equalExceptPlan(d) {
		w.fail("%s has the decree %+v, another %+v", p.id, d, first)
	}
}

// stateSummary returns the parts of the replicated state that are compared between proxies.
func stateSummary(r replicatedState) string {
	d := r.Decree
	return fmt.Sprint(d.Epoch, d.Leader, d.Timeline, len(r.Voters))
}

func (w *world) checkMajority(p *proxy) {
	c := p.core
	has := 0
	for number := range c.state.Voters {
		if d := w.disks[number]; d != nil && d.hasEntry(c.applied, c.appliedTerm) {
			has++
		}
	}
	// Allow one fewer: a voter change is committed by a majority of the previous voters.
	if has <= len(c.state.Voters)/2 && has+1 <= len(c.state.Voters)/2 {
		w.fail("%s has applied index %d, which %d of %d voters have on disk", p.id, c.applied, has, len(c.state.Voters))
	}
}
