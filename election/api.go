package election

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Decide replaces the current leader record (the argument from) with a new one (the argument to).
// It works only on the coordinator (the proxy that is the Raft leader), and returns nil once a
// majority has stored the record and this proxy has applied it. The new record must have the next
// epoch, unless only its Plan field changes. After an error other than ErrNotCoordinator and
// ErrChanged, the record may still take effect, now or later; call Node.State to find out.
func (n *Node) Decide(ctx context.Context, from, to Decree) error {
	if !to.canReplace(from) {
		return fmt.Errorf("a decree of epoch %d cannot follow one of epoch %d: any change other than the plan needs the next epoch", to.Epoch, from.Epoch)
	}
	if len(to.Plan) > maxPlan {
		return fmt.Errorf("the plan has %d bytes; the limit is %d", len(to.Plan), maxPlan)
	}
	for _, plan := range []*json.RawMessage{&from.Plan, &to.Plan} {
		if len(*plan) == 0 {
			*plan = nil
			continue
		}
		same, err := json.Marshal(*plan) // normalize the plan to the form that it has in the Raft log
		if err != nil {
			return fmt.Errorf("the plan is not JSON: %w", err)
		}
		*plan = same
	}
	return n.submitAndWait(ctx, func(c *stateMachine) requestID {
		return c.submitCommand(command{Decide: &decision{from, to}})
	})
}

// Record adds a completed leader change to the failover history. It replaces an entry with the same
// epoch, so it can be repeated. It works only on the coordinator.
func (n *Node) Record(ctx context.Context, f Failover) error {
	return n.submitAndWait(ctx, func(c *stateMachine) requestID { return c.submitCommand(command{Record: &f}) })
}

// MayWrite reports whether this proxy may start a write now, and returns the epoch and the expiry
// time of its write lease. It costs one atomic load. Writes may go only to the leader of that
// epoch. If a response arrives after the expiry time and the lease has not been renewed, the
// write's outcome is unknown.
func (n *Node) MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool) {
	l := &n.state.Load().Lease
	return l.Epoch, l.Until, !l.Retiring && now.Before(l.Until)
}

// MayFinish reports whether a write that began in the given leader epoch may continue. That is safe
// even after a newer epoch has begun, because no other server becomes writable until this proxy's
// write lease expires or is given up with Node.Acknowledge. The call costs two atomic loads.
func (n *Node) MayFinish(epoch uint64, now time.Time) bool {
	l := &n.state.Load().Lease
	return l.Epoch == epoch && now.Before(l.Until) && n.acknowledged.Load() <= epoch
}

// Acknowledge declares that this proxy has stopped writing in all epochs before the given one: its
// transactions have ended or their connections are closed. That gives up any older write lease, so
// the coordinator need not wait for it to expire. Acknowledge does not block. An epoch that this
// proxy has not seen yet counts as the latest one that it has seen.
func (n *Node) Acknowledge(epoch uint64) {
	for {
		old := n.acknowledged.Load()
		if epoch <= old || n.acknowledged.CompareAndSwap(old, epoch) {
			break
		}
	}
	n.wakeEventLoop()
}

// IsFenced reports whether all writes of epochs before the given one have stopped: every proxy has
// acknowledged the epoch, or its write leases have certainly expired. It always returns false on a
// proxy that is not the coordinator.
func (n *Node) IsFenced(epoch uint64) bool {
	fenced := false
	n.runInStateMachine(func(c *stateMachine) { fenced = c.haveWritesStoppedBefore(epoch) })
	return fenced
}

