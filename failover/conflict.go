package failover

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// While a transaction blocks a follower's replay, the follower ignores both a promotion and a new
// primary_conninfo. PostgreSQL cancels the transaction after max_standby_streaming_delay, which may
// be unlimited. Its client may be a proxy that was lost together with the leader. So the coordinator
// ends such a recovery conflict whenever writes are waiting for that follower.

// conflictCondition is true while replay waits for another session.
const conflictCondition = `EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
 AND (wait_event_type = 'Lock' OR wait_event IN ('BufferPin', 'BufferCleanup') OR starts_with(wait_event, 'RecoveryConflict')))`

// endConflictFirst returns s, a step of a leader change, unless it waits for a follower with a
// recovery conflict.
func (in *Input) endConflictFirst(s Step) Step {
	if n := in.nodeAt(s.Node); in.Mode == Promote && (s.Do == Wait && !s.Blocked || s.Do == PromoteNode) && n != nil && n.hasEndableConflict() {
		return newEndConflictStep(s.Phase, n)
	}
	return s
}

// planStandbyConflict ends a recovery conflict that keeps a synchronous standby from connecting to a
// leader whose commits need it.
func (in *Input) planStandbyConflict() (Step, bool) {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.hasEndableConflict() && in.areCommitsWaitingFor(n) {
			return newEndConflictStep(Steady, n), true
		}
	}
	return Step{}, false
}

// areCommitsWaitingFor reports whether the leader has too few synchronous standbys, and n would be one
// if it connected.
func (in *Input) areCommitsWaitingFor(n *Node) bool {
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil || !leader.isReachable() || n.Upstream != leader.Address || n.Streaming && n.Timeline == leader.Timeline {
		return false
	}
	config, _ := parseSyncStandbyNames(leader.Names)
	missing := config.count
	for _, s := range leader.Senders {
		if s.Sync {
			missing--
		}
	}
	return missing > 0 && config.matchesStandbyName(n.Name)
}

func (n *Node) hasEndableConflict() bool {
	return n.isReachable() && n.Follower && n.Conflicted && n.Refused[EndConflict] == ""
}

func newEndConflictStep(phase Phase, n *Node) Step {
	return Step{Do: EndConflict, Phase: phase, Node: n.Address, Why: "a query blocks replay on " + n.Address + "; terminating the active sessions there, as far as the role may"}
}

// endConflict terminates the sessions that may be blocking replay. PostgreSQL does not show which
// ones do, and a series of short queries blocks it too. So only idle sessions and health checks are spared.
func (r *Runner) endConflict(ctx context.Context, conn *pgx.Conn, address string) error {
	tag, err := conn.Exec(ctx, terminateClients+` AND state <> 'idle'
 AND (application_name NOT LIKE 'lsnproxy-%' OR xact_start < clock_timestamp() - interval '1 second') AND `+conflictCondition)
	if n := tag.RowsAffected(); n > 0 {
		r.o.Log.Warn("terminated sessions because replay is blocked and writes are waiting", "node", address, "sessions", n)
	}
	time.Sleep(fastInterval) // the step is repeated until replay continues
	return err
}
