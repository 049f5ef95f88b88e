package failover

import (
	"context"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

// The WAL lost in a leader change is computed from the former leader's highest known LSN. That LSN
// comes from the proxies' health checks and from the commits that they acknowledged to clients. A
// partitioned proxy may report its commits later, and only the former leader itself knows where its
// WAL ends. Each history entry therefore stores the LSN at which the new timeline began, so that the
// loss can be computed again.

// schema creates the history tables. They are written on the leader and replicated to the
// followers.
var schema = []string{
	`CREATE TABLE IF NOT EXISTS lsnproxy.replication_node (
 id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
 role text NOT NULL CHECK (role IN ('leader', 'follower', 'unknown')),
 address text NOT NULL UNIQUE CHECK (address <> ''),
 apply_lsn pg_lsn,
 last_heartbeat_at timestamptz)`,
	`CREATE UNIQUE INDEX IF NOT EXISTS replication_node_leader ON lsnproxy.replication_node (role) WHERE role = 'leader'`,
	`CREATE INDEX IF NOT EXISTS replication_node_heartbeat ON lsnproxy.replication_node (last_heartbeat_at)`,
	`CREATE TABLE IF NOT EXISTS lsnproxy.leader_lease (
 epoch bigint PRIMARY KEY CHECK (epoch > 0),
 leader_id integer NOT NULL REFERENCES lsnproxy.replication_node (id),
 lease_granted_at timestamptz NOT NULL,
 lease_expires_at timestamptz NOT NULL,
 CHECK (lease_expires_at > lease_granted_at))`,
	`CREATE INDEX IF NOT EXISTS leader_lease_leader ON lsnproxy.leader_lease (leader_id, lease_expires_at)`,
	`CREATE TABLE IF NOT EXISTS lsnproxy.failover_log (
 id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
 epoch bigint NOT NULL CHECK (epoch > 0),
 old_leader_id integer REFERENCES lsnproxy.replication_node (id),
 new_leader_id integer NOT NULL REFERENCES lsnproxy.replication_node (id),
 trigger text NOT NULL CHECK (trigger IN ('failover', 'switchover', 'observed', 'returned')),
 promoted_at timestamptz NOT NULL,
 lag_at_promotion bigint NOT NULL CHECK (lag_at_promotion >= 0),
 lag_complete boolean NOT NULL DEFAULT true,
 UNIQUE (new_leader_id, promoted_at))`,
	`CREATE INDEX IF NOT EXISTS failover_log_promoted ON lsnproxy.failover_log (promoted_at)`,
}

// recordLeaderChange adds a completed leader change to the failover history, which Raft replicates
// among the proxies. A background goroutine later copies the entry to the database.
func (r *Runner) recordLeaderChange(ctx context.Context, in *Input) error {
	if err := r.decider.Record(ctx, in.newHistoryEntry()); err != nil {
		return err
	}
	r.recorded = true
	r.history.scheduleUpdate()
	return nil
}

// newHistoryEntry describes the leader change in progress, whose new leader has been recorded.
func (in *Input) newHistoryEntry() election.Failover {
	c := in.Decree.Change
	f := election.Failover{
		Epoch: in.Decree.Epoch, Old: c.Old, New: in.Decree.Leader, Trigger: string(c.Trigger), Timeline: in.Decree.Timeline,
		Began: time.UnixMilli(c.Began), PromotedAt: time.UnixMilli(c.Promoted), LostAtMost: c.Lost,
		From: c.Timeline, Branch: c.Position, Unplaced: slices.Contains(in.Unplaced, c.Timeline),
		OldLeaderUnseen: in.Decree.Timeline != c.Timeline && c.Trigger != Switchover && !c.EndIsFinal,
	}
	if n := in.nodeAt(in.Decree.Leader); n != nil && n.Switched != 0 {
		f.Branch = n.leftTimelineAt(c.Timeline)
		// Compute the lost WAL again, because the LSN at which the new timeline began may have been
		// unknown when the new leader was recorded.
		if f.Timeline != f.From {
			f.LostAtMost = in.countLostBytes(c, n)
		}
	} else if c.Trigger == Observed && f.Timeline != f.From {
		f.Unplaced = true // the node's LSN before its promotion is unknown
	}
	if c.Trigger != Observed && f.Timeline != f.From && c.Position > f.Branch {
		f.Expected = c.Position
	}
	return f
}

// countLostBytes returns how much of the former leader's known WAL the new leader lacks.
func (in *Input) countLostBytes(c *Change, leader *Node) uint64 {
	return bytesBehind(max(c.End, in.highestAckedCommitLSN(c.Timeline)), leader.leftTimelineAt(c.Timeline))
}

// reviseLostWAL returns the history entry with the loss as it is known now. A proxy may have reported
// more acknowledged commits, or the former leader may have been seen again.
func (in *Input) reviseLostWAL(f election.Failover) election.Failover {
	if f.Timeline == f.From {
		return f
	}
	known := max(f.LostAtMost-f.Unforeseen, bytesBehind(in.highestAckedCommitLSN(f.From), f.Branch))
	f.LostAtMost = max(f.LostAtMost, known)
	f.Unforeseen = f.LostAtMost - known
	f.Unplaced = f.Unplaced || slices.Contains(in.Unplaced, f.From)
	// The former leader is read only once, because it keeps writing WAL, such as checkpoints, while it
	// runs. Once it has left its old timeline, the end of that timeline cannot be read any more.
	old := in.nodeAt(f.Old)
	if !f.OldLeaderUnseen || old == nil || !in.Fenced || old.Seen < in.Since || !in.inCluster(old) || old.Timeline != f.From || old.Unread {
		return f
	}
	end := old.Received
	if old.Follower {
		end = old.Replayed // it may already be receiving the new timeline
	}
	if end >= f.Branch {
		f.LostAtMost, f.OldLeaderUnseen = max(f.LostAtMost, bytesBehind(end, f.Branch)), false
		f.Unforeseen = f.LostAtMost - known
	}
	return f
}

// updateLostWALEstimates stores the history entries that reviseLostWAL changes.
func (r *Runner) updateLostWALEstimates(ctx context.Context, state *election.State, in *Input) {
	for _, recorded := range state.Failovers {
		f := in.reviseLostWAL(recorded)
		if f == recorded {
			continue
		}
		if f.LostAtMost > recorded.LostAtMost || f.Unplaced != recorded.Unplaced {
			r.o.Log.Warn("failover: more WAL was lost than was recorded", "epoch", f.Epoch, "bytes", f.LostAtMost,
				"recorded", recorded.LostAtMost, "acknowledged without a position", f.Unplaced)
		}
		ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
		err := r.decider.Record(ctx, f)
		cancel()
		if err != nil {
			r.o.Log.Warn("failover: could not update the failover history", "epoch", f.Epoch, "error", err)
			return
		}
		r.history.scheduleUpdate()
	}
}
