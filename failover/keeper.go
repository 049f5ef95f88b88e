package failover

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/topology"
)

// historyInterval is the pause between two entries of how the nodes are, and the time that
// one may take.
const historyInterval = 10 * time.Second

// historyWriter keeps the record in the database, over a connection of its own. It is a
// goroutine of the runner's: a server that is slow or far away, or will not have the
// record, holds nothing else up.
type historyWriter struct {
	r       *Runner
	pending atomic.Pointer[historyUpdate] // that is not written yet
	wake    chan struct{}                 // one slot

	nextDue time.Time // of the goroutine that decides: when to hand in the next page

	// Of the keeper's own.
	conn           *pgx.Conn
	address        string
	serverRun      int64               // start time of the server that conn was verified to reach
	hasLagComplete bool                // the table has the column lag_complete
	written        []election.Failover // on that leader
	failed         bool                // and the log was told
}

// historyUpdate is what is to be written.
type historyUpdate struct {
	decree  Decree
	observe bool // only where somebody has made the schema
	nodes   []Node
	changes []election.Failover
}

// submitIfDue hands in the next page when it is time. Only the coordinator does.
func (k *historyWriter) submitIfDue(in *Input, changes []election.Failover) {
	leader := in.node(in.Decree.Leader)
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

// makeDue makes it time.
func (k *historyWriter) makeDue() { k.nextDue = time.Time{} }

// run writes until ctx ends. It lets go of a connection that is not used any more.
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

// write writes a page. The log is told of the first failure and of the end of them.
func (k *historyWriter) write(ctx context.Context, p *historyUpdate) {
	if p == nil {
		return
	}
	limited, cancel := context.WithTimeout(ctx, historyInterval)
	defer cancel()
	err := k.writeOnce(limited, p)
	switch {
	case err == nil && k.failed:
		k.failed = false
		k.r.o.Log.Info("the record is written into the database again", "node", p.decree.Leader)
	case err != nil && ctx.Err() == nil:
		k.close()
		if !k.failed {
			k.r.o.Log.Warn("the record cannot be written into the database", "node", p.decree.Leader, "error", err)
		}
		k.failed = true
	}
}

// writeOnce takes four round trips over a new connection and one over the one that is there,
// however much there is to write.
func (k *historyWriter) writeOnce(ctx context.Context, p *historyUpdate) error {
	run := k.r.probedRun(p.decree.Leader)
	if k.conn == nil || k.conn.IsClosed() || k.address != p.decree.Leader || run != 0 && run != k.serverRun {
		k.close()
		conn, err := k.r.connectToRun(ctx, p.decree.Leader, "", run)
		if err != nil {
			return err
		}
		// What was written may be lost with the server's latest moments, or the last leader's.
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

// prepareSchema makes the connection fit for it, and the tables unless they are there. false:
// there is to be no record.
func (k *historyWriter) prepareSchema(ctx context.Context, observe bool) (ready bool, err error) {
	// Nobody waits for what is written here, and it is written where others may not.
	_, err = k.conn.Exec(ctx, "SET synchronous_commit = off; SET default_transaction_read_only = off")
	if err != nil {
		return false, err
	}
	var hasSchema, hasTables bool
	err = k.conn.QueryRow(ctx, `SELECT to_regnamespace('lsnproxy') IS NOT NULL, to_regclass('lsnproxy.failover_log') IS NOT NULL, EXISTS (
 SELECT FROM pg_attribute WHERE attrelid = to_regclass('lsnproxy.failover_log') AND attname = 'lag_complete')`).Scan(&hasSchema, &hasTables, &k.hasLagComplete)
	switch {
	case err != nil || observe && !hasSchema:
		return false, err
	case !hasTables:
		for _, statement := range schema {
			if _, err := k.conn.Exec(ctx, statement); err != nil {
				return false, err
			}
		}
		k.hasLagComplete = true
	case !k.hasLagComplete:
		// Made by an earlier version. If it belongs to somebody else it stays as it is.
		_, err := k.conn.Exec(ctx, "ALTER TABLE lsnproxy.failover_log ADD COLUMN lag_complete boolean NOT NULL DEFAULT true")
		k.hasLagComplete = err == nil
	}
	return true, nil
}

func (k *historyWriter) close() {
	if k.conn != nil {
		CloseConn(k.conn)
		k.conn = nil
	}
}

// buildBatch is what brings the record up to date, in one transaction.
func (p *historyUpdate) buildBatch(hasLagComplete bool, written []election.Failover) *pgx.Batch {
	b := new(pgx.Batch)
	// First nobody leads, because only one may at any moment.
	b.Queue("UPDATE lsnproxy.replication_node SET role = 'unknown' WHERE role = 'leader' AND address <> $1", p.decree.Leader)
	var roles, addresses []string
	var applied []*string
	var heard []*time.Time
	for i := range p.nodes {
		role, at, when := p.nodeRow(&p.nodes[i])
		roles, addresses = append(roles, role), append(addresses, p.nodes[i].Address)
		applied, heard = append(applied, at), append(heard, when)
	}
	b.Queue(`INSERT INTO lsnproxy.replication_node AS n (role, address, apply_lsn, last_heartbeat_at)
 SELECT role, address, apply_lsn::pg_lsn, heard FROM unnest($1::text[], $2::text[], $3::text[], $4::timestamptz[]) AS new (role, address, apply_lsn, heard)
 ON CONFLICT (address) DO UPDATE SET role = excluded.role, apply_lsn = COALESCE(excluded.apply_lsn, n.apply_lsn),
  last_heartbeat_at = COALESCE(excluded.last_heartbeat_at, n.last_heartbeat_at)`, roles, addresses, applied, heard)
	// Proxies that were founded anew count their epochs from 1 again. What was written before
	// stays, and theirs go on behind it. If the leader is the same its entry does, too.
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

// nodeRow is what is written of a node. What is not known keeps what was written before.
func (p *historyUpdate) nodeRow(n *Node) (role string, applied *string, heard *time.Time) {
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

// queueFailovers adds those that are not written yet.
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
		promoted, complete = append(promoted, f.PromotedAt), append(complete, !f.Unplaced)
	}
	if len(epochs) == 0 {
		return
	}
	// A node that has been taken from the configuration is not among the others.
	b.Queue(`INSERT INTO lsnproxy.replication_node (role, address)
 SELECT DISTINCT 'unknown', a FROM unnest($1::text[] || $2::text[]) AS a
 WHERE a <> '' AND NOT EXISTS (SELECT FROM lsnproxy.replication_node WHERE address = a)`, olds, news)
	column, value, worse := "", "", ""
	if hasLagComplete {
		column, value, worse = ", lag_complete", ", f.complete", " OR l.lag_complete AND NOT excluded.lag_complete"
	}
	set := "lag_at_promotion = excluded.lag_at_promotion"
	if hasLagComplete {
		set += ", lag_complete = excluded.lag_complete"
	}
	b.Queue(`INSERT INTO lsnproxy.failover_log AS l (epoch, old_leader_id, new_leader_id, trigger, promoted_at, lag_at_promotion`+column+`)
 SELECT f.epoch, o.id, n.id, f.trigger, f.promoted, f.lost`+value+`
 FROM unnest($1::bigint[], $2::text[], $3::text[], $4::text[], $5::timestamptz[], $6::bigint[], $7::boolean[])
  AS f (epoch, old, new, trigger, promoted, lost, complete)
 JOIN lsnproxy.replication_node AS n ON n.address = f.new LEFT JOIN lsnproxy.replication_node AS o ON o.address = f.old
 ON CONFLICT (new_leader_id, promoted_at) DO UPDATE SET `+set+` WHERE l.lag_at_promotion < excluded.lag_at_promotion`+worse,
		epochs, olds, news, triggers, promoted, lost, complete)
}
