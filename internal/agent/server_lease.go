package agent

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// runServerLeaseReader renews the lease from the one that the coordinator publishes on the server.
func (a *agent) runServerLeaseReader(ctx context.Context) {
	p := prover{a, map[string]*pgx.Conn{}}
	defer p.closeConns()
	for ctx.Err() == nil {
		begun := time.Now()
		s, changed := a.snapshot()
		if !s.needsServerLease(begun) {
			p.closeConns()
			sleep(ctx, s.pollInterval(), changed)
			continue
		}
		limited, cancel := context.WithTimeout(ctx, s.timeout/3)
		isAgentRole := true
		err := p.useConn(limited, a.Node, "", func(conn *pgx.Conn) error {
			var age, length int64
			err := conn.QueryRow(limited, agentproto.ServerLeaseQuery).Scan(&age, &length)
			// A negative age means that the server's clock was set back. An expired lease does not show that this agent can get one.
			if err == nil && age >= 0 && age < length {
				a.update(func(s *state) bool {
					s.recordServerLease(begun.Add(-time.Duration(age)*time.Microsecond), time.Duration(length)*time.Microsecond)
					return false
				})
			}
			if errors.Is(err, pgx.ErrNoRows) || err == nil && age > length/2 { // the coordinator does not renew it
				return conn.QueryRow(limited, "SELECT "+agentproto.AgentRoleCondition+" FROM pg_roles WHERE rolname = session_user").Scan(&isAgentRole)
			}
			return err
		})
		cancel()
		// A successful read does not clear this, because the coordinator has yet to notice the session.
		if err != nil || !isAgentRole {
			a.update(func(s *state) bool { s.unreadableAt = time.Now(); return false })
		}
		if err != nil { // the prover logs the same errors
			sleep(ctx, s.pollInterval(), nil)
		}
		sleep(ctx, s.pollInterval()/2, nil)
	}
}

// renewFromFollower takes the lease that the coordinator publishes on the node at address, and reports
// whether it makes a proof unnecessary. The WAL of the proofs would keep a leader that no proxy reaches
// from being replaced.
func (p *prover) renewFromFollower(ctx context.Context, s *state, address string) bool {
	pace := agentproto.LeasePace(s.timeout)
	ctx, cancel := context.WithTimeout(ctx, pace/6)
	defer cancel()
	from, length := p.readFollowerLease(ctx, address, pace/2) // the time for a proof, in case this lease is the last
	if length > 0 {
		p.update(func(s *state) bool { s.extendLease(from, length); return false })
	}
	return length > 0
}

// readFollowerLease returns the start and the length of this server's lease on the node at address. The
// length is 0 unless at least the given time remains.
func (p *prover) readFollowerLease(ctx context.Context, address string, remaining time.Duration) (time.Time, time.Duration) {
	var holder, age, length int64
	begun := time.Now()
	found := p.queryRow(ctx, p.Node, agentproto.LeaseHolderQuery, &holder) && p.queryRow(ctx, address, agentproto.FollowerLeaseQuery(holder), &age, &length)
	if !found || age < 0 || length-age < remaining.Microseconds() {
		return time.Time{}, 0
	}
	return begun.Add(-time.Duration(age) * time.Microsecond), time.Duration(length) * time.Microsecond
}

// queryRow reads a row over the open connection to a node, and reports whether there was one. A
// replication connection accepts only simple queries, which pgx refuses unless the encoding is UTF8.
func (p *prover) queryRow(ctx context.Context, address, sql string, values ...any) bool {
	conn := p.conns[address]
	if conn == nil { // connecting is left to the proof
		return false
	}
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if conn.IsClosed() {
		delete(p.conns, address)
	}
	return err == nil && len(results) == 1 && len(results[0].Rows) == 1 &&
		pgx.ScanRow(conn.TypeMap(), results[0].FieldDescriptions, results[0].Rows[0], values...) == nil
}
