package session

import (
	"iter"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction on a follower is checked before each batch that may take a snapshot. At REPEATABLE READ
// only the first snapshot matters. Nearly any statement takes it, and so does the Parse of a query.

// ensureTxnIsFresh waits for the transaction's follower, or moves the transaction to the leader, if the
// batch would otherwise read older data than the session requires.
func (s *session) ensureTxnIsFresh(b *batch) (err error) {
	if s.txnStatus != wire.InTx && !s.readOnly {
		return nil
	}
	if !s.batchMayTakeSnapshot(b) {
		if s.txnStatus != wire.InTx || s.recordedTxn.tookSnapshot() || !s.mayTakeUnusedSnapshot(b) {
			return nil
		}
		if perStatement, err := s.hasPerStatementSnapshots(); perStatement || err != nil { // otherwise later reads use its snapshot
			return err
		}
	}
	switch {
	case s.readOnly: // the session accepts stale reads, unless it has asked for an error
		if s.policy.Spent == placement.FallbackError && (s.txnStatus != wire.Failed || b.class.Ends || s.mayRunCommandInPortal()) {
			err = s.ensureTxnSeesLatestCommits(b)
		}
	case s.needsFresherData():
		err = s.awaitFollowerOrMoveTxnToLeader(b)
	case readplan.ChecksEachSnapshot(s.policy) || s.batchMayReadAfterTxnEnds(b):
		err = s.ensureTxnSeesLatestCommits(b)
	}
	if tr := &s.recordedTxn; err == nil {
		tr.mayHaveSnapshot = true
		tr.mayHaveRead = tr.mayHaveRead || (s.cycle.hasBind || s.cycle.hasExecute) && mayReadTables(&b.class)
	}
	return err
}

// mayTakeSnapshot reports whether a statement of this class may take a snapshot, and read with it
// (PlannedStmtRequiresSnapshot in tcop/pquery.c). FETCH uses its cursor's.
func mayTakeSnapshot(class *route.Class) bool {
	return class.Kind != route.Empty && class.Kind != route.Own && mayEvaluateExpressions(class) && !class.Releases &&
		(class.Reason != route.ReasonCursor || class.Opens)
}

// mayReadTables is like mayTakeSnapshot, but false for a query that only passes values to set_config.
func mayReadTables(class *route.Class) bool {
	return mayTakeSnapshot(class) && !(class.SetsOnly && class.Footprint.Known && class.Footprint.Count == 0)
}

// batchMayTakeSnapshot reports whether the batch may take a snapshot that a read will use.
func (s *session) batchMayTakeSnapshot(b *batch) bool {
	switch {
	case s.runsEarlierReader(b), s.mayRunCommandInPortal():
		return true
	case b.class.Multi && s.cycle.hasBind:
		return s.batchMayReadRows(b) || slices.ContainsFunc(s.cycle.steps, func(st step) bool {
			if st.typ != wire.Parse || st.stmt == nil {
				return false
			}
			class := s.classifyStatement(st.stmt)
			return mayTakeSnapshot(&class)
		})
	}
	return b.numStatements > 0 && mayTakeSnapshot(&b.class)
}

// mayTakeUnusedSnapshot reports whether the batch, or a query that the proxy runs for it, may take a snapshot
// without reading the client's tables.
func (s *session) mayTakeUnusedSnapshot(b *batch) bool {
	return s.batchExecutes(b, func(c *route.Class) bool { return c.Releases }) || s.catalogWithMissingLibraries() != nil || s.mayRestoreWithQuery()
}

// runsEarlierReader reports whether the batch may run what batchMayLeaveReader found in an earlier one.
func (s *session) runsEarlierReader(b *batch) bool {
	return s.recordedTxn.portalsMayRead && s.cycle.hasExecute && (b.class.Reason == route.ReasonCursor || b.class.Multi || s.usesPortalAcrossBatches())
}

// mayRunCommandInPortal reports whether the batch may execute what leavesCommandInPortal found in an earlier one.
func (s *session) mayRunCommandInPortal() bool {
	return s.commandInPortal && s.cycle.hasExecute && s.usesPortalAcrossBatches()
}

// batchMayReadRows reports whether any statement that the batch executes may read a table.
func (s *session) batchMayReadRows(b *batch) bool { return s.batchExecutes(b, mayTakeSnapshot) }

// batchExecutes reports whether the batch may execute a statement whose class satisfies a condition.
func (s *session) batchExecutes(b *batch, condition func(*route.Class) bool) bool {
	if !b.class.Multi && b.complete && b.numStatements > 0 && !s.mayRunCommandInPortal() { // the Query need not be classified again
		return s.cycle.hasBind && condition(&b.class)
	}
	for class := range s.executedClasses(b) {
		if condition(&class) {
			return true
		}
	}
	return false
}

// batchMayReadAfterTxnEnds reports whether the batch may end its transaction, and then read a table.
func (s *session) batchMayReadAfterTxnEnds(b *batch) bool {
	if !b.class.Ends && !s.mayRunCommandInPortal() {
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
		if s.mayRunCommandInPortal() && !yield(route.Class{}) {
			return
		}
		for i := range s.cycle.steps {
			switch st := &s.cycle.steps[i]; {
			case st.typ == wire.Query:
				text, _, _ := wire.CString(s.stepBody(st))
				text, ok := s.readingOf(isASCII(text)).maskForCatalog(text)
				if !ok { // one may end the transaction, and another read
					if yield(route.Class{}) {
						yield(route.Class{})
					}
					return
				}
				for part := range route.Statements(text, s.syntax.standardStrings) {
					if !yield(route.Classify(part, s.syntax.standardStrings, s.db.CatalogOrBuiltin())) {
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
// follower has every commit that the consistency level requires. If not, the transaction moves to
// the leader, or waits if it cannot move.
func (s *session) ensureTxnSeesLatestCommits(b *batch) error {
	read := s.describeTxnRead()
	// Usually the next snapshot is the transaction's first, and then any table may be read with it.
	if took := s.recordedTxn.tookSnapshot(); s.txnStatus == wire.InTx && (took || s.onlyPrepares()) && !s.batchMayReadAfterTxnEnds(b) {
		switch perStatement, err := s.hasPerStatementSnapshots(); {
		case err != nil || took && !perStatement:
			return err
		case perStatement && !s.runsEarlierReader(b) && !s.mayRunCommandInPortal():
			read.Tables, read.OneStatement = s.tablesRead(b), true
		}
	}
	if current, err := s.isTxnFollowerCurrent(read, 0); current || err != nil {
		return err
	}
	if p := s.unusedUnnamedPortal(); p != nil { // it is closed only if waiting does not help
		if current, err := s.isTxnFollowerCurrent(read, maxWaitToMove); current || err != nil {
			return err
		}
		if err := s.closePortals(p); err != nil {
			return err
		}
	}
	if movable, err := s.canMoveTxn(b); err != nil {
		return err
	} else if !movable || s.moveWouldBlockClient(b) {
		return s.awaitCurrentTxnFollower(read)
	}
	wait := maxWaitToMove
	if s.recordedTxn.hasParameters() {
		wait = 0
	}
	if !s.reserveLeaderConnWithin(wait) {
		if recreated, err := s.awaitFollowerOutsideTxn(b, read); recreated {
			return err
		}
	}
	return s.moveTxnToLeaderForRead(b)
}

// onlyPrepares reports whether the batch neither binds nor executes a statement.
func (s *session) onlyPrepares() bool { return !s.cycle.hasBind && !s.cycle.hasExecute }

// moveWouldBlockClient reports whether a move would make a batch that reads no rows, such as a Parse, wait for
// other clients. Those may belong to the same blocked thread (txn_brief.go). If not, it may reserve a connection.
func (s *session) moveWouldBlockClient(b *batch) bool {
	return (s.onlyPrepares() || !s.batchMayTakeSnapshot(b)) && !s.reserveLeaderConn()
}

// moveTxnToLeaderForRead moves a transaction whose follower is too far behind.
func (s *session) moveTxnToLeaderForRead(b *batch) error {
	s.briefUse = false // the transaction will hold the connection
	return s.withLeaderReadLimit(func() error { return s.moveTxnToLeader(b) })
}

// awaitFollowerOutsideTxn rolls a movable transaction back, waits for its follower, and recreates it on the same
// connection. An open transaction may be what blocks the replay. If the result is false, the transaction must move.
func (s *session) awaitFollowerOutsideTxn(b *batch, read readplan.Read) (recreated bool, err error) {
	if !s.rollBackOnServer() {
		return false, nil
	}
	if err = s.awaitCurrentTxnFollower(read); err == errSnapshotOnFollower {
		return false, nil
	}
	if s.rerunRecordedTxn(b) != nil { // also after a cancel, because the client may roll back to a savepoint
		s.discardConnAfterFailedBegin()
		return false, nil
	}
	return true, err
}

// describeTxnRead returns a read of any table that only the transaction's follower may serve. A missing catalog does not
// count against it: moveTxnForStatement has decided where the statement may run.
func (s *session) describeTxnRead() readplan.Read {
	read := s.describeRead()
	read.Tried, read.NoCatalog = readplan.AllBut(s.serverConn.Node), false
	return read
}

// isTxnFollowerCurrent reports whether a read of describeTxnRead can run on the transaction's follower. If wait is not 0, it
// replaces the session's wait.
func (s *session) isTxnFollowerCurrent(read readplan.Read, wait time.Duration) (bool, error) {
	read.Wait = wait
	r, err := s.chooseNode(&read)
	return err == nil && (r.why == placement.WhyStale || !r.onLeader && s.isReplayConfirmed(&r)), err
}

// awaitCurrentTxnFollower waits until isTxnFollowerCurrent holds, for a transaction that cannot move. It
// returns errSnapshotOnFollower after Options.LeaderWait.
func (s *session) awaitCurrentTxnFollower(read readplan.Read) error {
	if current, err := s.isTxnFollowerCurrent(read, s.srv.options().LeaderWait); current || err != nil {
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
	read := s.describeTxnRead()
	r, err := s.chooseNode(&read)
	if err != nil || r.why == placement.WhyStale {
		return err
	}
	noSnapshot := tr.countReads() == 0 && !tr.mayHaveSnapshot
	canStay := known && !r.onLeader && s.isReplayConfirmed(&r)
	if !canStay && (noSnapshot && !s.isTxnFullyRecorded() || s.moveWouldBlockClient(b)) {
		if err := s.awaitCurrentTxnFollower(read); err != nil {
			return err
		}
		canStay = known
	}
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
		s.tracksReads = s.tracksReads || readplan.IsMonotonic(s.policy, r.onLeader, r.why)
		return nil
	}
	if p := s.unusedUnnamedPortal(); p != nil { // the alternative is an error
		if err := s.closePortals(p); err != nil {
			return err
		}
	}
	movable, err := s.canMoveTxn(b)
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
	if level != "" && tr.tookSnapshot() {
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
