package session

import (
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A server session remembers the last results of nextval, for currval and lastval. So if another
// session has called nextval on a connection, DISCARD SEQUENCES precedes any batch that may use one
// of these functions. A session then gets either its own latest value or PostgreSQL's error that there is
// none.
//
// Holding the connection after every nextval would defeat pooling for every application with serial
// columns. So pinning starts only after a session has called currval or lastval as a single
// statement outside a transaction. From then on, any statement that may call nextval pins the
// sessions of that role in that database.

// isPinnedByNextval reports whether a statement of the given class pins the session for currval and lastval.
func (s *session) isPinnedByNextval(class *route.Class) bool {
	return class.Nextval && s.user.usesCurrval.Load()
}

// mayUseSequences reports whether a statement of the given class may set or read the values of currval and
// lastval. In a view, a policy or an operator, nextval counts only as user code.
func mayUseSequences(class *route.Class) bool {
	return class.Nextval || class.Currval || class.RunsUserCode() && class.Kind != route.Read
}

// sequenceResetSQL returns the queries to send before the batch to clear the currval and lastval
// state that another session left on the connection. It returns nil if none are needed or the
// transaction has failed.
func (s *session) sequenceResetSQL(b *batch) []string {
	class := &s.cycle.class
	switch {
	case !s.onLeader:
	case s.txn.ServerStatus() == wire.Failed:
		if mayUseSequences(class) && class.Multi && !s.hasOtherSessionsSequenceState() { // the batch may call nextval after a ROLLBACK
			s.claimSequenceState()
		}
	case mayUseSequences(class) || !b.complete:
		return s.takeOverSequenceState(class)
	case !s.txn.IsOnServer() && (class.Kind == route.Begin || class.Kind == route.BeginReadOnly || class.Multi):
		return s.clearSequenceStateBeforeTxn()
	}
	return nil
}

// clearSequenceStateBeforeTxn returns DISCARD SEQUENCES if the connection has another session's state. Inside
// the transaction that command could take the first snapshot, and make SET TRANSACTION fail.
func (s *session) clearSequenceStateBeforeTxn() []string {
	if !s.onLeader || !s.hasOtherSessionsSequenceState() {
		return nil
	}
	s.serverConn.Writer = 0
	return []string{discardSequences}
}

const discardSequences = "DISCARD SEQUENCES"

// takeOverSequenceState records that the currval and lastval state of the server connection now
// belongs to this session. If another session has called nextval on the connection, it returns
// DISCARD SEQUENCES, which must be sent before the batch.
func (s *session) takeOverSequenceState(class *route.Class) []string {
	foreign := s.hasOtherSessionsSequenceState()
	s.claimSequenceState()
	switch {
	case !class.Currval || class.Multi || s.txn.IsOnServer() || s.user.usesCurrval.Load():
	case class.ScopedPin&route.PinSequence != route.PinNone:
		s.addScopedPins(route.PinSequence, class.PinSchemas)
	default:
		s.user.usesCurrval.Store(true)
	}
	if foreign {
		return []string{discardSequences}
	}
	return nil
}

// claimSequenceState makes the sequence values of the held connection the session's, until it uses another one.
func (s *session) claimSequenceState() {
	s.serverConn.Writer, s.serverConn.WriterClaim = s.id, s.sequenceClaim
}

// endOtherSequenceClaim is called before each batch. Whatever it runs may outdate or discard the values that the
// session has left on another connection.
func (s *session) endOtherSequenceClaim() {
	if s.onLeader && !s.hasClaimedSequenceState() {
		s.sequenceClaim++
	}
}

// hasClaimedSequenceState reports whether the held connection has the session's latest claim.
func (s *session) hasClaimedSequenceState() bool {
	return s.serverConn.Writer == s.id && s.serverConn.WriterClaim == s.sequenceClaim
}

// hasOtherSessionsSequenceState reports whether another session has called nextval on the held connection.
// This session's own earlier claim counts as another's.
func (s *session) hasOtherSessionsSequenceState() bool {
	return s.serverConn.Writer != 0 && !s.hasClaimedSequenceState()
}
