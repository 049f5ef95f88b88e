package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/topology"
)

// switchoverRequest is a switchover that an operator has requested and is waiting for.
type switchoverRequest struct {
	wish      Wish
	requested string // the target that the operator has named; "" for the best follower
	epoch     uint64 // the leader epoch at the time of the request
	leader    string
	timeline  uint32
	startedAt topology.Instant
	reply     chan error  // has capacity 1
	canceled  atomic.Bool // the operator no longer waits
}

// Switchover replaces the running leader with the node at the given address, or with the best
// follower if the address is empty. It waits until the switchover has completed or was aborted. On
// a proxy that is not the coordinator it returns election.ErrNotCoordinator.
func (r *Runner) Switchover(ctx context.Context, to string) error {
	return r.RunSwitchover(ctx, Wish{To: to})
}

// RunSwitchover is like Switchover, with all the options of a request.
func (r *Runner) RunSwitchover(ctx context.Context, wish Wish) error {
	a := &switchoverRequest{wish: wish, requested: wish.To, reply: make(chan error, 1)}
	if err := cmp.Or(r.prepareSwitchover(ctx, &a.wish), ctx.Err()); err != nil {
		return err
	}
	select {
	case r.switchovers <- a:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-a.reply:
		return err
	case <-ctx.Done():
		a.canceled.Store(true)
		return ctx.Err()
	}
}

// startSwitchover accepts a switchover request, or replies with the reason that it cannot start.
func (r *Runner) startSwitchover(a *switchoverRequest) {
	state := r.decider.State()
	d := state.Decree
	switch {
	case !state.Coordinates:
		a.reply <- election.ErrNotCoordinator
	case r.o.Mode != Promote:
		a.reply <- errors.New("failover.mode is observe: use the tool that manages promotions")
	case r.switchover != nil:
		a.reply <- errors.New("a switchover is already in progress")
	case d.Leader == "" || len(d.Plan) > 0:
		a.reply <- errors.New("a leader change is already in progress")
	default:
		a.epoch, a.leader, a.timeline, a.startedAt = d.Epoch, d.Leader, d.Timeline, topology.Now()
		r.switchover = a
	}
}

// finishSwitchover sends the result to the pending switchover request, if there is one.
func (r *Runner) finishSwitchover(err error) {
	if r.switchover != nil {
		r.switchover.reply <- err
		r.switchover = nil
	}
}

// withSwitchoverRequest adds the pending request to the planner's input. Call it after checkSwitchoverOutcome,
// so that a request that was answered does not begin.
func (r *Runner) withSwitchoverRequest(in Input) Input {
	if a := r.switchover; a != nil && a.epoch == in.Decree.Epoch {
		in.Wish, in.wishedAt = &a.wish, a.startedAt
	}
	return in
}

// checkSwitchoverOutcome finishes the pending switchover request once the leader record shows the
// outcome.
func (r *Runner) checkSwitchoverOutcome(state *election.State, in *Input) {
	a, d := r.switchover, in.Decree
	_, waitsForHook := in.planWaitForHook(Steady)
	switch {
	case a == nil:
	case a.canceled.Load(): // a switchover that has begun continues without the request
		r.finishSwitchover(context.Canceled)
	case !state.Coordinates:
		r.finishSwitchover(errors.New("this proxy is no longer the coordinator; the next coordinator continues any change in progress"))
	case d.Epoch == a.epoch && waitsForHook: // the hook's own timeout limits this wait
		a.startedAt = topology.Now()
	case d.Epoch == a.epoch && topology.Now().Since(a.startedAt) > r.o.Drain:
		r.finishSwitchover(fmt.Errorf("the switchover did not start within %v: %s", r.o.Drain, r.why))
	case d.Epoch == a.epoch || d.Leader == "" || d.Change != nil:
		// The switchover has not begun or is still in progress.
	case slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.hook.trigger != "" }):
		// The operator may stop the former leader or this proxy next, so the followers must be repointed.
	case d.Leader == a.leader && d.Timeline != a.timeline:
		r.finishSwitchover(fmt.Errorf("%s has stopped and was promoted again, on timeline %d; the proxy's log says why", d.Leader, d.Timeline))
	case d.Leader == a.leader:
		r.finishSwitchover(fmt.Errorf("%s is still the leader: %s", d.Leader, r.outcome))
	case a.requested != "" && d.Leader != a.requested:
		r.finishSwitchover(fmt.Errorf("%s has become the leader instead of %s; the proxy's log says why", d.Leader, a.requested))
	default:
		r.finishSwitchover(nil)
	}
}
