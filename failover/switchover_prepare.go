package failover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// maxCheckpointWait is how long a switchover waits for the servers' checkpointers. It is less than the time for
// which "lsnproxy switchover" waits for the result.
const maxCheckpointWait = 40 * time.Second

// prepareSwitchover does what is possible while clients can still work, unless the plan would refuse the
// request. It fails if the leader or the target applies no settings: the switchover could then neither be
// completed nor undone. It sets wish.To to the target that it has checked.
func (r *Runner) prepareSwitchover(ctx context.Context, wish *Wish) error {
	in, err := r.awaitRestartedLeader(ctx, topology.Now())
	if err != nil {
		return err
	}
	if in == nil || in.Mode != Promote || in.Decree.Change != nil || !r.decider.State().Coordinates {
		return nil
	}
	trial := *in
	trial.hideDeadNodes()
	trial.Wish = &Wish{To: wish.To, AcceptSlotLoss: true} // the plan judges the slots after a new health check
	leader := in.nodeAt(in.Decree.Leader)
	if s := Next(trial); leader == nil || s.Do == Refuse {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maxCheckpointWait)
	defer cancel()
	trial.Decree.Change = trial.newLeaderChange(Switchover, "")
	trial.Decree.Change.Want = wish.To
	if target := trial.switchoverTarget(); target != nil {
		wish.To = target.Address
		names := trial.syncStandbyNamesForNewLeader(target)
		needsNames := names != target.Names && (in.Sync || in.wouldWaitForItself(target))
		if err := errors.Join(r.checkReadOnlyLogin(ctx, leader), r.checkAppliesSettings(ctx, leader, false), r.checkAppliesSettings(ctx, target, needsNames)); err != nil {
			return err
		}
		if err := errors.Join(r.checkMayFlush(ctx, leader), r.checkMayPromote(ctx, target)); err != nil {
			return err
		}
		if in.Sync && names != "" {
			if err := r.presetSyncStandbyNames(ctx, target, names); err != nil {
				return err
			}
		}
		if err := r.awaitTargetReplay(ctx, target.Address, r.findRecordEnd(ctx, leader), in.switchoverReplayLimit()); err != nil {
			return err
		}
	}
	if leader.CanShutDown {
		r.checkpointBeforeShutdown(ctx, leader)
	}
	return nil
}

// awaitRestartedLeader returns the latest input of the plan, after a wait of at most twice restartGrace. Clients can write
// to a restarted leader before these health checks have seen it, or its followers, again.
func (r *Runner) awaitRestartedLeader(ctx context.Context, askedAt topology.Instant) (*Input, error) {
	for _, p := range r.allProbes() {
		p.requestHealthCheck()
	}
	first := r.agents.latestInput()
	in := first
	for begun := time.Now(); in != nil && in.mayLeaderBeReturning(askedAt) && ctx.Err() == nil && time.Since(begun) < 2*in.restartGrace(); {
		time.Sleep(fastInterval)
		if in = r.agents.latestInput(); in.Decree.Epoch != first.Decree.Epoch {
			return nil, errors.New("a leader change has begun meanwhile")
		}
	}
	return in, nil
}

// findRecordEnd returns a recent LSN that a follower can replay up to, or 0 if none is known.
func (r *Runner) findRecordEnd(ctx context.Context, leader *Node) (end lsn.LSN) {
	if isRecordEnd(leader.Received) {
		return leader.Received // a commit would hold up a delayed standby that is current
	}
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
	defer cancel()
	if err := r.withConn(ctx, leader.Address, func(conn *pgx.Conn) (err error) {
		end, err = pgops.ForceFlush(ctx, conn)
		return err
	}); err != nil {
		return 0
	}
	return end
}

