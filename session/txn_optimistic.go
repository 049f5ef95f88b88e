package session

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// At READ COMMITTED every statement takes a new snapshot, so nothing ties a transaction to a server
// while it has only read. An optimistic transaction (placement.Policy.Optimistic) therefore holds
// no connection. The proxy responds to BEGIN, savepoint commands, COMMIT and ROLLBACK itself
// (txn_control.go), and records BEGIN and the savepoint commands. Each read is routed separately
// and runs outside a transaction block. At the first statement that needs a real transaction, the
// proxy runs the recorded commands on a server.
//
// A transaction's writes may depend on its reads. So unless it is READ ONLY, each of its reads must
// see every earlier commit, whatever the session's consistency level. Otherwise updates would be
// lost.
//
// While such a read runs, s.txnStatus holds the server's status, which is idle. The client is still
// told that it is in a transaction.

// errNeedsTransaction reports that a server rejected a read that the proxy ran outside the client's
// transaction, perhaps because the statement writes.
var errNeedsTransaction = errors.New("the statement must run inside the transaction")

// mayDeferBegin reports whether the proxy may respond to a BEGIN of this class without a server.
func (s *session) mayDeferBegin(class *route.Class) bool {
	return s.txnStatus == wire.Idle && s.serverConn == nil && !s.txnLost && s.poolMode == ModeTransaction && !s.readOnly && !s.defaultSerializable &&
		(class.Kind == route.BeginReadOnly || class.Kind == route.Begin && class.Plain)
}

// wouldDeferTxnStart reports whether a batch would begin an optimistic transaction: one that the
// proxy does not begin on a server as long as it only reads. It ignores dry-run mode.
func (s *session) wouldDeferTxnStart(b *batch) bool {
	return s.mayDeferBegin(&b.class) && s.policy.Optimistic && s.policy.Level != placement.LevelLeader &&
		(b.class.Kind == route.Begin || s.policy.Remembers()) // READ ONLY needs a level with monotonic reads, or a later read could see older data on another follower
}

// deferBegin responds to a BEGIN without a server, if the transaction can begin on a server later.
// It returns true if it has responded.
func (s *session) deferBegin(b *batch) (bool, error) {
	optimistic := !s.policy.Advise && s.wouldDeferTxnStart(b)
	if !optimistic && !b.leadingBegin {
		return false, nil
	}
	control, ok := s.parseTxnControl(b)
	if optimistic = optimistic && !control.Snapshot; !ok || !optimistic && !b.leadingBegin {
		return false, nil
	}
	s.optimistic = true
	s.recordedTxn = recordedTxn{policy: s.policy, readOnly: b.class.Kind == route.BeginReadOnly, needsServer: !optimistic}
	return true, s.respondToTxnControl(b, control.Tag, wire.InTx)
}

// serveBatchInDeferredTxn serves a batch of a transaction that has not begun on any server yet. If the
// batch needs a real transaction, serveBatchInDeferredTxn begins one on a server and returns false, and
// the caller runs the batch.
func (s *session) serveBatchInDeferredTxn(b *batch) (served bool, err error) {
	if tag, status, ok := s.applyTxnControl(b); ok {
		return true, s.respondToTxnControl(b, tag, status)
	}
	if s.needsNoServer(b) {
		return true, s.respondWithoutServer()
	}
	toLeader, conflicted := !s.recordedTxn.readOnly || s.txnStatus == wire.Failed, false
	if s.mayReadOutsideTxn(b) {
		if err := s.readOutsideTxn(b); err != errNeedsTransaction {
			return true, err
		}
		s.cycle.class, toLeader, conflicted = b.class, true, s.readConflicted
	}
	if s.executesNothing(b) {
		return true, s.serveWithoutWaitingForPool(b, toLeader)
	}
	s.briefUse = false // the transaction will hold the connection
	if conflicted {
		return false, s.withLeaderReadLimit(func() error { return s.beginTxnOnServer(b, true) })
	}
	return false, s.beginTxnOnServer(b, toLeader)
}

