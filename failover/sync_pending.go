package failover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// If synchronous_standby_names was empty, commits wait for a standby only once the checkpointer has reloaded
// it (SyncRepUpdateSyncStandbysDefined in PostgreSQL's syncrep.c). That process reloads before it sleeps, but
// not while it syncs files or is behind its schedule.

// checkpointerBusyQuery returns false without pg_monitor, which durability sync needs in any case.
// Before PostgreSQL 14.3, the sleep between two writes has no wait event.
const checkpointerBusyQuery = `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'checkpointer'
 AND COALESCE(wait_event NOT IN ('CheckpointerMain', 'CheckpointWriteDelay'), current_setting('server_version_num')::int >= 140003))`

// checkNamesPending sets n.namesSince and n.namesPending, given the previous health check.
func (n *Node) checkNamesPending(was *Node, isCheckpointerBusy func() (bool, error)) (err error) {
	switch {
	case n.Names == "":
	case was.Names == "" || !was.Identity.hasSameStartTime(n.Identity):
		n.namesSince, n.namesPending = n.Seen, true
	case was.namesPending:
		n.namesSince, n.namesPending = was.namesSince, true
		if n.Seen.Since(n.namesSince) >= fastInterval { // until then, it may still be in the sleep that the reload ends
			n.namesPending, err = isCheckpointerBusy()
		}
	}
	return err
}

// presetSyncStandbyNames gives the target of a switchover its synchronous_standby_names if it has none, and waits
// until commits would obey it. After the promotion, clients would have to wait for that.
func (r *Runner) presetSyncStandbyNames(ctx context.Context, target *Node, names string) error {
	if target.Names == "" {
		err := r.withConn(ctx, target.Address, func(conn *pgx.Conn) error { return alterSystem(ctx, conn, "synchronous_standby_names", names) })
		if err != nil {
			return fmt.Errorf("%s cannot change its settings: %w", target.Address, err)
		}
	}
	for p := r.probeFor(target.Address); p != nil; time.Sleep(fastInterval) {
		if n := p.snapshot(); !n.isReachable() || n.Names != "" && !n.namesPending {
			break // the plan judges the target
		}
		if ctx.Err() != nil {
			return errors.New(target.Address + " is busy with a restartpoint, and has not applied synchronous_standby_names: try again later")
		}
		p.requestHealthCheck()
	}
	return nil
}
