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

// noteConflict notes that a follower has cancelled the batch for its replay's sake.
func (s *session) noteConflict() {
	s.conflicted = true
	for i := range s.cycle.steps {
		if st := s.cycle.steps[i].stmt; st != nil {
			st.conflicted.Store(true)
		}
	}
}

// conflictedBefore reports whether a follower has cancelled one of the batch's statements before.
func (s *session) conflictedBefore() bool {
	for i := range s.cycle.steps {
		if st := s.cycle.steps[i].stmt; st != nil && st.conflicted.Load() {
			return true
		}
	}
	return false
}

// hasPatient reports whether the present read, which has run on a follower in vain, can be run
// on another one that will not cancel it.
func (s *session) hasPatient(tried uint64) bool {
	return s.conflicted && placement.HasPatient(s.srv.board.View(), tried)
}
