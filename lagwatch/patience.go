package lagwatch

import (
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A follower cancels reads that hold up its replay for longer than
// max_standby_streaming_delay ("Handling Query Conflicts" in the manual). One that would
// rather fall behind for ever, or that has its leader keep what its reads may see
// (hot_standby_feedback), suits reads that others have cancelled.
const conflictSettingsQuery = `SELECT current_setting('hot_standby_feedback') = 'on' OR current_setting('max_standby_streaming_delay') = '-1'`

// refreshConflictSettings asks a follower, if it is time, whether it is such a one.
func (n *node) refreshConflictSettings(l *monitorConn, s *sample) error {
	now := topology.Now()
	if s.leader || n.conflictsQueriedAt != 0 && now.Since(n.conflictsQueriedAt) < maxRefreshInterval {
		return nil
	}
	n.conflictsQueriedAt = now
	row, err := l.queryRow(conflictSettingsQuery)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		return nil // the next sample tells whether more is wrong
	}
	s.avoidsConflicts = len(row) == 1 && row[0] == "t"
	return err
}
