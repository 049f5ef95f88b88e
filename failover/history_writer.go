package failover

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/topology"
)

// historyInterval is the interval between updates of the history tables, and the timeout of one
// update.
const historyInterval = 10 * time.Second

// historyWriter maintains the tables in schema lsnproxy on the leader. It has its own goroutine and
// connection, so that a slow or refusing server does not delay the Runner.
type historyWriter struct {
	r       *Runner
	pending atomic.Pointer[historyUpdate] // the latest update that is not written yet
	wake    chan struct{}                 // has capacity 1

	nextDue time.Time // when to submit the next update; used only by the Runner's main goroutine

	// The remaining fields are used only by the writer's goroutine.
	conn           *pgx.Conn
	address        string
	serverRun      int64               // start time of the server that conn was verified to reach
	hasLagComplete bool                // failover_log has the column lag_complete
	written        []election.Failover // the leader changes already written over the current connection
	failed         bool                // the last write failed, and the failure was logged
}

// historyUpdate is the data for one update of the history tables.
type historyUpdate struct {
	decree  Decree
	observe bool // failover.mode is observe, so write only if the schema already exists
	nodes   []Node
	changes []election.Failover
}

// submitUpdateIfDue passes the current state to the writer's goroutine if an update is due. Only the
// coordinator calls it.
func (k *historyWriter) submitUpdateIfDue(in *Input, changes []election.Failover) {
	leader := in.nodeAt(in.Decree.Leader)
	if k.r.o.NoRecord || leader == nil || !leader.isReachable() || time.Now().Before(k.nextDue) {
		return
	}
	k.nextDue = time.Now().Add(historyInterval)
	k.pending.Store(&historyUpdate{in.Decree, in.Mode == Observe, in.Nodes, changes})
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// scheduleUpdate makes an update of the history tables due immediately.
func (k *historyWriter) scheduleUpdate() { k.nextDue = time.Time{} }

// run writes submitted updates until ctx ends. It closes the connection when it has been idle for
// three intervals.
func (k *historyWriter) run(ctx context.Context) {
	defer k.close()
	for {
		idle := time.NewTimer(3 * historyInterval)
		select {
		case <-k.wake:
			k.write(ctx, k.pending.Swap(nil))
		case <-idle.C:
			k.close()
		case <-ctx.Done():
		}
		if idle.Stop(); ctx.Err() != nil {
			return
		}
	}
}

// write writes one update. It logs the first failure and the first success after failures.
func (k *historyWriter) write(ctx context.Context, p *historyUpdate) {
	if p == nil {
		return
	}
	limited, cancel := context.WithTimeout(ctx, historyInterval)
	defer cancel()
	err := k.connectAndWriteUpdate(limited, p)
	switch {
	case err == nil && k.failed:
		k.failed = false
		k.r.o.Log.Info("writing the failover history to the database works again", "node", p.decree.Leader)
	case err != nil && ctx.Err() == nil:
		k.close()
		if !k.failed {
			k.r.o.Log.Warn("could not write the failover history to the database", "node", p.decree.Leader, "error", err)
		}
		k.failed = true
	}
}

// connectAndWriteUpdate writes an update, connecting first if necessary. It takes four round trips on a new
// connection and one on an existing connection, whatever the size of the update.
func (k *historyWriter) connectAndWriteUpdate(ctx context.Context, p *historyUpdate) error {
	run := k.r.lastSeenServerStartTime(p.decree.Leader)
	if k.conn == nil || k.conn.IsClosed() || k.address != p.decree.Leader || run != 0 && run != k.serverRun {
		k.close()
		conn, err := k.r.connectVerifyingStartTime(ctx, p.decree.Leader, "", run)
		if err != nil {
			return err
		}
		// Write all changes again: earlier writes may have been lost in a crash or a failover.
		k.conn, k.address, k.serverRun, k.written = conn, p.decree.Leader, run, nil
		if ready, err := k.prepareSchema(ctx, p.observe); err != nil || !ready {
			k.close()
			return err
		}
	}
	b := p.buildBatch(k.hasLagComplete, k.written)
	if err := k.conn.SendBatch(ctx, b).Close(); err != nil {
		return err
	}
	k.written = p.changes
	return nil
}

// untrustedOwnerQuery returns an ordinary role that owns the history's schema or a relation in it,
// or "". Such a role could add a trigger to the tables. Roles that can read all data anyway are
// trusted, and so are the members and the groups of the proxy's role.
const untrustedOwnerQuery = `SELECT COALESCE(min(r.rolname::text), '') FROM pg_roles r, pg_roles me
 WHERE r.oid IN (SELECT nspowner FROM pg_namespace WHERE nspname = 'lsnproxy' UNION SELECT relowner FROM pg_class WHERE relnamespace = to_regnamespace('lsnproxy'))
 AND me.rolname = session_user AND NOT r.rolreplication AND NOT pg_has_role(r.oid, me.oid, 'MEMBER')
 AND (me.rolsuper OR NOT pg_has_role(me.oid, r.oid, 'MEMBER'))`

// prepareSchema sets up the connection and creates or upgrades the history tables. Its first result
// is false if no history is to be written.
func (k *historyWriter) prepareSchema(ctx context.Context, observe bool) (ready bool, err error) {
	// These writes need not be durable, and must work even if the database defaults to read-only.
	_, err = k.conn.Exec(ctx, "SET synchronous_commit = off; SET default_transaction_read_only = off")
	if err != nil {
		return false, err
	}
	var hasSchema, hasTables bool
	err = k.conn.QueryRow(ctx, `SELECT to_regnamespace('lsnproxy') IS NOT NULL, to_regclass('lsnproxy.failover_log') IS NOT NULL, EXISTS (
 SELECT FROM pg_attribute WHERE attrelid = to_regclass('lsnproxy.failover_log') AND attname = 'lag_complete')`).Scan(&hasSchema, &hasTables, &k.hasLagComplete)
	if err != nil || observe && !hasSchema {
		return false, err
	}
	if !hasSchema {
		if _, err := k.conn.Exec(ctx, "CREATE SCHEMA IF NOT EXISTS lsnproxy"); err != nil {
			return false, err
		}
	}
	var owner string
	if err := k.conn.QueryRow(ctx, untrustedOwnerQuery).Scan(&owner); err != nil {
		return false, err
	} else if owner != "" {
		return false, fmt.Errorf("role %q owns the schema lsnproxy or a table in it, and could run code as the proxy's role; change the owner", owner)
	}
	switch {
	case !hasTables:
		for _, statement := range schema {
			if _, err := k.conn.Exec(ctx, statement); err != nil {
				return false, err
			}
		}
		k.hasLagComplete = true
	case !k.hasLagComplete:
		// An earlier version created the table without this column. If another role owns the table,
		// it is used without the column.
		_, err := k.conn.Exec(ctx, "ALTER TABLE lsnproxy.failover_log ADD COLUMN lag_complete boolean NOT NULL DEFAULT true")
		k.hasLagComplete = err == nil
	}
	return true, nil
}

func (k *historyWriter) close() {
	if k.conn != nil {
		pgops.CloseConn(k.conn)
		k.conn = nil
	}
}

// buildBatch returns the statements that update the history tables in one transaction.
func (p *historyUpdate) buildBatch(hasLagComplete bool, written []election.Failover) *pgx.Batch {
	b := new(pgx.Batch)
	// Demote the former leader's row first, because a unique index allows only one leader.
	b.Queue("UPDATE lsnproxy.replication_node SET role = 'unknown' WHERE role = 'leader' AND address <> $1", p.decree.Leader)
	var roles, addresses []string
	var applied []*string
	var heard []*time.Time
	for i := range p.nodes {
		role, at, when := p.buildNodeRow(&p.nodes[i])
		roles, addresses = append(roles, role), append(addresses, p.nodes[i].Address)
		applied, heard = append(applied, at), append(heard, when)
	}
	b.Queue(`INSERT INTO lsnproxy.replication_node AS n (role, address, apply_lsn, last_heartbeat_at)
 SELECT role, address, apply_lsn::pg_lsn, heard FROM unnest($1::text[], $2::text[], $3::text[], $4::timestamptz[]) AS new (role, address, apply_lsn, heard)
 ON CONFLICT (address) DO UPDATE SET role = excluded.role, apply_lsn = COALESCE(excluded.apply_lsn, n.apply_lsn),
  last_heartbeat_at = COALESCE(excluded.last_heartbeat_at, n.last_heartbeat_at)`, roles, addresses, applied, heard)
	// Epochs restart at 1 when the proxy cluster is bootstrapped again, so the table may already
	// have a row for this epoch or a later one. In that case, extend the lease in the last row if
	// it names the same leader, and otherwise add a row with the next epoch number.
	b.Queue(`WITH leader AS (SELECT id FROM lsnproxy.replication_node WHERE address = $2),
  last AS (SELECT epoch, leader_id FROM lsnproxy.leader_lease ORDER BY epoch DESC LIMIT 1)
 INSERT INTO lsnproxy.leader_lease (epoch, leader_id, lease_granted_at, lease_expires_at)
 SELECT CASE WHEN last.epoch IS NULL OR last.epoch < $1 THEN $1 WHEN last.leader_id = leader.id THEN last.epoch ELSE last.epoch + 1 END,
  leader.id, now(), now() + $3 * interval '1 millisecond' FROM leader LEFT JOIN last ON true
 ON CONFLICT (epoch) DO UPDATE SET lease_expires_at = excluded.lease_expires_at`,
		int64(p.decree.Epoch), p.decree.Leader, (2 * historyInterval).Milliseconds())
	p.queueFailovers(b, hasLagComplete, written)
	return b
}

// buildNodeRow returns the replication_node values for a node. A nil value keeps the stored one.
func (p *historyUpdate) buildNodeRow(n *Node) (role string, applied *string, heard *time.Time) {
	role = "unknown"
	switch {
	case n.Address == p.decree.Leader:
		role = "leader"
	case n.isReachable() && n.Follower:
		role = "follower"
	}
	if n.Seen != 0 {
		at, when := n.Replayed.String(), time.Now().Add(-topology.Now().Since(n.Seen))
		return role, &at, &when
	}
	return role, nil, nil
}

// queueFailovers adds statements to the batch b for the leader changes that have not been written
// yet.
func (p *historyUpdate) queueFailovers(b *pgx.Batch, hasLagComplete bool, written []election.Failover) {
	var epochs, lost []int64
	var olds, news, triggers []string
	var promoted []time.Time
	var complete []bool
	for _, f := range p.changes {
		if slices.Contains(written, f) {
			continue
		}
		epochs, lost = append(epochs, int64(f.Epoch)), append(lost, int64(f.LostAtMost))
		olds, news, triggers = append(olds, f.Old), append(news, f.New), append(triggers, f.Trigger)
		promoted, complete = append(promoted, f.PromotedAt), append(complete, !f.Unplaced && !f.OldLeaderUnseen)
	}
	if len(epochs) == 0 {
		return
	}
	// A node that was removed from the configuration may have no row yet.
	b.Queue(`INSERT INTO lsnproxy.replication_node (role, address)
 SELECT DISTINCT 'unknown', a FROM unnest($1::text[] || $2::text[]) AS a
 WHERE a <> '' AND NOT EXISTS (SELECT FROM lsnproxy.replication_node WHERE address = a)`, olds, news)
	column, value, completeChanged := "", "", ""
	if hasLagComplete {
		column, value, completeChanged = ", lag_complete", ", f.complete", " OR l.lag_complete <> excluded.lag_complete"
	}
	set := "lag_at_promotion = GREATEST(l.lag_at_promotion, excluded.lag_at_promotion)"
	if hasLagComplete {
		set += ", lag_complete = excluded.lag_complete"
	}
	b.Queue(`INSERT INTO lsnproxy.failover_log AS l (epoch, old_leader_id, new_leader_id, trigger, promoted_at, lag_at_promotion`+column+`)
 SELECT f.epoch, o.id, n.id, f.trigger, f.promoted, f.lost`+value+`
 FROM unnest($1::bigint[], $2::text[], $3::text[], $4::text[], $5::timestamptz[], $6::bigint[], $7::boolean[])
  AS f (epoch, old, new, trigger, promoted, lost, complete)
 JOIN lsnproxy.replication_node AS n ON n.address = f.new LEFT JOIN lsnproxy.replication_node AS o ON o.address = f.old
 ON CONFLICT (new_leader_id, promoted_at) DO UPDATE SET `+set+` WHERE l.lag_at_promotion < excluded.lag_at_promotion`+completeChanged,
		epochs, olds, news, triggers, promoted, lost, complete)
}
