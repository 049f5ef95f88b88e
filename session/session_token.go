package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// consistencyState are what the session's reads may miss, and what they must not.
type consistencyState struct {
	policy           *placement.Policy     // of the present batch; like the others shared, never changed
	config           *activeConfig         // that the session goes by
	basePolicy       *placement.Policy     // what the session began with
	startupVariables []variable.Assignment // what its client has asked for at the login
	sessionPolicy    *placement.Policy     // what it has made of both
	txnScope         txnPolicyScope        // what its transaction has made of that

	tokenState         memory.Memory       // what the session has written and seen
	lastCommit         commitRecord        // the last write
	followerRead       memory.FollowerRead // the last read on a follower since the session was on the leader
	readConflicted     bool                // a follower has cancelled the present read for its replay's sake, now or before
	tracksReads        bool                // later reads must not see less than the present one
	followerSeed       uint32              // which follower is its own: see placement.Ask
	rebalanceCheckedAt topology.Instant    // when it was last looked whether the follower it stays on is its own
}

// completeToken makes the session's token cover everything that it has seen, and has written
// without asking for the position, so that another node can be held to it. false: it cannot
// be told, or not in time.
func (s *session) completeToken(deadline time.Time) bool {
	m := &s.tokenState
	return m.IsResolved() ||
		s.awaitView(lagwatch.Need{Leader: true, Node: m.PendingNode(), Next: true}, m.ResolvableFunc(), deadline) && m.ResolvePending(s.srv.board.View(), s.reportsTokens())
}

// reportsTokens reports whether the client is told tokens.
func (s *session) reportsTokens() bool { return s.policy.Delivery != placement.DeliverOff }

// checkForLostWrites tells the session, once, when something that it has written or seen is
// not in the leader's history: a failover has lost it (LS001). Of a write whose position was
// never learnt it says that nobody knows (LS003).
func (s *session) checkForLostWrites() error { return s.checkForLostWritesIn(s.srv.board.View()) }

// checkForLostWritesIn is checkForLostWrites for who goes on by a certain view.
func (s *session) checkForLostWritesIn(v *topology.View) error {
	var e *wire.Error
	switch fate, at := s.tokenState.CheckLoss(v, s.reportsTokens()); fate {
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

// reportLostWrite tells of a write that may be lost, in the way that the policy asks for:
// by an error, which the statement ends in, or by a notice.
func (s *session) reportLostWrite(e *wire.Error) error {
	if s.policy.Lost == placement.LostError {
		return e
	}
	e.Severity = "WARNING"
	s.clientOut.appendMessage(s.serverConn, e.AppendNotice)
	return s.flushToClient() // what is kept back may be dropped
}

// lostWriteError tells of a write that is not in the leader's history.
func lostWriteError(at lsn.Position) *wire.Error {
	return &wire.Error{
		Code: sqlstate.WriteLost, Message: "a write of this session may have been lost in a failover",
		Detail: "Position " + at.String() + " is not in the history of the present leader's timeline.",
		Hint:   "The session goes on from the present state; check what was written last.",
	}
}

// writeStatusUnknownError tells of a write of which it is not known whether it is in the
// leader's history. With inline delivery that is so if the leader went between the
// commit and the question for its position.
func writeStatusUnknownError(d placement.Delivery) *wire.Error {
	hint := ""
	if d != placement.DeliverInline {
		hint = " With lsnproxy.delivery = inline the position is learnt with the commit."
	}
	return &wire.Error{
		Code: sqlstate.WriteStatusUnknown, Message: "it is not known whether a failover has lost the last write of this session",
		Detail: "The leader went before the position of the write was learnt.",
		Hint:   "The session goes on from the present state; check what was written last." + hint,
	}
}