// applyTxnControl returns the command tag and the next transaction status if the batch is a COMMIT,
// ROLLBACK or savepoint command that the proxy can respond to. It updates the list of savepoints.
func (s *session) applyTxnControl(b *batch) (tag string, status byte, ok bool) {
	tr, class, failed := &s.recordedTxn, &b.class, s.txnStatus == wire.Failed
	if class.Kind == route.Commit || class.Kind == route.Rollback {
		control, ok := s.parseTxnControl(b)
		if failed {
			control.Tag = "ROLLBACK"
		}
		return control.Tag, wire.Idle, ok
	}
	if class.Savepoint == route.SavepointNone || tr.needsServer || !s.isSingleParameterlessCommand(b) || !tr.canRecordStatement(s.batchText()) {
		return "", 0, false
	}
	newest := len(tr.savepoints) - 1
	for newest >= 0 && tr.savepoints[newest] != class.Name {
		newest--
	}
	switch {
	case class.Savepoint == route.SavepointDefine && !failed:
		tr.savepoints, tag = append(tr.savepoints, class.Name), "SAVEPOINT"
	case class.Savepoint == route.SavepointRelease && !failed && newest >= 0:
		tr.savepoints, tag = slices.Delete(tr.savepoints, newest, len(tr.savepoints)), "RELEASE"
	case class.Savepoint == route.SavepointRollback && newest >= 0:
		tr.savepoints, tag = tr.savepoints[:newest+1], "ROLLBACK"
	}
	return tag, wire.InTx, tag != ""
}

// mayReadOutsideTxn reports whether the batch is a read that would give the same result if it ran
// outside the client's transaction.
func (s *session) mayReadOutsideTxn(b *batch) bool {
	class := &b.class
	if strings.Contains(s.searchPath, "pg_temp") { // current_schema() may create the temporary schema
		return false
	}
	return s.txnStatus == wire.InTx && !s.recordedTxn.needsServer && s.policy.Level != placement.LevelLeader &&
		b.complete && b.numStatements > 0 && isReadKind(class.Kind) && s.mayRunOnFollower(b) && !changesTxnState(class) &&
		s.recordedTxn.canRecordStatement("") && !s.usesPortalAcrossBatches() && !s.usesTxnStartTime(class) && s.isReadCommitted()
}

// changesTxnState reports whether a read may change state that its transaction would commit or roll
// back.
func changesTxnState(class *route.Class) bool {
	return class.Sets != "" || class.Local || class.Pin != route.PinNone || class.Frees != route.PinNone ||
		class.Prepared != route.PreparedNone || class.Dynamic || class.Opens || class.Temporary || class.Schema
}

// readOutsideTxn runs a read outside any transaction block, for a client whose transaction has not
// begun on a server yet.
func (s *session) readOutsideTxn(b *batch) error {
	policy, entryText := s.policy, s.batchTextToRecord(&b.class)
	s.linkMessagesToPortals(b)
	if !s.recordedTxn.readOnly {
		s.policy = s.recordedTxn.policyForReads(policy)
	}
	s.txnStatus = wire.Idle
	err := s.serveRead(b)
	s.policy = policy
	if _, isClientErr := asNonFatalError(err); isClientErr && s.serverConn != nil {
		s.releaseConn()
	}
	switch {
	case err != nil: // the caller reports the error and fails the transaction
		s.txnStatus = wire.InTx
	case s.txnStatus == wire.Idle:
		s.txnStatus = s.clientTxnStatus(wire.Idle)
		if s.txnStatus == wire.InTx {
			s.recordedTxn.recordBatch(s, entryText)
		}
	}
	return err
}

// policyForReads returns the policy for the reads of a transaction that may write.
func (tr *recordedTxn) policyForReads(p *placement.Policy) *placement.Policy {
	if tr.readsPolicyBase != p {
		raised := p.ForWritingTransaction()
		tr.readsPolicyBase, tr.readsPolicy = p, &raised
	}
	return tr.readsPolicy
}

// txnMayWriteLater reports whether the current read belongs to a transaction that may write.
func (s *session) txnMayWriteLater() bool { return s.optimistic && !s.recordedTxn.readOnly }

// clientTxnStatus converts the transaction status that a server reported into the status to send to
// the client.
func (s *session) clientTxnStatus(status byte) byte {
	switch {
	case !s.optimistic:
		return status
	case s.cycle.failed:
		return wire.Failed
	default:
		return wire.InTx
	}
}