// Fenced waits until IsFenced(epoch) is true. It fails with ErrNotCoordinator, ErrStopped or the
// error of ctx.
func (n *Node) Fenced(ctx context.Context, epoch uint64) error {
	every := time.NewTicker(max(n.options.Heartbeat/4, time.Millisecond))
	defer every.Stop()
	for {
		fenced, coordinates := false, false
		if !n.runInStateMachine(func(c *stateMachine) { fenced, coordinates = c.haveWritesStoppedBefore(epoch), c.isCoordinator() }) {
			return ErrStopped
		}
		if fenced {
			return nil
		}
		if !coordinates {
			return ErrNotCoordinator
		}
		select {
		case <-every.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Report sets the status report that this proxy sends to the coordinator. The body describes the
// database as this proxy sees it, in at most MaxReport bytes of JSON. It is sent within a heartbeat
// if it has changed, and with every lease renewal. The call does not block.
func (n *Node) Report(body json.RawMessage) error {
	if len(body) > MaxReport {
		return fmt.Errorf("the report has %d bytes; the limit is %d", len(body), MaxReport)
	}
	same, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("the report is not JSON: %w", err)
	}
	n.report.Store(&same)
	n.wakeEventLoop()
	return nil
}

// Reports returns the latest status report of every proxy, including this one, sorted by proxy ID.
// While a new process is taking over from an old one, the old process has a separate report, marked
// as non-voting. Only the coordinator has reports, and only those received during its Raft term.
func (n *Node) Reports() (all []Report) {
	type author struct {
		id    string
		votes bool
	}
	n.runInStateMachine(func(c *stateMachine) {
		latest := map[author]*leaseHolder{}
		for id, h := range c.coordinator.holders {
			_, votes := c.state.Voters[h.number]
			by := author{id.id, votes}
			if old := latest[by]; len(h.report) > 0 && (old == nil || old.reportedAt < h.reportedAt) {
				latest[by] = h
			}
		}
		for by, h := range latest {
			all = append(all, Report{Member: by.id, Votes: by.votes, At: n.began.Add(h.reportedAt), Body: h.report})
		}
	})
	slices.SortFunc(all, func(a, b Report) int { return cmp.Compare(a.Member, b.Member) })
	return all
}

// Maintain starts or ends a maintenance window. It works only on the coordinator.
func (n *Node) Maintain(ctx context.Context, m Maintenance) error {
	return n.submitAndWait(ctx, func(c *stateMachine) requestID { return c.submitCommand(command{Maintenance: &m}) })
}

// AddVoter makes a member a voter. It works only on the coordinator.
func (n *Node) AddVoter(ctx context.Context, id string) error {
	var refused error
	err := n.submitAndWait(ctx, func(c *stateMachine) requestID {
		p, known := c.members[id]
		number, votes := c.state.voterRaftID(id)
		switch {
		case !c.isCoordinator(): // not the coordinator: skip the checks, since the local state may be stale; the request fails with ErrNotCoordinator
			return c.proposeVoterChange(pb.ConfChangeAddNode, p.number, id)
		case votes && (!known || p.number == number):
			refused = fmt.Errorf("%s is already a voter", id)
		case votes:
			refused = fmt.Errorf("%s is a voter but has lost its data directory: remove it first", id)
		case !known || p.gone:
			refused = fmt.Errorf("%s is not a live member", id)
		case p.cluster != 0 && p.cluster != c.self.cluster:
			refused = fmt.Errorf("%s is in another cluster: start it with an empty cluster.data first", id)
		default:
			return c.proposeVoterChange(pb.ConfChangeAddNode, p.number, id)
		}
		return c.newCompletedRequest()
	})
	return cmp.Or(refused, err)
}

// RemoveVoter makes a voter a non-voting member. It works only on the coordinator.
func (n *Node) RemoveVoter(ctx context.Context, id string) error {
	var refused error
	err := n.submitAndWait(ctx, func(c *stateMachine) requestID {
		number, votes := c.state.voterRaftID(id)
		switch {
		case !c.isCoordinator():
			return c.proposeVoterChange(pb.ConfChangeRemoveNode, number, id)
		case !votes:
			refused = fmt.Errorf("%s is not a voter", id)
		case len(c.state.Voters) == 1:
			refused = fmt.Errorf("cannot remove %s: it is the last voter", id)
		default:
			return c.proposeVoterChange(pb.ConfChangeRemoveNode, number, id)
		}
		return c.newCompletedRequest()
	})
	return cmp.Or(refused, err)
}

// MaxForward is the largest body that Forward accepts, in bytes.
const MaxForward = 1024

// Forward sends a small message to the member with the given ID, or to all other members if the ID
// is empty. The recipient gets it through Options.Received. Forward does not block, and delivery is
// not confirmed.
func (n *Node) Forward(to string, body []byte) error {
	if len(body) > MaxForward {
		return fmt.Errorf("cannot forward %d bytes; the limit is %d", len(body), MaxForward)
	}
	if to != "" && !slices.ContainsFunc(n.State().Members, func(m Member) bool { return m.ID == to && to != n.options.ID }) {
		return fmt.Errorf("%s is not another member", to)
	}
	select {
	case n.forwards <- outgoingMessage{to: to, body: slices.Clone(body)}:
		return nil
	default:
		return errors.New("the forwarding queue is full")
	}
}

// sendForwardedMessage sends an application message, queued by Node.Forward, to each recipient that
// is alive.
func (c *stateMachine) sendForwardedMessage(m outgoingMessage) {
	for _, p := range sortedPeers(c.members) {
		if !p.gone && (m.to == "" || m.to == p.id) {
			c.queueMessage(p.id, kindForward, m.body)
		}
	}
}
