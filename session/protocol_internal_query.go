package session

import (
	"cmp"
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file runs internal queries on the held connection. The wrapper to use depends on the state
// of the client's batch:
//
//   - runInternalQueries: the batch has been read but not sent. Notices and parameter reports are
//     dropped, so the query can be repeated on another connection.
//   - queryBeforeBatch: no client message awaits a response. The server's asynchronous messages are
//     forwarded to the client in order.
//   - queryAfterBatch: the batch has its response, and the session is idle. If the connection is lost and held session
//     state, the session ends, as it would on a direct connection.
//
// Inside a wrapper, queryValue runs SQL, and queryLSN calls a function by OID,
// which is the cheapest way to get one value. queryTxnStatus returns the resulting transaction
// status. queueQuery, queueLSNCall and queueSnapshotCall only append messages, so they can be sent
// together with the client's batch (see runBatch).
//
// In a transaction, an internal query uses the extended protocol and its own name, because a Query
// would drop the client's unnamed portal.

// OIDs of the functions that the proxy calls with FunctionCall messages (pg_proc.dat).
const (
	oidInsertLSN = 2852 // pg_current_wal_insert_lsn()
	oidReplayLSN = 3821 // pg_last_wal_replay_lsn()
	oidSnapshot  = 5061 // pg_current_snapshot()
)

// runInternalQueries executes the proxy's own queries, by calling the run function, while the client's
// batch waits. Any output that they produce for the client is discarded.
func (s *session) runInternalQueries(run func() error) error {
	saved := s.req.Replace(request.Cycle{})
	s.req.Steps = s.loopState.requests.TakeSteps()
	defer func() {
		s.loopState.requests.ReturnSteps(s.req.Steps)
		s.req.Replace(saved)
	}()
	err := run()
	s.front.Out.Reset(s.held.Conn)
	if err != nil {
		s.releaseServerWriteBuffer()
	}
	return err
}

// queryBeforeBatch executes the proxy's own queries, by calling the run function, while no client
// message awaits a response. It first applies the session's pending settings, and it forwards the
// server's asynchronous messages to the client.
//
// If a query aborts the client's transaction, the batch fails with that error, even if it has already run
// (reportAbortedTxn). Otherwise a COMMIT would roll back without any error.
func (s *session) queryBeforeBatch(run func() error) error {
	inClientTxn := cmp.Or(s.req.ReadyStatus, s.txn.ServerStatus()) == wire.InTx
	// On a direct connection, a cancel does nothing once the statement has completed.
	saved := s.req.Replace(request.Cycle{Internal: true, IgnoresCancel: s.req.ReadyStatus == wire.InTx})
	if s.req.IgnoresCancel {
		s.awaitCancelRequests(s.held.Conn)
	}
	if s.pendingSettings != nil {
		s.ensureServerWriteBuffer()
		s.queuePendingSettings(false)
	}
	err := run()
	if c := &s.req.Cycle; err == nil && inClientTxn && c.InternalStatus == wire.Failed && !c.RepeatsStatement {
		if abortErr := newAbortedTxnError(c.ErrorResponse); saved.ReadyStatus == 0 {
			err = abortErr
		} else {
			s.txn.Abort(abortErr)
		}
	}
	saved.FatalErr = s.req.FatalErr
	s.req.Replace(saved)
	if err != nil {
		s.releaseServerWriteBuffer()
		return err
	}
	return s.flushToClient()
}

// queryAfterBatch is like queryBeforeBatch, but runs after the response to a batch. If the
// connection is lost together with session state, or was terminated on purpose, it returns a FATAL
// error, as a direct connection would.
func (s *session) queryAfterBatch(run func() error) error {
	err := s.queryBeforeBatch(run)
	var lost *connLostError
	if !errors.As(err, &lost) {
		return err
	}
	s.front.Out.Reset(s.held.Conn)
	if hadState := s.discardLostConn(); !hadState && !lost.endsSession { // no session state is known to be lost
		return nil
	}
	clientErr := newConnLossClientError(lost.cause, s.req.FatalErr)
	clientErr.Severity = "FATAL"
	return clientErr
}

// queryAfterResponse is like queryBeforeBatch, but runs after a response that has left a transaction open. The client learns
// with its next request if the transaction fails or is lost.
func (s *session) queryAfterResponse(run func() error) error {
	err := s.queryBeforeBatch(run)
	if lost, ok := errors.AsType[*connLostError](err); ok {
		return s.handleIdleConnLoss(lost)
	}
	return err
}

// queryTxnStatus calls the queue function to append internal queries, runs them, and returns the
// resulting transaction status.
func (s *session) queryTxnStatus(queue func()) (status byte, err error) {
	err = s.queryBeforeBatch(func() error {
		s.ensureServerWriteBuffer()
		queue()
		err := s.awaitInternalResponses()
		status = s.req.InternalStatus
		return err
	})
	return status, err
}

// queryValue runs an internal query and returns the first column of its last row. The result is
// empty if the query fails or returns no row.
func (s *session) queryValue(sql string) (string, error) {
	c := &s.req.Cycle
	s.ensureServerWriteBuffer()
	first := len(c.Steps)
	s.queueQuery(sql)
	for i := first; i < len(c.Steps); i++ {
		c.Steps[i].Result = exchange.ResultText
	}
	c.Text = ""
	err := s.awaitInternalResponses()
	return c.Text, err
}

// queryLSN calls the function with the given OID and returns its result as an LSN, or 0 if the
// server returned none.
func (s *session) queryLSN(oid uint32) (lsn.LSN, error) {
	s.ensureServerWriteBuffer()
	s.queueLSNCall(oid)
	err := s.awaitInternalResponses()
	s.req.LsnQueued = false
	return s.req.LSN, err
}

// awaitInternalResponses sends the queued internal messages and waits for all their responses. No
// client message may be pending.
func (s *session) awaitInternalResponses() error {
	s.req.MarkQueued()
	ready := s.req.ReadyStatus
	s.req.ReadyStatus = wire.Idle // a nonzero status keeps the relay loop from waiting for the ReadyForQuery of a client request
	err := s.relayUntilResponseEnds()
	s.req.ReadyStatus = ready
	return err
}

// queueQuery queues an internal query. In a transaction it uses the extended protocol, because a
// Query would drop the client's unnamed portal and statement (exec_simple_query in
// tcop/postgres.c).
func (s *session) queueQuery(sql string) {
	if s.txn.ServerStatus() == wire.InTx {
		s.req.ExtendedQuery(sql)
	} else {
		s.req.Query(sql, exchange.Step{})
	}
}

// sendSyncAndWait ends the queued internal messages with a Sync and waits for their responses.
func (s *session) sendSyncAndWait() error {
	s.req.Sync()
	return s.awaitInternalResponses()
}

// queueLSNCall queues a call of a function that returns an LSN, after the messages already queued.
func (s *session) queueLSNCall(oid uint32) {
	s.req.Call(oid, exchange.ResultLSN)
	s.req.LsnQueued, s.req.LSN = true, 0
}

// queueSnapshotCall queues a call of pg_current_snapshot, which shows which transactions have
// finished on the server.
func (s *session) queueSnapshotCall() {
	s.req.Call(oidSnapshot, exchange.ResultSnapshot)
	s.req.Snapshot = topology.Snapshot{}
}
