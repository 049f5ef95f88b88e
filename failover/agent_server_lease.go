package failover

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/topology"
)

// An agent with a wrong token or a wrong list of proxies gets no lease over HTTP. So that it does not
// fence a healthy leader, the coordinator then publishes the lease on that server.

// grantLeaseOnServer publishes a lease on the leader n, which has just been checked over conn, if
// its agent has a session there but sends no requests.
func (r *Runner) grantLeaseOnServer(ctx context.Context, conn *pgx.Conn, n *Node) error {
	if r.o.Mode != Promote || !r.agents.isSilent(n.Address, r.checkInterval()) || !r.decider.State().Coordinates {
		return nil
	}
	if found, err := r.agents.detectAgentSession(ctx, conn, n.Address); !found {
		return err
	}
	length := r.decideLeaseOnServer(n)
	if length == 0 {
		return nil
	}
	// The server's clock was read before the decision, so the lease counts from before it was granted.
	return setApplicationName(ctx, conn, agentproto.FormatServerLease(n.Clock, length))
}

// grantLeaseOnFollower publishes the leader's lease on the follower n, which has just been checked over
// conn, if the leader's agent looks for it there.
func (r *Runner) grantLeaseOnFollower(ctx context.Context, conn *pgx.Conn, n *Node) error {
	in := r.agents.latestInput()
	if in == nil || !r.decider.State().Coordinates {
		return nil
	}
	leader := in.findFollowerLeaseHolder()
	if leader == nil || !r.agents.isSilent(leader.Address, r.checkInterval()) {
		return nil
	}
	if found, err := hasAgentSession(ctx, conn, agentproto.LeaseReaderName); !found {
		return err
	}
	length := r.decideLeaseOnServer(leader)
	if length == 0 {
		return nil
	}
	return setApplicationName(ctx, conn, agentproto.FormatFollowerLease(leader.Identity.Run, n.Clock, length))
}

// findFollowerLeaseHolder returns the leader, or the one that is being replaced, if this proxy cannot reach it,
// and otherwise nil. The second Timeout excludes a leader that has just failed, whose failover a lease would delay.
// Beside a promoted server, the agent's proof must fail instead: nothing fences that server without an answer from the leader.
func (in *Input) findFollowerLeaseHolder() *Node {
	own := in.Sights[0]
	if n := in.nodeAt(own.Leader); n != nil && n.Seen != 0 && !n.Follower && own.Silent >= 2*in.Timeout && in.findRivalWithCommits() == nil {
		return n
	}
	return nil
}

func setApplicationName(ctx context.Context, conn *pgx.Conn, name string) error {
	_, err := conn.Exec(ctx, "SELECT set_config('application_name', $1, false)", name)
	return err
}

// decideLeaseOnServer records and returns the lease that the agent of the leader n would get if it
// asked, or 0.
func (r *Runner) decideLeaseOnServer(n *Node) time.Duration {
	a := &r.agents
	a.mu.Lock()
	defer a.mu.Unlock()
	known := a.input.nodeAt(n.Address)
	if known == nil {
		return 0
	}
	length := r.decideAgentResponse(known, agentproto.Request{Timeline: n.Timeline}, known.LedSince).Lease
	if length > 0 {
		record := a.records[n.Address]
		record.serverLeaseUntil = max(record.serverLeaseUntil, topology.Now()+topology.Instant(length))
		a.records[n.Address] = record
	}
	return length
}

// isSilent reports whether the node's agent has sent no request for the given time. One that
// cannot fence may be another server's, and must not hide that.
func (a *agentRegistry) isSilent(address string, limit time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.records[address]
	return a.input != nil && (r.heardAt == 0 || topology.Now().Since(r.heardAt) > limit || r.latest.CannotFence)
}

// detectAgentSession records and returns whether an agent has a session on the server. It finds an
// agent that cannot reach this proxy.
func (a *agentRegistry) detectAgentSession(ctx context.Context, conn *pgx.Conn, address string) (found bool, err error) {
	if found, err = hasAgentSession(ctx, conn, agentproto.ApplicationName); found {
		a.mu.Lock()
		defer a.mu.Unlock()
		record := a.records[address]
		record.seenOnServer = topology.Now()
		a.records[address] = record
	}
	return found, err
}

func hasAgentSession(ctx context.Context, conn *pgx.Conn, name string) (found bool, err error) {
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
 WHERE application_name = $1 AND `+agentproto.AgentRoleCondition+`)`, name).Scan(&found)
	return found, err
}
