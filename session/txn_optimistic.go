package session

import (
	"errors"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// At READ COMMITTED every statement takes a new snapshot, so nothing ties a transaction to a server
// while it has only read. An optimistic transaction (placement.Policy.Optimistic) therefore holds
// no connection. The proxy responds to BEGIN, savepoint commands, COMMIT and ROLLBACK itself,
// and records BEGIN and the savepoint commands. Each read is routed separately
// and runs outside a transaction block. At the first statement that needs a real transaction, the
// proxy runs the recorded commands on a server.
//
// Such a read keeps no lock on its tables (txn_rewrites.go).

// errNeedsTransaction reports that a server rejected a read that the proxy ran outside the client's
// transaction, perhaps because the statement writes.
var errNeedsTransaction = errors.New("the statement must run inside the transaction")

// mayDeferBegin reports whether the proxy may respond to a BEGIN of this class without a server.
func (s *session) mayDeferBegin(class *route.Class) bool {
	return !s.txn.IsOpen() && s.held.Conn == nil && s.poolMode == ModeTransaction && !s.readOnly && !s.settings.DefaultSerializable &&
		(class.Kind == route.BeginReadOnly || class.Kind == route.Begin && class.Plain)
}

// wouldDeferTxnStart reports whether a batch would begin an optimistic transaction: one that the
// proxy does not begin on a server as long as it only reads. It ignores dry-run mode.
func (s *session) wouldDeferTxnStart(b *request.Batch) bool {
	return s.mayDeferBegin(&b.Class) && s.policy.Current.Optimistic && !s.policy.Current.Guarantees().Leader &&
		(b.Class.Kind == route.Begin || s.policy.Current.Remembers()) // READ ONLY needs a level with monotonic reads, or a later read could see older data on another follower
}

// deferBegin responds to a BEGIN without a server, if the transaction can begin on a server later.
// It returns true if it has responded.
func (s *session) deferBegin(b *request.Batch) (bool, error) {
	optimistic := !s.policy.Current.Advise && s.wouldDeferTxnStart(b)
	readOnly := b.Class.Kind == route.BeginReadOnly
	mustDefer := b.LeadingBegin || readOnly && s.mayDeferBegin(&b.Class) && s.db.snapshots.existsOnFollower()
	if !optimistic && !mustDefer {
		return false, nil
	}
	control, ok := s.req.ParseTxnControl(b)
	if optimistic = optimistic && !control.Snapshot; !ok || !optimistic && !mustDefer {
		return false, nil
	}
	s.txn.Defer(txn.Modes{ReadOnly: readOnly, Isolation: control.Isolation}, s.policy.Current, !optimistic)
	return true, s.relay.RespondToTxnControl(b, control.Tag)
}

// serveBatchInDeferredTxn serves a batch of a transaction that has not begun on any server yet. If the
// batch needs a real transaction, serveBatchInDeferredTxn begins one on a server and returns false, and
// the caller runs the batch.
func (s *session) serveBatchInDeferredTxn(b *request.Batch) (served bool, err error) {
	if tag := s.req.ApplyTxnControl(b); tag != "" {
		return true, s.relay.RespondToTxnControl(b, tag)
	}
	if s.req.NeedsNoServer(b) {
		return true, s.relay.RespondWithoutServer()
	}
	toLeader, conflicted := s.txn.MayWriteLater() || s.txn.Status() == wire.Failed, false
	if s.mayReadOutsideTxn(b) {
		if err := s.readOutsideTxn(b); err != errNeedsTransaction {
			return true, err
		}
		s.req.Class, toLeader, conflicted = b.Class, true, s.req.Conflicted
	}
	if s.req.ExecutesNothing(b) {
		return true, s.serveWithoutWaitingForPool(b, toLeader)
	}
	s.source.Brief = false // the transaction will hold the connection
	if conflicted {
		return false, s.checkout.WithLeaderReadLimit(func() error { return s.beginTxnOnServer(b, true) })
	}
	return false, s.beginTxnOnServer(b, toLeader)
}

// mayReadOutsideTxn reports whether the batch is a read that would give the same result if it ran
// outside the client's transaction.
func (s *session) mayReadOutsideTxn(b *request.Batch) bool {
	class := &b.Class
	if strings.Contains(s.settings.SearchPath, "pg_temp") { // current_schema() may create the temporary schema
		return false
	}
	return s.txn.MayReadOutside(class) && !s.policy.Current.Guarantees().Leader && b.Complete && b.NumStatements > 0 && sqltext.IsRead(class.Kind) &&
		s.mayRunOnFollower(b) && !s.req.UsesPortalAcrossBatches() && !s.req.UsesStartTime(class) && !s.shouldKeepLocks(b) && s.isReadCommitted()
}

// readOutsideTxn runs a read outside any transaction block, for a client whose transaction has not
// begun on a server yet.
func (s *session) readOutsideTxn(b *request.Batch) error {
	policy, entry, tables := s.policy.Current, s.req.TxnEntry(&b.Class), s.req.TablesRead(b)
	s.req.LinkMessagesToPortals(b)
	s.policy.Current = s.txn.PolicyForRead(policy)
	known := s.latestKnownCommit()
	err := s.serveRead(b)
	s.policy.Current = policy
	if _, isClientErr := clienterr.AsNonFatal(err); isClientErr && s.held.Conn != nil {
		s.releaseConn()
	}
	if err == nil && s.txn.Status() == wire.InTx {
		s.txn.Record().AddBatch(entry, s.req.PortalChanges())
		s.txn.Record().RecordRead(&tables, max(1, known.LSN, s.plan.LevelPosition().LSN, s.req.LSN))
	}
	return err
}

// beginTxnOnServer begins the client's transaction on a server, after the proxy has deferred it.
// The transaction gets the status that the client last saw. If this fails, the transaction stays
// deferred, so that the client can roll back without a server.
func (s *session) beginTxnOnServer(b *request.Batch, toLeader bool) (err error) {
	failed := s.txn.Status() == wire.Failed
	if toLeader || !s.pinTxnIsolation() {
		err = s.beginTxnOnLeader(b)
	} else {
		err = s.beginTxnOnFollower(b)
	}
	if err == nil && failed {
		err = s.failTxnAgain()
	}
	if err != nil {
		s.txn.DeferAgain()
	}
	return err
}

// beginTxnOnFollower begins a deferred READ ONLY transaction on a server, by replaying its
// record. It chooses the node as it would for a read of the whole database, so the node may be
// the leader.
func (s *session) beginTxnOnFollower(b *request.Batch) error {
	s.txn.StartMove()
	s.txn.Record().ChooseFollower(s.policy.Current)
	s.req.Conflicted = false
	for t := (readAttempts{count: 1}); ; t.count++ {
		r, err := s.chooseNodeForAttempt(nil, &t)
		if err != nil {
			return err
		}
		if r.onLeader {
			s.checkout.SetReadOptions(r.node, r.onLeader, r.why, s.req.Conflicted)
			err := s.beginTxnOnLeader(b)
			s.checkout.ClearReadOptions()
			if !errors.Is(err, pool.ErrAlternative) {
				return err
			}
			t.count-- // moving to a less busy node is not an attempt
			continue
		}
		if acquired, err := s.acquireConnForRead(b, &r, &t); err != nil {
			return err
		} else if !acquired {
			continue
		}
		if err = connsetup.SyncSettings(&s.relay, b); err == nil {
			err = txnsetup.Replay(&s.relay, b, s.restartTxnTimeoutSQL)
		}
		if err == nil {
			return nil
		}
		s.discardConnAfterFailedBegin()
		if t.markNodeFailed(r.node); s.waiter.Cancelled {
			return errCancelled
		}
	}
}

// detectLeadingBegin reports whether the messages read so far are a BEGIN that the proxy can respond to
// before it reads the rest of the request, and sets b.LeadingBegin accordingly. Drivers send BEGIN
// together with the first query, which can then be routed separately.
func (s *session) detectLeadingBegin(b *request.Batch) bool {
	if b.Class.Reason != route.ReasonTransaction || !s.req.HasExecute || !s.mayDeferBegin(&b.Class) || s.policy.Session.Advise ||
		!s.cursors.IsEmpty() || b.Class.Kind == route.Begin && !s.policy.Session.Optimistic {
		return false
	}
	b.LeadingBegin = true
	_, ok := s.req.ParseTxnControl(b)
	b.LeadingBegin = ok && s.req.MaySplit(b, b.Class.Kind == route.BeginReadOnly)
	return b.LeadingBegin
}
