package agent

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// The proxies being down must not stop a healthy database. Without a coordinator, the agent writes a
// WAL record and checks that every other node receives it. That proves that no node has been detached
// for a promotion, and the coordinator promotes none until agentproto.ProofLease after its last WAL.

// prover holds the connections for proofs. They stay open while proofs are needed, so a coordinator
// that finds the one to the local server knows that an agent is at work.
type prover struct {
	*agent
	name  string               // the connections' application_name
	conns map[string]*pgx.Conn // by node address
}

func (a *agent) runProver(ctx context.Context) {
	p := prover{a, agentproto.ApplicationName, map[string]*pgx.Conn{}}
	defer p.closeConns()
	lastResult := ""
	report := func(result string, details ...any) {
		if result != lastResult && ctx.Err() == nil {
			a.Log.Warn(result, details...)
		}
		lastResult = result
	}
	for ctx.Err() == nil {
		begun := time.Now()
		s, _ := a.snapshot()
		if !s.needsProof(begun) {
			p.closeConns()
			lastResult = ""
			sleep(ctx, s.pollInterval(), nil)
			continue
		}
		if begun.Before(s.noProofUntil) {
			report("the coordinator cannot reach the server, and renews its lease through a follower")
			sleep(ctx, s.pollInterval(), nil)
			continue
		}
		length := agentproto.ProofLease(s.timeout)
		if err := p.proveLeadership(ctx, &s, length/2); err == nil {
			a.update(func(s *state) bool { s.extendLease(begun, length); return false })
			report("no coordinator answers, but the server remains the leader because all other nodes receive its WAL")
		} else {
			report("no coordinator answers, and not all other nodes are known to receive this server's WAL", "error", err)
		}
		sleep(ctx, time.Until(begun.Add(s.pollInterval())), nil)
	}
}

// proveLeadership returns nil if all other nodes have received a WAL record written during the call.
func (p *prover) proveLeadership(ctx context.Context, s *state, timeout time.Duration) error {
	if len(s.others) == 0 {
		return nil // there is no node to promote
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var end lsn.LSN
	err := p.useConn(ctx, p.Node, "", func(conn *pgx.Conn) (err error) {
		end, err = pgops.ForceFlush(ctx, conn)
		return err
	})
	for _, address := range s.others {
		if err == nil {
			err = p.useConn(ctx, address, "database", func(conn *pgx.Conn) error { return awaitWAL(ctx, conn, s.server, end) })
		}
	}
	return err
}

// useConn calls f with the connection to a node, which it opens if necessary and closes after an error.
func (p *prover) useConn(ctx context.Context, address, replication string, f func(*pgx.Conn) error) (err error) {
	conn := p.conns[address]
	if conn == nil {
		if conn, err = p.connectAs(ctx, p.name, address, replication); err != nil {
			return fmt.Errorf("%s: %w", address, err)
		}
		p.conns[address] = conn
	}
	if err = f(conn); err != nil {
		pgops.CloseConn(conn)
		delete(p.conns, address)
		return fmt.Errorf("%s: %w", address, err)
	}
	return nil
}

func (p *prover) closeConns() {
	for _, conn := range p.conns {
		pgops.CloseConn(conn)
	}
	clear(p.conns)
}

// delayedStandbyQuery tells whether a node is a delayed follower that no failover has detached. Such a
// node connects to a new leader only when its delay has passed. The coordinator promotes it no sooner
// than agentproto.ProofLease after detaching it.
const delayedStandbyQuery = `SELECT CASE WHEN pg_is_in_recovery() AND current_setting('recovery_min_apply_delay') <> '0' AND pg_has_role('pg_read_all_settings', 'USAGE')
 THEN strpos(current_setting('primary_conninfo'), '` + pgops.DetachedDir + `') = 0 ELSE false END`

// awaitWAL waits until the node has the leader's WAL up to end, unless it is a delayed follower. A node
// that was promoted, or that follows another leader, is on another timeline.
func awaitWAL(ctx context.Context, conn *pgx.Conn, leader serverState, end lsn.LSN) error {
	results, err := conn.PgConn().Exec(ctx, delayedStandbyQuery).ReadAll()
	if err != nil || len(results) == 1 && len(results[0].Rows) == 1 && string(results[0].Rows[0][0]) == "t" {
		return err
	}
	for {
		results, err := conn.PgConn().Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
		if err != nil {
			return err
		}
		if len(results) == 0 || len(results[0].Rows) == 0 || len(results[0].Rows[0]) < 3 {
			return errors.New("IDENTIFY_SYSTEM returned no result")
		}
		row := results[0].Rows[0]
		if string(row[0]) != strconv.FormatUint(leader.system, 10) || string(row[1]) != strconv.FormatUint(uint64(leader.timeline), 10) {
			return fmt.Errorf("the node is on timeline %s of system %s", row[1], row[0])
		}
		if at, err := lsn.Parse(string(row[2])); err != nil || at >= end {
			return err
		}
		sleep(ctx, 10*time.Millisecond, nil)
	}
}
