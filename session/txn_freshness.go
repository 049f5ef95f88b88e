package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction on a follower is checked before each batch that may take a snapshot. At REPEATABLE READ
// only the first snapshot matters. Nearly any statement takes it, and so does the Parse of a query.

// ensureTxnIsFresh waits for the transaction's follower, or moves the transaction to the leader, if the
// batch would otherwise read older data than the session requires.
func (s *session) ensureTxnIsFresh(b *request.Batch) (err error) {
	if s.txn.ServerStatus() != wire.InTx && !s.readOnly {
		return nil
	}
	if !s.req.MayTakeSnapshot(b) {
		if s.txn.ServerStatus() != wire.InTx || s.txn.Record().TookSnapshot() || !s.req.MayTakeUnusedSnapshot(b) {
			return nil
		}
		if perStatement, err := txnsetup.HasPerStatementSnapshots(&s.relay); perStatement || err != nil { // otherwise later reads use its snapshot
			return err
		}
	}
	switch {
	case s.readOnly: // the session accepts stale reads, unless it has asked for an error
		if s.policy.Current.Spent == placement.FallbackError && (s.txn.ServerStatus() != wire.Failed || b.Class.Ends || s.req.MayRunCommandInPortal()) {
			err = s.ensureTxnSeesLatestCommits(b)
		}
	case s.txn.Record().NeedsFresherData(s.policy.Current):
		err = s.awaitFollowerOrMoveTxnToLeader(b)
	case readplan.ChecksEachSnapshot(s.policy.Current) || s.req.MayReadAfterTxnEnds(b):
		err = s.ensureTxnSeesLatestCommits(b)
	}
	if err == nil && s.txn.IsOpen() {
		s.txn.Record().RecordSnapshot((s.req.HasBind || s.req.HasExecute) && txn.MayReadTables(&b.Class))
	}
	return err
}

// ensureTxnSeesLatestCommits checks, for each new snapshot of a transaction on a follower, that the
// follower has every commit that the consistency level requires. If not, the transaction moves to
// the leader, or waits if it cannot move.
func (s *session) ensureTxnSeesLatestCommits(b *request.Batch) error {
	read := s.describeTxnRead()
	// Usually the next snapshot is the transaction's first, and then any table may be read with it.
	if took := s.txn.Record().TookSnapshot(); s.txn.ServerStatus() == wire.InTx && (took || s.req.OnlyPrepares()) && !s.req.MayReadAfterTxnEnds(b) {
		switch perStatement, err := txnsetup.HasPerStatementSnapshots(&s.relay); {
		case err != nil || took && !perStatement:
			return err
		case perStatement && !s.req.RunsEarlierReader(b) && !s.req.MayRunCommandInPortal():
			read.Tables, read.OneStatement = s.req.TablesRead(b), true
		}
	}
	if current, err := s.isTxnFollowerCurrent(read, 0); current || err != nil {
		return err
	}
	// A move would cost the transaction that portal or its start time, so it is made only if waiting does not help.
	unused, patience := s.req.UnusedUnnamedPortal(), s.waitToKeepStartTime(b)
	if unused != nil {
		patience = max(patience, maxWaitToMove)
	}
	if patience > 0 {
		start := topology.Now()
		current, err := s.isTxnFollowerCurrent(read, patience)
		if s.txn.Record().RecordWait(topology.Now().Since(start)); current || err != nil {
			return err
		}
	}
	if unused != nil {
		if err := txnsetup.ClosePortals(&s.relay, unused); err != nil {
			return err
		}
	}
	if movable, err := s.canMoveTxn(b); err != nil {
		return err
	} else if !movable || s.moveWouldBlockClient(b) {
		return s.awaitCurrentTxnFollower(read)
	}
	wait := maxWaitToMove
	if s.txn.Record().HasParameters() {
		wait = 0
	}
	if !s.checkout.Reserve(wait) {
		if recreated, err := s.awaitFollowerOutsideTxn(b, read); recreated {
			return err
		}
	}
	return s.moveTxnToLeaderForRead(b)
}

// moveWouldBlockClient reports whether a move would make a batch that reads no rows, such as a Parse, wait for
// other clients. Those may belong to the same blocked thread (txn_brief.go). If not, it may reserve a connection.
func (s *session) moveWouldBlockClient(b *request.Batch) bool {
	return (s.req.OnlyPrepares() || !s.req.MayTakeSnapshot(b)) && !s.checkout.Reserve(0)
}

