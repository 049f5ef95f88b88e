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
	p := prover{a, agentproto.ApplicationName, map[string]*pgx.Conn{}}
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

// runFollowerLeaseReader renews the lease from the one that the coordinator publishes on the followers. Without
// it, the WAL of the proofs would keep a leader that no proxy reaches from being replaced.
func (a *agent) runFollowerLeaseReader(ctx context.Context) {
	p := prover{a, agentproto.LeaseReaderName, map[string]*pgx.Conn{}}
	defer p.closeConns()
	for turn := 0; ctx.Err() == nil; {
		s, _ := a.snapshot()
		if !s.needsFollowerLease(time.Now()) {
			p.closeConns()
		} else if !p.renewFromFollower(ctx, &s, s.others[turn%len(s.others)]) {
			turn++
		}
		sleep(ctx, s.pollInterval(), nil)
	}
}

// renewFromFollower applies the lease on the node at address, and reports whether the coordinator keeps renewing it there.
func (p *prover) renewFromFollower(ctx context.Context, s *state, address string) bool {
	limit := agentproto.LeasePace(s.timeout) / 3
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	from, length := p.readFollowerLease(ctx, address)
	if length == 0 {
		return false
	}
	p.update(func(s *state) bool { s.recordFollowerLease(from, length); return false })
	return time.Since(from) < limit
}

// readFollowerLease returns the start and the length of this server's lease on the node at address. The
// length is 0 if there is none.
func (p *prover) readFollowerLease(ctx context.Context, address string) (from time.Time, length time.Duration) {
	var holder int64
	// The prover logs the same errors.
	if p.useConn(ctx, p.Node, "", func(conn *pgx.Conn) error { return conn.QueryRow(ctx, agentproto.LeaseHolderQuery).Scan(&holder) }) != nil {
		return from, 0
	}
	_ = p.useConn(ctx, address, "", func(conn *pgx.Conn) error {
		var age, microseconds int64
		begun := time.Now()
		err := conn.QueryRow(ctx, agentproto.FollowerLeaseQuery(holder)).Scan(&age, &microseconds)
		if errors.Is(err, pgx.ErrNoRows) {
			return nil // the session asks the coordinator for a lease, so it stays open
		}
		if err == nil && age >= 0 && age < microseconds {
			from, length = begun.Add(-time.Duration(age)*time.Microsecond), time.Duration(microseconds)*time.Microsecond
		}
		return err
	})
	return from, length
}
