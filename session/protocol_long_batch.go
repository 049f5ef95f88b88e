package session

import (
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client can send any number of messages before its Sync. The proxy forwards such a batch in
// parts, and limits how many of its messages it tracks.

// longBatchPeriod is how many bytes of a batch are forwarded between two calls of dropCompletedSteps.
const longBatchPeriod = 1 << 20

// maxBatchStatementBytes limits the statements of one part of a batch. A Bind of a few bytes can make the
// proxy queue a Parse of megabytes.
const maxBatchStatementBytes = 16 << 20

// mustBeCutBefore reports whether the batch must be forwarded before a message of this type is added.
func (b *batch) mustBeCutBefore(typ byte) bool {
	return b.statementBytes > maxBatchStatementBytes && (typ == wire.Bind || typ == wire.Describe)
}

// dropCompletedSteps adds the messages that have their responses to the statistics, and forgets them.
func (s *session) dropCompletedSteps() {
	c := &s.cycle
	if c.HasFailed() || c.responseHeld {
		return
	}
	c.DropAnswered(s.finishSteps)
	s.requestStart = s.loop.Clock() // the time so far belongs to the dropped statements
}

// startsWithLongMessage reports whether the batch's first message has the given type and must be streamed,
// so that nothing else is known about the batch.
func (s *session) startsWithLongMessage(b *batch, typ byte) bool {
	return b.size == 0 && !b.complete && s.front.In.Bytes()[0] == typ
}

// prepareFollowerTxnForCutBatch handles a batch that was cut off before its Sync or Flush, in a
// transaction on a follower. The rest may read any table or create session state.
func (s *session) prepareFollowerTxnForCutBatch(b *batch) error {
	// The rest can become a batch of its own, and be checked as one. That needs a Sync, which would drop
	// the open portals if the transaction block has ended.
	splittable := b.size > 0 && !(b.class.Multi && b.class.MayEndTransaction())
	// A split between Bind and Execute would keep the transaction from moving later, so the leader is the
	// safer place then too. But a read must not wait for the leader's pool.
	if s.txn.Status() == wire.InTx && (!splittable || s.cycle.unexecutedPortals > 0 && !s.mustWaitForLeaderConn() || !s.maySplitRequest(b, true)) {
		if movable, err := s.canMoveTxn(b); err != nil {
			return err
		} else if movable {
			return s.moveTxnToLeader(b)
		}
	}
	switch {
	case splittable:
		b.endsWithFlush = true
		return nil
	case s.startsWithLongMessage(b, wire.Parse): // only this connection would have the statement
		return errStateOnFollower
	case s.txn.Status() == wire.InTx && s.startsWithLongMessage(b, wire.Bind):
		if err := s.checkLongBindOnFollower(); err != nil {
			return err
		}
	}
	s.cycle.hasBind = true
	s.txn.Record().MarkIncomplete()
	return s.ensureTxnIsFresh(anyRead())
}

// mustSplitFollowerTxnBatch reports whether the batch must end before a Parse or Bind of the given size. What
// follows the end of a transaction on a follower needs another server, and the transaction may be unable to move.
// A batch of several statements that are not all reads, such as SET LOCAL and a query, takes its transaction to
// the leader. If it would have to wait there, each such statement is served alone.
func (s *session) mustSplitFollowerTxnBatch(b *batch, typ byte, size int) bool {
	steps := s.cycle.Steps
	if len(steps) == 0 || steps[len(steps)-1].Type != wire.Execute || s.txn.Status() != wire.InTx || !s.isTxnForFollower() {
		return false
	}
	endsTxn := s.held.Conn != nil && (b.lastKind == route.Commit || b.lastKind == route.Rollback)
	if !endsTxn && !s.mustWaitForLeaderConn() {
		return false
	}
	if sqltext.IsRead(b.class.Kind) {
		msg := s.front.In.Bytes()[b.size:min(b.size+size, s.front.In.Len())]
		if next, ok := s.classifyUnreadMessage(typ, wire.Body(msg)); !ok || sqltext.IsRead(next.Kind) {
			return false
		}
	}
	return s.maySplitRequest(b, true)
}

// splitDecision is what maySplitRequest has decided for a batch.
type splitDecision uint8

const (
	splitUndecided splitDecision = iota
	splitAllowed
	splitRefused
)

// maySplitRequest reports whether the proxy may respond to the batch, although the client has not asked for a
// response yet. That could make a write get lost (see flushUnlessEarly), so the rest of the request must have
// arrived. Or the transaction must be read-only, and not end in what has. It may read from the client.
func (s *session) maySplitRequest(b *batch, readOnly bool) bool {
	if b.split == splitUndecided {
		b.split = splitRefused
		if s.requestWasSplit || s.front.BufferRestOfRequest(b.size) || readOnly && !s.front.HasMessage(0, s.messageMayEndTxn) {
			b.split = splitAllowed
		}
	}
	return b.split == splitAllowed
}

// messageMayEndTxn reports whether a client message that has not been added to a batch has a statement that
// may end the transaction.
func (s *session) messageMayEndTxn(typ byte, body []byte) bool {
	class, ok := s.classifyUnreadMessage(typ, body)
	return ok && class.MayEndTransaction() && class.Reason != route.ReasonSavepoint
}

// checkLongBindOnFollower refuses a long Bind, in a transaction that cannot move, if its statement
// needs the leader.
func (s *session) checkLongBindOnFollower() error {
	for s.front.In.Len() < longMessagePrefix {
		if err := s.front.GrowAndRead(longMessagePrefix); err != nil {
			return err
		}
	}
	_, rest, _ := wire.CString(s.front.In.Bytes()[wire.HeaderLen:])
	name, _, _ := wire.CString(rest)
	stmt := s.lookupStatement(name)
	if stmt == nil {
		return nil
	}
	class := s.classifyStatement(stmt)
	return s.refuseOnFollower(&class, string(stmt.SQL()))
}

// isTxnForFollower reports whether the client is in a transaction that is on a follower or may begin on
// one, and that could move to the leader.
func (s *session) isTxnForFollower() bool {
	return s.txn.IsOpen() && !s.readOnly && (s.txn.IsDeferred() && !s.txn.MayWriteLater() || s.held.Conn != nil && !s.held.OnLeader)
}

// anyRead returns a batch that stands for reads of unknown tables.
func anyRead() *batch { return &batch{class: route.Class{Kind: route.Read}, numStatements: 1} }
