package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/topology"
)

// switchoverRequest is a switchover that an operator has requested and is waiting for.
type switchoverRequest struct {
	wish      Wish
	requested string // the target that the operator has named; "" for the best follower
	epoch     uint64 // the leader epoch at the time of the request
	leader    string
	startedAt topology.Instant
	reply     chan error // has capacity 1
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
		return ctx.Err()
	}
}

// maxCheckpointWait is how long a switchover waits for its checkpoint. It is less than the time for
// which "lsnproxy switchover" waits for the result.
const maxCheckpointWait = 40 * time.Second

// prepareSwitchover does what is possible while clients can still work, unless the plan would refuse the
// request. It fails if the leader or the target applies no settings: the switchover could then neither be
// completed nor undone. It sets wish.To to the target that it has checked.
func (r *Runner) prepareSwitchover(ctx context.Context, wish *Wish) error {
	in := r.agents.latestInput()
	if in == nil || in.Mode != Promote || in.Decree.Change != nil || !r.decider.State().Coordinates {
		return nil
	}
	trial := *in
	trial.Wish = &Wish{To: wish.To, AcceptSlotLoss: true} // the plan judges the slots after a new health check
	leader := in.nodeAt(in.Decree.Leader)
	if s := Next(trial); leader == nil || s.Do == Refuse {
		return nil
	}
	trial.Decree.Change = in.newLeaderChange(Switchover, "")
	trial.Decree.Change.Want = wish.To
	if target := trial.switchoverTarget(); target != nil {
		wish.To = target.Address
		needsNames := in.Sync && trial.syncStandbyNamesForNewLeader(target) != target.Names
		if err := errors.Join(r.checkAppliesSettings(ctx, leader, false), r.checkAppliesSettings(ctx, target, needsNames)); err != nil {
			return err
		}
	}
	if leader.CanShutDown {
		r.checkpointBeforeShutdown(ctx, leader)
	}
	return nil
}

// maxReloadWait is how long a server has to reload before a switchover. PostgreSQL does not report that it refuses.
const maxReloadWait = 5 * time.Second

// checkAppliesSettings fails if the server ignores a reload, or is a follower that refuses logins or has a
// full disk. The plan can do without a setting that is refused otherwise, unless the server needs another
// synchronous_standby_names in order to lead.
func (r *Runner) checkAppliesSettings(ctx context.Context, n *Node, needsNames bool) error {
	ctx, cancel := context.WithTimeout(ctx, maxReloadWait)
	defer cancel()
	err := r.withConn(ctx, n.Address, func(conn *pgx.Conn) error {
		switch err := reloadConfig(ctx, conn); {
		case err != nil || !n.Follower:
			return err
		case needsNames:
			return rewriteSetting(ctx, conn, "synchronous_standby_names")
		}
		return rewriteSetting(ctx, conn, "default_transaction_read_only")
	})
	_, refusesLogin := errors.AsType[*pgconn.ConnectError](err)
	if isTimeout(err) || n.Follower && (refusesLogin || isDiskFull(err)) || needsNames && err != nil {
		return fmt.Errorf("%s cannot change its settings: %w", n.Address, err)
	}
	return nil
}

// rewriteSetting shows that ALTER SYSTEM works for a parameter, without changing its value.
func rewriteSetting(ctx context.Context, conn *pgx.Conn, name string) error {
	var stored any
	var isOverridden bool
	err := conn.QueryRow(ctx, `SELECT CASE WHEN sourcefile LIKE '%/postgresql.auto.conf' THEN setting END, source = 'command line'
 FROM pg_settings WHERE name = $1`, name).Scan(&stored, &isOverridden)
	if err != nil {
		return err
	}
	if isOverridden {
		return fmt.Errorf("%s is set on its command line", name)
	}
	return alterSystem(ctx, conn, name, stored)
}

// checkpointBeforeShutdown makes the leader write its dirty pages, so that the shutdown checkpoint has little
// left to do.
func (r *Runner) checkpointBeforeShutdown(ctx context.Context, leader *Node) {
	ctx, cancel := context.WithTimeout(ctx, maxCheckpointWait)
	defer cancel()
	err := r.withConn(ctx, leader.Address, func(conn *pgx.Conn) error {
		return pgops.Checkpoint(ctx, conn, func() (*pgx.Conn, error) { return r.connect(ctx, leader.Address, "true") })
	})
	if err != nil {
		r.o.Log.Warn("failover: could not run a checkpoint before the switchover; the shutdown may be slow", "node", leader.Address, "error", err)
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
		a.epoch, a.leader, a.startedAt = d.Epoch, d.Leader, topology.Now()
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

// checkSwitchoverOutcome finishes the pending switchover request once the leader record shows the
// outcome.
func (r *Runner) checkSwitchoverOutcome(state *election.State, d Decree) {
	a := r.switchover
	switch {
	case a == nil:
	case !state.Coordinates:
		r.finishSwitchover(errors.New("this proxy is no longer the coordinator; the next coordinator continues any change in progress"))
	case d.Epoch == a.epoch && topology.Now().Since(a.startedAt) > r.o.Drain:
		r.finishSwitchover(fmt.Errorf("the switchover did not start within %v: %s", r.o.Drain, r.why))
	case d.Epoch == a.epoch || d.Leader == "" || d.Change != nil:
		// The switchover has not begun or is still in progress.
	case d.Leader == a.leader:
		r.finishSwitchover(fmt.Errorf("%s is still the leader: %s", d.Leader, r.outcome))
	case a.requested != "" && d.Leader != a.requested:
		r.finishSwitchover(fmt.Errorf("%s has become the leader instead of %s; the proxy's log says why", d.Leader, a.requested))
	default:
		r.finishSwitchover(nil)
	}
}
