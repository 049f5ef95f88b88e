package session

import (
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// runBatch runs the batch on the session's server connection. If retryable is set, the response is
// withheld from the client at first, so that the batch can be retried on another connection.
//
// The internal queries that prepare the connection run first, one after another. If one of them
// fails, no part of the batch has run. The internal queries that follow the batch are sent together
// with it, and their results arrive with its response.
func (s *session) runBatch(b *request.Batch, retryable bool) error {
	c := &s.req.Cycle
	if s.waiter.Cancelled { // cancelled while waiting for a connection
		return errCancelled
	}
	if s.held.OnLeader && !s.mayContinueOnLeader() {
		return &relay.ConnLostError{Cause: errLeaderChanged}
	}
	if s.held.OnLeader && s.readOnly {
		return errNowReadOnly
	}
	if !s.held.OnLeader {
		if err := connsetup.CheckFollowerConn(&s.relay); err != nil {
			return err
		}
	}
	if err := s.warnIfStartTimeChanged(b); err != nil {
		return err
	}
	s.reuse.RecordBatch(&s.req.Class)
	c.Retryable, c.InReadOnlyBlock = retryable && b.Complete, s.txn.IsDeferred() && s.held.OnLeader && c.HasBind
	c.MayCommit = s.needsCommitLSN(&c.Class)
	if s.held.OnLeader && s.srv.options().SyncCommits {
		s.req.RecordCommitRisks()
	}
	if err := s.preparePoolForBatch(b); err != nil {
		return err
	}
	preQueries, err := s.prepareConnForBatch(b)
	if err != nil {
		return err
	}
	if s.out.AddBatch(b, preQueries); !b.Complete {
		c.MayCommit = s.held.OnLeader && !s.srv.options().IgnorePositions // the rest of the batch may write
	}
	s.queueFollowUpQueries(b)
	if !c.ResponseHeld {
		c.ConsumeBatch(&s.front.In)
	}
	return s.relay.Run()
}

// preparePoolForBatch prepares the pool's other connections for a batch that affects them. Such a
// batch either requires that a database has no connections, as DROP DATABASE does, or signals other
// backends.
func (s *session) preparePoolForBatch(b *request.Batch) error {
	class := &s.req.Class
	if class.Empties != "" {
		if err := s.vacateDatabases(b); err != nil {
			return err
		}
	}
	if class.Signals && s.req.HasBind {
		if err := s.authorizeCancelOrTerminateCall(b); err != nil {
			return err
		}
		s.startSleepQueriesToDetectCancel()
	}
	return nil
}

// prepareConnForBatch sets up the connection state that the batch needs, and returns the queries to
// send directly before the batch. The order matters:
//
//   - In a failed transaction, do the setup that the statements after the rollback need. Then load
//     libraries.
//   - If SQL refers to prepared statements by name, prepare them under the client's names.
//   - Prepare the first statement if it needs its original settings and a transaction of its own.
//   - Add a query that discards other sessions' sequence state.
//   - After that query, prepare statements that the batch only describes. Preparing takes a
//     snapshot, which inside the batch would make a later SET TRANSACTION fail.
//   - Add queries that define the lsnproxy.* settings that the batch shows.
//   - In a transaction, run the added queries now. If one failed directly before a COMMIT, that would
//     roll back without an error.
func (s *session) prepareConnForBatch(b *request.Batch) (preQueries []string, err error) {
	s.reuse.EndOtherSequenceClaim()
	if err = s.setUpConnInFailedTxn(); err != nil {
		return nil, err
	}
	if err = connsetup.LoadExtensionLibraries(&s.relay); err != nil {
		return nil, err
	}
	if err = connsetup.PrepareStatementsReferencedInSQL(&s.relay); err != nil {
		return nil, err
	}
	if err = connsetup.PrepareFirstStatement(&s.relay); err != nil {
		return nil, err
	}
	if preQueries, err = connsetup.PrepareDescribedStatements(&s.relay, b, s.reuse.SequenceResetSQL(&s.req.Class, b.Complete)); err != nil {
		return nil, err
	}
	preQueries = append(preQueries, s.req.DefineShownVariablesSQL(b)...)
	if len(preQueries) == 0 || s.txn.ServerStatus() != wire.InTx {
		return preQueries, nil
	}
	_, err = s.relay.QueryTxnStatus(func() {
		for _, sql := range preQueries {
			s.out.AddQuery(sql)
		}
	})
	return nil, err
}

// queueFollowUpQueries queues the internal queries that are known to be needed after the batch:
// changed settings, the commit LSN and a snapshot. This saves a round trip.
func (s *session) queueFollowUpQueries(b *request.Batch) {
	c := &s.req.Cycle
	if names := s.settingsToQueryAfter(b); len(names) > 0 {
		s.out.AddSettingsQuery(names, s.req.IsStandaloneSet(&b.Class))
	}
	if c.MayCommit && b.Complete && s.fetchesLSNAfterCommit() && s.req.CommitsAndEndsIdle(&c.Class) {
		s.out.AddLSNCall(outbound.InsertLSN)
		if s.srv.tokens.LeaderSnapshot.TryStartRefresh() {
			s.out.AddSnapshotCall()
		}
	}
	// the snapshot call must come last, because the client's response does not wait for it
	if b.Complete && s.shouldPrefetchSnapshot(&c.Class) {
		// the snapshot is valid only until the leader changes, so record the current epoch
		s.token.FollowerRead.RecordSnapshotEpoch(s.srv.board.View().Epoch)
		s.out.AddSnapshotCall()
		c.SnapshotPrefetched = true
	}
}

// needsCommitLSN reports whether a statement of this class may commit a change, so that the commit
// LSN is needed once the session is idle. That is assumed for everything on the leader except
// ROLLBACK, SET, and a read or LISTEN outside a transaction.
func (s *session) needsCommitLSN(class *route.Class) bool {
	return s.held.OnLeader && !s.srv.options().IgnorePositions && !(!s.txn.IsOnServer() && request.WritesNothing(class)) &&
		class.Kind != route.Rollback && class.Reason != route.ReasonSetting && !(class.Listen && !s.txn.IsOnServer())
}
