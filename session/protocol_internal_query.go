package session

import (
	"encoding/binary"
	"errors"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Questions of the proxy's own to the server of the held connection. What may be asked when:
//
//   - The client's batch is gathered and not sent yet: queryQuietly. What the server says of
//     itself meanwhile (notices, parameters) is dropped, so the question may be repeated elsewhere.
//   - Nothing of the client's is under way: queryBeforeBatch. What the server says of itself goes
//     to the client, in the order in which it was said.
//   - The client's batch has been answered: queryAfterBatch. If the connection is lost, the
//     session ends as on a direct connection, provided that it held something there.
//
// Inside of these: queryValue for a query, call and probe for a function by its number, which is the
// cheapest way to one value, queryTxnStatus for the state of the transaction. What rides on the client's
// own batch (attempt) is sent by ask, queueLSNCall and queueSnapshotCall, and answered with it.
//
// In a transaction a question goes by the extended protocol, under a name of its own: a Query
// would end the client's portal that has no name.

// Functions called by number over the fast path (pg_proc.dat).
const (
	oidInsertLSN = 2852 // pg_current_wal_insert_lsn()
	oidReplayLSN = 3821 // pg_last_wal_replay_lsn()
	oidSnapshot  = 5061 // pg_current_snapshot()
)

// queryQuietly runs questions of ours while the gathered batch waits.
func (s *session) queryQuietly(run func() error) error {
	saved := s.cycle
	s.cycle = cycle{steps: s.loopState.getStepSlice()}
	defer func() {
		s.loopState.putStepSlice(s.cycle.steps)
		s.cycle = saved
	}()
	err := run()
	s.clientOut.discard(s.serverConn)
	if err != nil {
		s.releaseServerOut()
	}
	return err
}

// queryBeforeBatch asks the server questions of ours while no answer is due to the client.
// What the server says unasked goes to the client.
func (s *session) queryBeforeBatch(run func() error) error {
	saved := s.cycle
	s.cycle = cycle{internal: true}
	if s.pendingSettings != nil {
		s.ensureServerOut()
		s.queuePendingSettings(false)
	}
	err := run()
	saved.fatalErr = s.cycle.fatalErr
	s.cycle = saved
	if err != nil {
		s.releaseServerOut()
		return err
	}
	return s.flushToClient()
}

// queryAfterBatch is queryBeforeBatch behind one. If the connection is lost then, what it held is
// lost with it, and the session ends as on a direct connection.
func (s *session) queryAfterBatch(run func() error) error {
	err := s.queryBeforeBatch(run)
	var lost *connLostError
	if !errors.As(err, &lost) {
		return err
	}
	s.clientOut.discard(s.serverConn)
	if hadState := s.discardLostConn(); !hadState && !lost.endsSession { // it may have held something, but is not known to have
		return nil
	}
	clientErr := connLossError(lost.cause, s.cycle.fatalErr)
	clientErr.Severity = "FATAL"
	return clientErr
}

// queryTxnStatus asks on the held connection and returns the transaction state that it
// leaves.
func (s *session) queryTxnStatus(queue func()) (status byte, err error) {
	err = s.queryBeforeBatch(func() error {
		s.ensureServerOut()
		queue()
		err := s.awaitInternalResponses()
		status = s.cycle.internalStatus
		return err
	})
	return status, err
}

// queryValue runs a query of ours and returns the last value it gave.
func (s *session) queryValue(sql string) (string, error) {
	s.ensureServerOut()
	s.queueQuery(sql)
	err := s.awaitInternalResponses()
	return string(s.cycle.resultValue), err
}

// callFunction calls a function by number and returns its value; nil if the server
// refused.
func (s *session) callFunction(oid uint32) ([]byte, error) {
	s.ensureServerOut()
	s.queueLSNCall(oid)
	err := s.awaitInternalResponses()
	s.cycle.lsnQueued = false
	return s.cycle.resultValue, err
}

// queryLSN asks the server for a position now and returns it; 0 if it would not
// tell.
func (s *session) queryLSN(oid uint32) (lsn.LSN, error) {
	_, err := s.callFunction(oid)
	return s.cycle.resultLSN(), err
}

// resultLSN returns the position that the server has told; 0 if it would not.
func (c *cycle) resultLSN() lsn.LSN {
	if len(c.resultValue) != 8 {
		return 0
	}
	return lsn.LSN(binary.BigEndian.Uint64(c.resultValue))
}

// awaitInternalResponses runs what we have asked to its end while nothing of the client's is under
// way.
func (s *session) awaitInternalResponses() error {
	s.cycle.nextUnsent = len(s.cycle.steps)
	ready := s.cycle.readyStatus
	s.cycle.readyStatus = wire.Idle // nothing of the client's is due
	err := s.relayCycle()
	s.cycle.readyStatus = ready
	return err
}

// queueQuery sends a query of our own. In a transaction it is not sent as a Query, which would
// end the client's portal and statement that have no names (exec_simple_query in
// tcop/postgres.c).
func (s *session) queueQuery(sql string) {
	if s.txnStatus == wire.InTx {
		s.queueExtendedQuery(sql)
	} else {
		s.queueSimpleQuery(sql)
	}
}

func (s *session) queueSimpleQuery(sql string) {
	s.serverOut = wire.AppendQuery(s.serverOut, sql)
	s.cycle.addInternalStep(step{typ: wire.Query})
}

// internalQueryName is the name of the statement and the portal of a query of ours.
const internalQueryName = statementPrefix + "asking"

// queueExtendedQuery sends a query by the extended protocol.
func (s *session) queueExtendedQuery(sql string) {
	s.queuePortalQuery(internalQueryName, append([]byte(sql), 0, 0, 0), make([]byte, 6))
}

// queuePortalQuery sends a query by a portal, which it leaves there if it is the client's. The
// statement is closed in front, too, because one that has failed is still there.
func (s *session) queuePortalQuery(portal string, parse, bind []byte) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	s.serverOut = wire.AppendParse(s.serverOut, internalQueryName, parse)
	s.serverOut = append(wire.AppendBindHead(s.serverOut, []byte(portal), internalQueryName, len(bind)), bind...)
	s.serverOut = wire.AppendExecute(s.serverOut, portal)
	s.serverOut = wire.AppendClosePortal(s.serverOut, internalQueryName)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
	s.serverOut = wire.AppendEmpty(s.serverOut, wire.Sync)
	for _, typ := range [...]byte{wire.Close, wire.Parse, wire.Bind, wire.Execute, wire.Close, wire.Close, wire.Sync} {
		s.cycle.addInternalStep(step{typ: typ, purpose: purposeInternalQuery})
	}
}

// sendSyncAndWait ends a batch of messages of ours.
func (s *session) sendSyncAndWait() error {
	s.queueSync()
	return s.awaitInternalResponses()
}

// queueSync ends messages of our own in the extended protocol.
func (s *session) queueSync() {
	s.serverOut = wire.AppendEmpty(s.serverOut, wire.Sync)
	s.cycle.addInternalStep(step{typ: wire.Sync})
}

// queueLSNCall calls a function that returns a position, behind what is on its
// way already.
func (s *session) queueLSNCall(oid uint32) {
	s.queueFunctionCall(oid)
	s.cycle.lsnQueued, s.cycle.resultValue = true, nil
}

// queueSnapshotCall asks, behind what is on its way already, which transactions are over.
func (s *session) queueSnapshotCall() {
	s.queueFunctionCall(oidSnapshot)
	s.cycle.snapshot = topology.Snapshot{}
}

func (s *session) queueFunctionCall(oid uint32) {
	s.serverOut = wire.AppendFunctionCall(s.serverOut, oid)
	s.cycle.addInternalStep(step{typ: wire.FunctionCall})
	s.cycle.nextUnsent = len(s.cycle.steps)
}
