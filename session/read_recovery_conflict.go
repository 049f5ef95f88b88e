package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// A follower cancels a read that holds up its replay for too long ("Handling Query Conflicts" in the
// manual), and will do so each time.
// So the read is run again on one that is patient (topology.Node.Patient), if there is one, and
// otherwise on the leader. A prepared statement remembers, and goes there first.

// isRecoveryConflict reports whether a follower has cancelled a statement with this SQLSTATE because
// of a conflict with recovery.
func isRecoveryConflict(code string) bool {
	return code == sqlstate.SerializationFailure || code == sqlstate.DeadlockDetected
}

// recordRecoveryConflict notes that a follower has cancelled the batch for its replay's sake.
func (s *session) recordRecoveryConflict() {
	s.readConflicted = true
	for i := range s.cycle.steps {
		if st := s.cycle.steps[i].stmt; st != nil {
			st.hadConflict.Store(true)
		}
	}
}

// hadRecoveryConflict reports whether a follower has cancelled one of the batch's statements before.
func (s *session) hadRecoveryConflict() bool {
	for i := range s.cycle.steps {
		if st := s.cycle.steps[i].stmt; st != nil && st.hadConflict.Load() {
			return true
		}
	}
	return false
}

// hasConflictFreeFollower reports whether the present read, which has run on a follower in vain, can be run
// on another one that will not cancel it.
func (s *session) hasConflictFreeFollower(tried uint64) bool {
	return s.readConflicted && placement.HasPatientFollower(s.srv.board.View(), tried)
}
