package session

import (
	"iter"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction on a follower is checked before each batch that may take a snapshot. At REPEATABLE READ
// only the first snapshot matters. Nearly any statement takes it, and so does the Parse of a query.

// ensureTxnIsFresh waits for the transaction's follower, or moves the transaction to the leader, if the
// batch would otherwise read older data than the session requires.
func (s *session) ensureTxnIsFresh(b *batch) (err error) {
	tr := &s.recordedTxn
	if s.txnStatus != wire.InTx || !s.batchMayTakeSnapshot(b) {
		return nil
	}
	switch {
	case s.needsFresherData():
		err = s.awaitFollowerOrMoveTxnToLeader(b)
	case s.policy.Level == placement.LevelAuto || s.batchMayReadAfterTxnEnds(b):
		err = s.ensureTxnSeesLatestCommits(b)
	}
	tr.mayHaveSnapshot = tr.mayHaveSnapshot || err == nil
	return err
}

// mayTakeSnapshot reports whether a statement of this class may take a snapshot, and read with it
// (PlannedStmtRequiresSnapshot in tcop/pquery.c). FETCH uses its cursor's.
func mayTakeSnapshot(class *route.Class) bool {
	return class.Kind != route.Empty && class.Kind != route.Own && mayEvaluateExpressions(class) && (class.Reason != route.ReasonCursor || class.Opens)
}

// batchMayTakeSnapshot reports whether mayTakeSnapshot holds for a statement of the batch.
func (s *session) batchMayTakeSnapshot(b *batch) bool {
	if b.class.Multi && s.cycle.hasBind {
		return s.batchMayReadRows(b)
	}
	return b.numStatements > 0 && mayTakeSnapshot(&b.class)
}

// batchMayReadRows reports whether any statement that the batch executes may read a table.
func (s *session) batchMayReadRows(b *batch) bool {
	for class := range s.executedClasses(b) {
		if mayTakeSnapshot(&class) {
			return true
		}
	}
	return false
}

// batchMayReadAfterTxnEnds reports whether the batch may end its transaction, and then read a table.
func (s *session) batchMayReadAfterTxnEnds(b *batch) bool {
	if !b.class.Ends {
		return false
	}
	ended := false
	for class := range s.executedClasses(b) {
		if ended && mayTakeSnapshot(&class) {
			return true
		}
		ended = ended || class.MayEndTransaction() && class.Reason != route.ReasonSavepoint
	}
	return false
}

// executedClasses yields the class of each statement that the batch executes, which the batch's class
// does not tell for several statements. The zero class stands for statements that are not known.
func (s *session) executedClasses(b *batch) iter.Seq[route.Class] {
	return func(yield func(route.Class) bool) {
		for i := range s.cycle.steps {
			switch st := &s.cycle.steps[i]; {
			case st.typ == wire.Query:
				text, _, _ := wire.CString(s.stepBody(st))
				text, ok := s.syntax.mask(text)
				if !ok { // one may end the transaction, and another read
					if yield(route.Class{}) {
						yield(route.Class{})
					}
					return
				}
				for part := range route.Statements(text, s.syntax.standardStrings) {
					if !yield(route.Classify(part, s.syntax.standardStrings, nil)) {
						return
					}
				}
			case st.typ == wire.Bind && st.stmt != nil && !yield(s.classifyStatement(st.stmt)), st.typ == wire.FunctionCall && !yield(route.Class{}):
				return
			}
		}
		if !b.complete && !b.endsWithFlush {
			yield(route.Class{})
		}
	}
}

// needsFresherData reports whether a read may need newer data than the transaction's follower has. That
// is so if the session's token has advanced, or its consistency level has become stricter, since the
// follower was chosen.
func (s *session) needsFresherData() bool {
	tr := &s.recordedTxn
	// Usually neither the policy nor the token has changed. The recorded policy (tr.policy) is nil
	// if the server began the transaction implicitly.
	if s.policy == tr.policy && !tr.tokenAdvanced || tr.policy == nil {
		return false
	}
	return tr.tokenAdvanced && s.policy.Remembers() || s.policy.Exceeds(tr.policy)
}

// ensureTxnSeesLatestCommits checks, for each new snapshot of a transaction on a follower, that the
// follower has every commit that consistency level auto requires. If not, the transaction moves to
// the leader, or waits if it cannot move.
func (s *session) ensureTxnSeesLatestCommits(b *batch) error {
	switch hasRead := s.recordedTxn.countReads() > 0; {
	case !s.cycle.hasBind: // the snapshot of a Parse matters only if later queries use it
		if hasRead {
			return nil
		}
		if perStatement, err := s.hasPerStatementSnapshots(); err != nil || perStatement {
			return err
		}
	case hasRead && !s.batchMayReadAfterTxnEnds(b):
		if perStatement, err := s.hasPerStatementSnapshots(); err != nil || !perStatement {
			return err
		}
		s.setTablesRead(b)
		defer s.clearTablesRead()
	}
	if current, err := s.isTxnFollowerCurrent(); current || err != nil {
		return err
	}
	if movable, err := s.canMoveTxn(); err != nil {
		return err
	} else if movable && (s.cycle.hasBind || !s.mustWaitForLeaderConn()) { // a Parse must not wait for the leader's pool
		return s.moveTxnToLeaderForRead(b)
	}
	return s.awaitCurrentTxnFollower()
}

// moveTxnToLeaderForRead moves a transaction whose follower is too far behind.
func (s *session) moveTxnToLeaderForRead(b *batch) error {
	s.briefUse = false // the transaction will hold the connection
	return s.withLeaderReadLimit(func() error { return s.moveTxnToLeader(b) })
}

// isTxnFollowerCurrent reports whether a new read could run on the transaction's follower.
func (s *session) isTxnFollowerCurrent() (bool, error) {
	r, err := s.chooseNodeForRead(^(1 << uint(s.serverConn.Node)), false)
	return err == nil && (r.why == placement.WhyStale || !r.onLeader && s.isReplayConfirmed()), err
}

// awaitCurrentTxnFollower waits until isTxnFollowerCurrent holds, for a transaction that cannot move. It
// returns errSnapshotOnFollower after Options.LeaderWait.
func (s *session) awaitCurrentTxnFollower() error {
	savedPolicy, longWait := s.policy, *s.policy
	longWait.Waits[longWait.Level] = placement.LevelWait{Set: true, Time: s.srv.options().LeaderWait}
	s.policy = &longWait
	defer func() { s.policy = savedPolicy }()
	if current, err := s.isTxnFollowerCurrent(); current || err != nil {
		return err
	}
	return errSnapshotOnFollower
}

// awaitFollowerOrMoveTxnToLeader makes a transaction on a follower see the data that the session's current token
// and consistency level require. The transaction stays if the follower catches up in time, and
// otherwise moves to the leader. If neither is possible, the result is errSnapshotOnFollower.
func (s *session) awaitFollowerOrMoveTxnToLeader(b *batch) error {
	tr, conn := &s.recordedTxn, s.serverConn
	// The follower may have restarted between the session's last read there and the opening of this
	// connection. In that case, first advance the token to cover that read.
	known := s.tokenState.PendingNode() != conn.Node || s.tokenState.PendingAt() >= conn.Opened || s.updateTokenWithPendingLSNs(time.Now().Add(s.policy.Budget()))
	r, err := s.chooseNodeForRead(^(1 << uint(conn.Node)), false)
	if err != nil || r.why == placement.WhyStale {
		return err
	}
	noSnapshot := tr.countReads() == 0 && !tr.mayHaveSnapshot
	canStay := known && !r.onLeader && s.isReplayConfirmed()
	if canStay && !noSnapshot {
		if canStay, err = s.hasPerStatementSnapshots(); err != nil {
			return err
		}
	}
	if canStay {
		if noSnapshot {
			both := s.policy.Join(tr.policy)
			tr.policy = &both
		}
		tr.tokenAdvanced = tr.tokenAdvanced && !s.policy.Remembers()
		s.tracksReads = s.tracksReads || s.needsMonotonicReads(r)
		return nil
	}
	movable, err := s.canMoveTxn()
	switch {
	case err != nil:
		return err
	case !movable:
		return errSnapshotOnFollower
	}
	return s.moveTxnToLeaderForRead(b)
}

// hasPerStatementSnapshots reports whether each statement of the transaction has a snapshot of its
// own. It remembers the result once the transaction has run a query, and so cannot change its level.
func (s *session) hasPerStatementSnapshots() (bool, error) {
	tr := &s.recordedTxn
	if tr.isolation != isolationUnknown {
		return tr.isolation == isolationPerStatement, nil
	}
	var level string
	err := s.queryBeforeBatch(func() (err error) {
		level, err = s.queryValue("SHOW transaction_isolation")
		return err
	})
	perStatement := takesSnapshotPerStatement(level)
	if level != "" && tr.countReads() > 0 {
		if tr.isolation = isolationPerTransaction; perStatement {
			tr.isolation = isolationPerStatement
		}
	}
	return perStatement, err
}

// errSnapshotOnFollower is returned when a transaction needs newer data than it can see on its
// follower, and cannot move to the leader.
var errSnapshotOnFollower = &wire.Error{
	Code: sqlstate.ActiveTransaction, Message: "transaction cannot satisfy the requested token or consistency level",
	Detail: "The transaction runs on a follower. It cannot move to the leader because it holds a snapshot or has run statements that cannot be repeated.",
	Hint:   "Set the token or the level with BEGIN or before the first query, or begin the transaction without READ ONLY.",
}
