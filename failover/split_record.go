package failover

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// A former leader may have archived a segment that ends inside a record, at whose start the new timeline
// begins. A follower that restores that segment asks the new leader for the rest of the record, and waits
// until the leader's WAL gets there. If commits wait for that follower, it never does.

// minWALSegmentSize divides every wal_segment_size.
const minWALSegmentSize = 1 << 20

// planWALExtension makes the leader write WAL up to the segment that such a follower waits for.
func (in *Input) planWALExtension() (Step, bool) {
	leader := in.nodeAt(in.Decree.Leader)
	if leader.Switched == 0 || leader.Refused[ExtendWAL] != "" || !in.hasLeaderAnsweredSince(0) {
		return Step{}, false
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		isAtBranch := in.isNowFollower(n) && n.Replayed == leader.Switched && !n.isReplayHeld()
		if isAtBranch && n.Received%minWALSegmentSize == 0 && n.Received > leader.Received && leader.Seen > n.Still {
			why := n.Address + " waits for the rest of a record that the former leader did not finish"
			return Step{Do: ExtendWAL, Phase: Steady, Node: leader.Address, To: n.Received.String(), Why: why}, true
		}
	}
	return Step{}, false
}

// extendWAL writes up to 16 MB of WAL toward the given LSN. Unlike pg_switch_wal, that needs no privilege.
func extendWAL(ctx context.Context, conn *pgx.Conn, to string) error {
	const pad = `SELECT pg_logical_emit_message(false, '', repeat(' ', least($1::text::pg_lsn - pg_current_wal_insert_lsn(), 16777216)::int))`
	if _, err := conn.Exec(ctx, pad, to); err != nil {
		return err
	}
	_, err := pgops.ForceFlush(ctx, conn)
	return err
}
