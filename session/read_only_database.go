package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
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
func (s *session) acquireFollowerConn(b *batch) (node int, err error) {
	for t := (readAttempts{count: 1}); ; t.count++ {
		r, err := s.chooseNodeForRead(t.failedNodes, false)
		if err != nil {
			return noNode, err
		}
		s.tracksReads = s.needsMonotonicReads(r)
		if acquired, err := s.acquireConnForRead(b, &r, &t); err != nil {
			return noNode, err
		} else if acquired {
			return r.node, s.syncSettings(b)
		}
	}
}

// avoidNodeUnlessLast excludes a node from further attempts, after one of its connections could not
// serve the read. A read-only session cannot turn to the leader, so it tries its last follower again.
func (s *session) avoidNodeUnlessLast(t *readAttempts, node int) {
	const attempts = 3
	if !s.readOnly || t.count >= attempts || hasFollowerForStaleRead(s.srv.board.View(), t.failedNodes|1<<uint(node)) {
		t.markNodeFailed(node)
	}
}

// awaitAnyFollower waits until a follower that the read has not tried yet is usable, or until the
// timeout Options.LeaderWait expires. It fails only if the statement is cancelled.
func (s *session) awaitAnyFollower(tried uint64) error {
	usable := func(v *topology.View) bool { return hasFollowerForStaleRead(v, tried) }
	s.awaitClusterState(lagwatch.Need{Followers: true, Node: noNode}, usable, time.Now().Add(s.srv.options().LeaderWait))
	if s.cancelled {
		return errCancelled
	}
	return nil
}

// hasFollowerForStaleRead reports whether any follower can serve a read if replication lag is
// ignored. The argument tried is a bit mask of nodes to exclude.
func hasFollowerForStaleRead(v *topology.View, tried uint64) bool {
	return placement.Pick(v, placement.Ask{Stay: noNode, Tried: tried, Stale: true}).Why != placement.WhyNoFollower
}

// recreateFailedTxnOnFollower recreates the session's failed transaction on a follower, for a
// read-only database.
func (s *session) recreateFailedTxnOnFollower(b *batch) error {
	s.deferred.messages = append(s.deferred.messages, s.revertReportedParams()...)
	_, err := s.acquireFollowerConn(b)
	if s.serverConn == nil {
		return err
	}
	return s.beginAndFailTxn(err)
}
