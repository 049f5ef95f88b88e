package lagwatch

import (
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/topology"
)

// conflictSettingsQuery returns whether a follower is configured to avoid cancelling reads. By
// default a follower cancels reads that block replay for longer than max_standby_streaming_delay
// ("Handling Query Conflicts" in the PostgreSQL manual). A follower with an unlimited delay or with
// hot_standby_feedback is a good place to retry such reads.
const conflictSettingsQuery = `SELECT current_setting('hot_standby_feedback') = 'on' OR current_setting('max_standby_streaming_delay') = '-1'`

// refreshRecoveryConflictSettings runs conflictSettingsQuery on a follower, at most once per
// maxRefreshInterval, and stores the result in s.
func (n *nodeMonitor) refreshRecoveryConflictSettings(l *monitorConn, s *sample) error {
	now := topology.Now()
	if s.leader || n.conflictsQueriedAt != 0 && now.Since(n.conflictsQueriedAt) < maxRefreshInterval {
		return nil
	}
	n.conflictsQueriedAt = now
	row, err := l.queryRow(conflictSettingsQuery)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		return nil // ignore the error; the next health check will detect any wider problem
	}
	s.avoidsConflicts = len(row) == 1 && row[0] == "t"
	return err
}