// awaitTargetReplay fails if the target does not replay the leader's flushed WAL within the limit, or before ctx ends. Clients would
// otherwise wait that long for a switchover that is then aborted. The plan judges the target in any other case.
func (r *Runner) awaitTargetReplay(ctx context.Context, target string, flushed lsn.LSN, limit time.Duration) error {
	p := r.probeFor(target)
	for begun := time.Now(); p != nil; time.Sleep(fastInterval) {
		n := p.snapshot()
		if !n.isReachable() || !n.Follower || n.Replayed >= flushed {
			break
		}
		if waited := time.Since(begun); waited > limit || ctx.Err() != nil {
			return fmt.Errorf("%s has replayed only %v of %v after %v: look there for a recovery conflict, an apply delay or paused replay",
				target, n.Replayed, flushed, waited.Round(time.Second))
		}
		p.requestHealthCheck()
	}
	return nil
}

// restartGrace is the time that a switchover allows for the leader's restart, and again for its followers to reconnect.
func (in *Input) restartGrace() time.Duration { return min(in.Timeout, 3*time.Second) }

// mayLeaderBeReturning reports whether the leader is restarting, has just restarted, or has had no health check since askedAt.
// An agent that has been silent since then counts too: it may have stopped, and would not get the order to shut down.
func (in *Input) mayLeaderBeReturning(askedAt topology.Instant) bool {
	n := in.nodeAt(in.Decree.Leader)
	switch {
	case n == nil || in.Mode != Promote:
		return false
	case !n.isReachable() || n.Follower:
		return in.Now.Since(max(n.Answered, n.Resumed)) < in.restartGrace()
	}
	back := max(n.Recovered, n.Restarts[0])
	return n.Seen < askedAt || n.CanShutDown && n.agentHeardAt < askedAt || back != 0 && in.Now.Since(back) < in.restartGrace()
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

// checkMayPromote fails if the role may not promote the target. Once the leader is shut down, no server accepts a GRANT.
func (r *Runner) checkMayPromote(ctx context.Context, target *Node) error {
	ctx, cancel := context.WithTimeout(ctx, maxReloadWait)
	defer cancel()
	missing, err := r.missingPrivileges(ctx, target.Address)
	if err != nil {
		return fmt.Errorf("could not check the privileges on %s: %w", target.Address, err)
	}
	if why := missing[PromoteNode]; why != "" {
		return fmt.Errorf("failover.user cannot promote %s: %s", target.Address, why)
	}
	return nil
}

// checkMayFlush fails if the role could not find the end of the leader's WAL, which it does only while clients wait.
func (r *Runner) checkMayFlush(ctx context.Context, leader *Node) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
	defer cancel()
	var grant string
	_ = r.withConn(ctx, leader.Address, func(conn *pgx.Conn) (err error) { // checkAppliesSettings judges other errors
		grant, err = pgops.FindMissingFlushGrant(ctx, conn)
		return err
	})
	if grant != "" {
		return fmt.Errorf("failover.user cannot flush the WAL of %s: run %s there", leader.Address, grant)
	}
	return nil
}

// checkReadOnlyLogin fails if the coordinator could not log in after it has made the leader read-only.
func (r *Runner) checkReadOnlyLogin(ctx context.Context, leader *Node) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
	defer cancel()
	conn, err := r.connect(ctx, leader.Address, parameters{"default_transaction_read_only": "on"})
	if err == nil {
		pgops.CloseConn(conn)
	} else if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused.Code == sqlstate.ReadOnlyTransaction {
		return fmt.Errorf("a login trigger writes on %s: set event_triggers = off for the roles of the proxies and agents", leader.Address)
	}
	return nil // checkAppliesSettings judges other errors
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
	err := r.withConn(ctx, leader.Address, func(conn *pgx.Conn) error {
		return pgops.Checkpoint(ctx, conn, func() (*pgx.Conn, error) { return r.connect(ctx, leader.Address, parameters{"replication": "true"}) })
	})
	if err != nil {
		r.o.Log.Warn("failover: could not run a checkpoint before the switchover; the shutdown may be slow", "node", leader.Address, "error", err)
	}
}