// moveTxnToLeaderForRead moves a transaction whose follower is too far behind.
func (s *session) moveTxnToLeaderForRead(b *request.Batch) error {
	s.source.Brief = false // the transaction will hold the connection
	return s.checkout.WithLeaderReadLimit(func() error { return s.moveTxnToLeader(b) })
}

// awaitFollowerOutsideTxn rolls a movable transaction back, waits for its follower, and recreates it on the same
// connection. An open transaction may be what blocks the replay. If the result is false, the transaction must move.
func (s *session) awaitFollowerOutsideTxn(b *request.Batch, read readplan.Read) (recreated bool, err error) {
	if !s.rollBackOnServer() {
		return false, nil
	}
	s.txn.StartMove()
	if err = s.awaitCurrentTxnFollower(read); err == errSnapshotOnFollower {
		return false, nil
	}
	if txnsetup.Replay(&s.relay, b, s.restartTxnTimeoutSQL) != nil { // also after a cancel, because the client may roll back to a savepoint
		s.discardConnAfterFailedBegin()
		return false, nil
	}
	return true, err
}

// describeTxnRead returns a read of any table that only the transaction's follower may serve. A missing catalog does not
// count against it: moveTxnForStatement has decided where the statement may run.
func (s *session) describeTxnRead() readplan.Read {
	read := s.describeRead()
	read.Tried, read.NoCatalog = readplan.AllBut(s.held.Conn.Node), false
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
	if exact, ok := readplan.WithoutBound(read); ok { // the transaction itself may be what stops the replay
		if current, err := s.isTxnFollowerCurrent(exact, 0); current || err != nil {
			return err
		}
	}
	if current, err := s.isTxnFollowerCurrent(read, s.srv.options().LeaderWait); current || err != nil {
		return err
	}
	return errSnapshotOnFollower
}

// awaitFollowerOrMoveTxnToLeader makes a transaction on a follower see the data that the session's current token
// and consistency level require. The transaction stays if the follower catches up in time, and
// otherwise moves to the leader. If neither is possible, the result is errSnapshotOnFollower.
func (s *session) awaitFollowerOrMoveTxnToLeader(b *request.Batch) error {
	record, conn := s.txn.Record(), s.held.Conn
	// The follower may have restarted between the session's last read there and the opening of this
	// connection. In that case, first advance the token to cover that read.
	known := s.token.Memory.PendingNode() != conn.Node || s.token.Memory.PendingAt() >= conn.Opened || s.token.Resolve(wait.After(s.policy.Current.Budget()))
	read := s.describeTxnRead()
	r, err := s.chooseNode(&read)
	if err != nil || r.why == placement.WhyStale {
		return err
	}
	noSnapshot := !record.MayHaveSnapshot()
	canStay := known && !r.onLeader && s.isReplayConfirmed(&r)
	if !canStay && (noSnapshot && !s.isTxnFullyRecorded() || s.moveWouldBlockClient(b)) {
		if err := s.awaitCurrentTxnFollower(read); err != nil {
			return err
		}
		canStay = known
	}
	if canStay && !noSnapshot {
		if canStay, err = txnsetup.HasPerStatementSnapshots(&s.relay); err != nil {
			return err
		}
	}
	if canStay {
		record.FollowerSatisfies(s.policy.Current)
		s.token.TracksReads = s.token.TracksReads || readplan.IsMonotonic(s.policy.Current, r.onLeader, r.why)
		return nil
	}
	if p := s.req.UnusedUnnamedPortal(); p != nil { // the alternative is an error
		if err := txnsetup.ClosePortals(&s.relay, p); err != nil {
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

// errSnapshotOnFollower is returned when a transaction needs newer data than it can see on its
// follower, and cannot move to the leader.
var errSnapshotOnFollower = &wire.Error{
	Code: sqlstate.ActiveTransaction, Message: "transaction cannot satisfy the requested token or consistency level",
	Detail: "The transaction runs on a follower. It cannot move to the leader because it holds a snapshot, or has run statements that cannot be repeated.",
	Hint:   "Set the token or the level with BEGIN or before the first query, or begin the transaction without READ ONLY.",
}