// beginTxnOnServer begins the client's transaction on a server, after the proxy has deferred it.
// The transaction gets the status that the client last saw. If this fails, the transaction stays
// deferred, so that the client can roll back without a server.
func (s *session) beginTxnOnServer(b *batch, toLeader bool) (err error) {
	status := s.txnStatus
	s.optimistic, s.txnStatus = false, wire.Idle
	if toLeader {
		err = s.beginTxnOnLeader(b)
	} else {
		err = s.beginTxnOnFollower(b)
	}
	if err != nil {
		s.optimistic, s.txnStatus = true, status
		return err
	}
	if status == wire.Failed {
		if s.forceTxnFailure(); s.serverConn == nil {
			s.optimistic, s.txnLost = true, false
			return &errTxnAborted
		}
	}
	return nil
}

// beginTxnOnFollower begins a deferred READ ONLY transaction on a server, by running its recorded
// statements. It chooses the node as it would for a read of the whole database, so the node may be
// the leader.
func (s *session) beginTxnOnFollower(b *batch) error {
	s.recordedTxn.policy, s.recordedTxn.tokenAdvanced, s.readConflicted = s.policy, false, false
	for t := (readAttempts{count: 1}); ; t.count++ {
		r, err := s.chooseNodeForAttempt(nil, &t)
		if err != nil {
			return err
		}
		if r.onLeader {
			s.setReadAcquireOptions(&r)
			err := s.beginTxnOnLeader(b)
			s.clearReadAcquireOptions()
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
		if err = s.syncSettings(b); err == nil {
			err = s.rerunRecordedTxn(b)
		}
		if err == nil {
			return nil
		}
		s.discardConnAfterFailedBegin()
		if t.markNodeFailed(r.node); s.cancelled {
			return errCancelled
		}
	}
}

// usesPortalAcrossBatches reports whether the current batch may use a portal from an earlier batch,
// or leave one for a later batch. Such a portal needs a transaction on the server.
func (s *session) usesPortalAcrossBatches() bool {
	bound, unfinished := false, false
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		portal, rest, ok := wire.CString(s.stepBody(st))
		switch {
		case st.typ == wire.Bind:
			if !ok || len(portal) > 0 {
				return true
			}
			bound, unfinished = true, true
		case st.typ == wire.Execute:
			if !ok || !bound || len(portal) > 0 || len(rest) != 4 || binary.BigEndian.Uint32(rest) != 0 {
				return true
			}
			unfinished = false
		case st.typ == wire.Describe && st.targetType == 'P' && !bound:
			return true
		}
	}
	return unfinished
}

// usesTxnStartTime reports whether the current batch may use the transaction's start time, as now()
// does. That time must be the same for the whole transaction.
func (s *session) usesTxnStartTime(class *route.Class) bool {
	if class.Timed {
		return true
	}
	var scan textScan
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && route.Timely(s.syntax.masked(s.stepBody(st))):
			return true
		case st.typ == wire.Bind && st.stmt != nil:
			if text, ok := scan.next(st.stmt); !ok || route.Timely(s.syntax.masked(text)) || bindsTxnStartTime(s.stepBody(st)) {
				return true
			}
		}
	}
	return false
}

// bindsTxnStartTime reports whether a Bind message has a parameter such as 'now'.
func bindsTxnStartTime(bind []byte) bool {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if len(rest) < 2 {
		return false // the server will reject the malformed message
	}
	const longest = 200 // a longer value is not a date, and prose often contains words like "now"
	rest = rest[min(len(rest), 2+2*int(binary.BigEndian.Uint16(rest))):]
	if len(rest) < 2 {
		return false
	}
	count, rest := binary.BigEndian.Uint16(rest), rest[2:]
	for ; count > 0 && len(rest) >= 4; count-- {
		size := min(max(0, int(int32(binary.BigEndian.Uint32(rest)))), len(rest)-4)
		if size <= longest && route.TimelyValue(rest[4:4+size]) {
			return true
		}
		rest = rest[4+size:]
	}
	return false
}
