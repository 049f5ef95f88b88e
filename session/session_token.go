package session

import (
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// consistencyState holds the session's read policy, and the record of its writes and reads that
// later reads must see.
type consistencyState struct {
	policy           *placement.Policy     // policy of the current batch; all policies here are shared and immutable
	config           *activeConfig         // the configuration that the session currently uses
	basePolicy       *placement.Policy     // the configured policy, overridden by lsnproxy.* startup parameters
	startupVariables []variable.Assignment // lsnproxy.* settings from the client's startup packet
	sessionPolicy    *placement.Policy     // basePolicy with the session's SET commands applied

	tokenState     memory.Memory       // the token, which covers the session's writes and reads
	followerRead   memory.FollowerRead // the last read on a follower since the session last used the leader
	readConflicted bool                // a recovery conflict has cancelled the current read, or an earlier execution of the same statement
	tracksReads    bool                // later reads must see at least what the current read sees
	affinity       readplan.Affinity
}

// updateTokenWithPendingLSNs advances the session's token to cover the reads and writes whose
// LSNs are not known yet. It waits for health checks of the nodes if necessary, and returns false
// if the LSNs cannot be determined by the deadline.
func (s *session) updateTokenWithPendingLSNs(deadline topology.Instant) bool {
	m := &s.tokenState
	return m.IsResolved() ||
		s.waiter.ForView(lagwatch.Need{Leader: true, Node: m.PendingNode(), Next: true}, m.PendingResolvedPredicate(), deadline) && m.ResolvePending(s.srv.board.View(), s.reportsTokens())
}

// reportsTokens reports whether tokens are sent to the client.
func (s *session) reportsTokens() bool { return s.policy.Delivery != placement.DeliverOff }

// checkForLostWrites tells the client, once, if a failover has lost something that the session
// wrote or read (SQLSTATE LS001). If the proxy never learned the LSN of a write, it tells the
// client that the write's status is unknown (LS003).
func (s *session) checkForLostWrites() error { return s.checkForLostWritesInView(s.srv.board.View()) }

// checkForLostWritesInView tells the client, once, if the cluster snapshot v shows that a failover has
// lost, or may have lost, something that the session wrote or read.
func (s *session) checkForLostWritesInView(v *topology.View) error {
	var e *wire.Error
	switch fate, at := s.tokenState.CheckFailoverLoss(v, s.reportsTokens()); fate {
	case memory.MaybeLost:
		s.srv.counters.UnknownWriteStatuses.Add(1)
		e = writeStatusUnknownError(s.policy.Delivery)
	case memory.Lost:
		s.srv.counters.LostWrites.Add(1)
		e = lostWriteError(at)
	default:
		return nil
	}
	return s.reportLostWrite(e)
}

// reportLostWrite returns the given error if the session's policy treats lost writes as errors.
// Otherwise it sends the error to the client as a warning.
func (s *session) reportLostWrite(e *wire.Error) error {
	if s.policy.Lost == placement.LostError {
		return e
	}
	e.Severity = "WARNING"
	s.front.Out.AppendMessage(s.serverConn, e.AppendNotice)
	return s.flushToClient() // send the warning now, because output that is still buffered is dropped if the read is retried
}

// lostWriteError returns the error for a write whose position is not in the leader's timeline
// history.
func lostWriteError(at lsn.Position) *wire.Error {
	return &wire.Error{
		Code: sqlstate.WriteLost, Message: "a write of this session may have been lost in a failover",
		Detail: "Position " + at.String() + " is not in the history of the current leader's timeline.",
		Hint:   "The session continues from the current leader's state. Check whether its latest writes still exist.",
	}
}

// writeStatusUnknownError returns the error for a write that may or may not have survived a
// failover. If tokens are delivered inline, this happens only when the leader failed between the
// commit and the query for the commit's LSN.
func writeStatusUnknownError(d placement.Delivery) *wire.Error {
	hint := ""
	if d != placement.DeliverInline {
		hint = " Set lsnproxy.delivery = inline to fetch the LSN with each commit."
	}
	return &wire.Error{
		Code: sqlstate.WriteStatusUnknown, Message: "could not determine whether the last write of this session survived a failover",
		Detail: "The leader became unavailable before the proxy learned the LSN of the write.",
		Hint:   "The session continues from the current leader's state. Check whether its latest writes still exist." + hint,
	}
}
