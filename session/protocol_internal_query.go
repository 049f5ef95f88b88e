package session

import (
	"cmp"
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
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
	saved := s.cycle
	s.cycle = cycle{steps: s.loopState.takeStepSliceFromFreeList()}
	defer func() {
		s.loopState.returnStepSliceToFreeList(s.cycle.steps)
		s.cycle = saved
	}()
	err := run()
	s.clientOut.discard(s.serverConn)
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
	saved := s.cycle
	inClientTxn := cmp.Or(saved.readyStatus, s.txn.ServerStatus()) == wire.InTx
	// On a direct connection, a cancel does nothing once the statement has completed.
	s.cycle = cycle{internal: true, ignoresCancel: saved.readyStatus == wire.InTx}
	if s.cycle.ignoresCancel {
		s.awaitCancelRequests(s.serverConn)
	}
	if s.pendingSettings != nil {
		s.ensureServerWriteBuffer()
		s.queuePendingSettings(false)
	}
	err := run()
	if c := &s.cycle; err == nil && inClientTxn && c.internalStatus == wire.Failed && !c.repeatsStatement {
		if abortErr := newAbortedTxnError(c.errorResponse); saved.readyStatus == 0 {
			err = abortErr
		} else {
			s.txn.Abort(abortErr)
		}
	}
	saved.fatalErr = s.cycle.fatalErr
	s.cycle = saved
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
	s.clientOut.discard(s.serverConn)
	if hadState := s.discardLostConn(); !hadState && !lost.endsSession { // no session state is known to be lost
		return nil
	}
	clientErr := newConnLossClientError(lost.cause, s.cycle.fatalErr)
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
		status = s.cycle.internalStatus
		return err
	})
	return status, err
}

// queryValue runs an internal query and returns the first column of its last row. The result is
// empty if the query fails or returns no row.
func (s *session) queryValue(sql string) (string, error) {
	c := &s.cycle
	s.ensureServerWriteBuffer()
	first := len(c.steps)
	s.queueQuery(sql)
	for i := first; i < len(c.steps); i++ {
		c.steps[i].result = resultText
	}
	c.text = ""
	err := s.awaitInternalResponses()
	return c.text, err
}

// queryLSN calls the function with the given OID and returns its result as an LSN, or 0 if the
// server returned none.
func (s *session) queryLSN(oid uint32) (lsn.LSN, error) {
	s.ensureServerWriteBuffer()
	s.queueLSNCall(oid)
	err := s.awaitInternalResponses()
	s.cycle.lsnQueued = false
	return s.cycle.lsn, err
}

// awaitInternalResponses sends the queued internal messages and waits for all their responses. No
// client message may be pending.
func (s *session) awaitInternalResponses() error {
	s.cycle.nextUnsent = len(s.cycle.steps)
	ready := s.cycle.readyStatus
	s.cycle.readyStatus = wire.Idle // a nonzero status keeps the relay loop from waiting for the ReadyForQuery of a client request
	err := s.relayUntilResponseEnds()
	s.cycle.readyStatus = ready
	return err
}

// queueQuery queues an internal query. In a transaction it uses the extended protocol, because a
// Query would drop the client's unnamed portal and statement (exec_simple_query in
// tcop/postgres.c).
func (s *session) queueQuery(sql string) {
	if s.txn.ServerStatus() == wire.InTx {
		s.queueExtendedQuery(sql)
	} else {
		s.queueSimpleQuery(sql)
	}
}

func (s *session) queueSimpleQuery(sql string) {
	s.serverOut = wire.AppendQuery(s.serverOut, sql)
	s.cycle.trackInternalMessage(step{typ: wire.Query})
}

// internalQueryName is the statement name and portal name that internal queries use.
const internalQueryName = prepared.Prefix + "asking"

// queueExtendedQuery queues an internal query that uses the extended protocol.
func (s *session) queueExtendedQuery(sql string) {
	s.queueQueryInPortal(internalQueryName, append([]byte(sql), 0, 0, 0), make([]byte, 6))
}

// queueQueryInPortal queues an internal query that runs in the given portal. If the portal has a name
// that the client chose, it stays open afterwards. The statement and the portal for internal queries are
// closed both before and after the query, because an earlier query that failed leaves them behind.
func (s *session) queueQueryInPortal(portal string, parse, bind []byte) {
	s.serverOut = wire.AppendClosePortal(s.serverOut, internalQueryName)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	s.serverOut = wire.AppendParse(s.serverOut, internalQueryName, parse)
	s.serverOut = append(wire.AppendBindHead(s.serverOut, []byte(portal), internalQueryName, len(bind)), bind...)
	s.serverOut = wire.AppendExecute(s.serverOut, portal)
	s.serverOut = wire.AppendClosePortal(s.serverOut, internalQueryName)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	s.serverOut = wire.AppendEmpty(s.serverOut, wire.Sync)
	for _, typ := range [...]byte{wire.Close, wire.Close, wire.Parse, wire.Bind, wire.Execute, wire.Close, wire.Close, wire.Sync} {
		s.cycle.trackInternalMessage(step{typ: typ, purpose: purposeInternalQuery})
	}
}

// queueOpenPortal opens the portal for internal queries in the middle of a batch. Unlike queueQuery, it
// sends no Sync, and the client gets any error, because the server then skips the rest of the batch.
func (s *session) queueOpenPortal(sql string) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	s.serverOut = wire.AppendParse(s.serverOut, internalQueryName, append([]byte(sql), 0, 0, 0))
	s.serverOut = append(wire.AppendBindHead(s.serverOut, []byte(internalQueryName), internalQueryName, 6), 0, 0, 0, 0, 0, 0)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	for _, typ := range [...]byte{wire.Close, wire.Parse, wire.Bind, wire.Close} {
		s.cycle.trackInternalMessage(step{typ: typ})
	}
}

// queueFetch fetches rows from the portal of queueOpenPortal, or all remaining rows if rows is 0.
func (s *session) queueFetch(rows int, st step) {
	s.serverOut = wire.AppendExecuteRows(s.serverOut, internalQueryName, uint32(rows))
	st.typ = wire.Execute
	s.cycle.trackInternalMessage(st)
}

func (s *session) queueClosePortal() {
	s.serverOut = wire.AppendClosePortal(s.serverOut, internalQueryName)
	s.cycle.trackInternalMessage(step{typ: wire.Close})
}

// sendSyncAndWait ends the queued internal messages with a Sync and waits for their responses.
func (s *session) sendSyncAndWait() error {
	s.queueSync()
	return s.awaitInternalResponses()
}

// queueSync queues an internal Sync message.
func (s *session) queueSync() {
	s.serverOut = wire.AppendEmpty(s.serverOut, wire.Sync)
	s.cycle.trackInternalMessage(step{typ: wire.Sync})
}

// queueLSNCall queues a call of a function that returns an LSN, after the messages already queued.
func (s *session) queueLSNCall(oid uint32) {
	s.queueFunctionCall(oid, resultLSN)
	s.cycle.lsnQueued, s.cycle.lsn = true, 0
}

// queueSnapshotCall queues a call of pg_current_snapshot, which shows which transactions have
// finished on the server.
func (s *session) queueSnapshotCall() {
	s.queueFunctionCall(oidSnapshot, resultSnapshot)
	s.cycle.snapshot = topology.Snapshot{}
}

func (s *session) queueFunctionCall(oid uint32, result resultKind) {
	s.serverOut = wire.AppendFunctionCall(s.serverOut, oid)
	s.cycle.trackInternalMessage(step{typ: wire.FunctionCall, result: result})
	s.cycle.nextUnsent = len(s.cycle.steps)
}
