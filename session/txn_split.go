package session

import (
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client can send any number of messages before its Sync. The proxy forwards such a batch in
// parts, and limits how many of its messages it tracks.

// prepareFollowerTxnForCutBatch handles a batch that was cut off before its Sync or Flush, in a
// transaction on a follower. The rest may read any table or create session state.
func (s *session) prepareFollowerTxnForCutBatch(b *request.Batch) error {
	// The rest can become a batch of its own, and be checked as one. That needs a Sync, which would drop
	// the open portals if the transaction block has ended.
	splittable := b.Size > 0 && !(b.Class.Multi && b.Class.MayEndTransaction())
	// A split between Bind and Execute would keep the transaction from moving later, so the leader is the
	// safer place then too. But a read must not wait for the leader's pool.
	if s.txn.Status() == wire.InTx && (!splittable || s.req.UnexecutedPortals > 0 && !s.source.MustWaitForLeader(s.settings.Current) || !s.req.MaySplit(b, true)) {
		if movable, err := s.canMoveTxn(b); err != nil {
			return err
		} else if movable {
			return s.moveTxnToLeader(b)
		}
	}
	switch {
	case splittable:
		b.EndsWithFlush = true
		return nil
	case s.req.StartsWithLongMessage(b, wire.Parse): // only this connection would have the statement
		return errStateOnFollower
	case s.txn.Status() == wire.InTx && s.req.StartsWithLongMessage(b, wire.Bind):
		if err := s.checkLongBindOnFollower(); err != nil {
			return err
		}
	}
	s.req.HasBind = true
	s.txn.Record().MarkIncomplete()
	return s.ensureTxnIsFresh(request.AnyRead())
}

// mustSplitFollowerTxnBatch reports whether the batch must end before a Parse or Bind of the given size. What
// follows the end of a transaction on a follower needs another server, and the transaction may be unable to move.
// A batch of several statements that are not all reads, such as SET LOCAL and a query, takes its transaction to
// the leader. If it would have to wait there, each such statement is served alone.
func (s *session) mustSplitFollowerTxnBatch(b *request.Batch, typ byte, size int) bool {
	steps := s.req.Steps
	if len(steps) == 0 || steps[len(steps)-1].Type != wire.Execute || s.txn.Status() != wire.InTx || !s.isTxnForFollower() {
		return false
	}
	endsTxn := s.held.Conn != nil && (b.LastKind == route.Commit || b.LastKind == route.Rollback)
	if !endsTxn && !s.source.MustWaitForLeader(s.settings.Current) {
		return false
	}
	if sqltext.IsRead(b.Class.Kind) {
		msg := s.front.In.Bytes()[b.Size:min(b.Size+size, s.front.In.Len())]
		if next, ok := s.req.ClassifyUnreadMessage(typ, wire.Body(msg)); !ok || sqltext.IsRead(next.Kind) {
			return false
		}
	}
	return s.req.MaySplit(b, true)
}

// checkLongBindOnFollower refuses a long Bind, in a transaction that cannot move, if its statement
// needs the leader.
func (s *session) checkLongBindOnFollower() error {
	for s.front.In.Len() < relay.LongMessagePrefix {
		if err := s.front.GrowAndRead(relay.LongMessagePrefix); err != nil {
			return err
		}
	}
	_, rest, _ := wire.CString(s.front.In.Bytes()[wire.HeaderLen:])
	name, _, _ := wire.CString(rest)
	stmt := s.req.LookupStatement(name)
	if stmt == nil {
		return nil
	}
	class := s.req.ClassifyStatement(stmt)
	return s.refuseOnFollower(&class, string(stmt.SQL()))
}

// isTxnForFollower reports whether the client is in a transaction that is on a follower or may begin on
// one, and that could move to the leader.
func (s *session) isTxnForFollower() bool {
	return s.txn.IsOpen() && !s.readOnly && (s.txn.IsDeferred() && !s.txn.MayWriteLater() || s.held.Conn != nil && !s.held.OnLeader)
}
