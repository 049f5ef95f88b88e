package session

import (
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session of a read-only database runs every statement on a follower, as if it were connected to
// one. Setting default_transaction_read_only on the leader would not be enough, because any client
// can override it.

var (
	errNoFollower = &wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "no follower is available for this read-only database",
		Hint: "The statement was not run. Retry in a moment, or run lsnproxy status to check the servers.",
	}
	// errNowReadOnly ends a session that still holds a leader connection after a configuration
	// reload has made the session's database read-only.
	errNowReadOnly = &wire.Error{Severity: "FATAL", Code: sqlstate.ReadOnlyTransaction, Message: "the database has been configured as read-only"}
)

// acquireFollowerConn acquires a follower connection for a batch of any kind, and syncs the session's
// settings to it.
func (s *session) acquireFollowerConn(b *request.Batch) (node int, err error) {
	for t := (readAttempts{count: 1}); ; t.count++ {
		r, err := s.chooseNodeForAttempt(nil, &t)
		if err != nil {
			return noNode, err
		}
		if acquired, err := s.acquireConnForRead(b, &r, &t); err != nil {
			return noNode, err
		} else if acquired {
			return r.node, connsetup.SyncSettings(&s.relay, b)
		}
	}
}

// avoidNodeUnlessLast excludes a node from further attempts, after one of its connections could not
// serve the read. A read-only session cannot turn to the leader, so it tries its last follower again.
func (s *session) avoidNodeUnlessLast(t *readAttempts, node int) {
	const attempts = 3
	if !s.readOnly || t.count >= attempts || readplan.HasAnyFollower(s.srv.board.View(), t.failedNodes|1<<uint(node)) {
		t.markNodeFailed(node)
	}
}

// recreateFailedTxnOnFollower recreates the session's failed transaction on a follower, for a
// read-only database.
func (s *session) recreateFailedTxnOnFollower(b *request.Batch) error {
	s.settings.DeferMessages(s.revertReportedParams())
	_, err := s.acquireFollowerConn(b)
	if s.held.Conn == nil {
		return err
	}
	return s.beginAndFailTxn(err)
}
