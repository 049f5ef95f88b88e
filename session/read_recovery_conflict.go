package session

import (
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// A follower cancels a read that blocks its WAL replay for too long ("Handling Query Conflicts" in
// the PostgreSQL manual), and is likely to cancel it again. So the read is retried on a follower
// that is configured not to cancel reads (topology.Node.Patient), or on the leader if there is
// none. The proxy remembers the conflict for each prepared statement, and prefers such a follower
// for its later executions.

// isRecoveryConflict reports whether a follower has cancelled a statement with this SQLSTATE because
// of a conflict with recovery.
func isRecoveryConflict(code string) bool {
	return code == sqlstate.SerializationFailure || code == sqlstate.DeadlockDetected
}
