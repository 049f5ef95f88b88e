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
//   - The client's batch is gathered and not sent yet: askQuietly. What the server says of
//     itself meanwhile (notices, parameters) is dropped, so the question may be repeated elsewhere.
//   - Nothing of the client's is under way: askBeforeBatch. What the server says of itself goes
//     to the client, in the order in which it was said.
//   - The client's batch has been answered: askAfterBatch. If the connection is lost, the
//     session ends as on a direct connection, provided that it held something there.
//
// Inside of these: askValue for a query, call and probe for a function by its number, which is the
// cheapest way to one value, stateAfter for the state of the transaction. What rides on the client's
// own batch (attempt) is sent by ask, askPosition and askSnapshot, and answered with it.
//
// In a transaction a question goes by the extended protocol, under a name of its own: a Query
// would end the client's portal that has no name.

// Functions called by number over the fast path (pg_proc.dat).
const (
	oidInsertLSN = 2852 // pg_current_wal_insert_lsn()
	oidReplayLSN = 3821 // pg_last_wal_replay_lsn()
	oidSnapshot  = 5061 // pg_current_snapshot()
)

// askQuietly runs questions of ours while the gathered batch waits.
func (s *session) askQuietly(ask func() error) error {
	kept := s.cycle
	s.cycle = cycle{steps: s.peers.lendSteps()}
	defer func() {
		s.peers.takeSteps(s.cycle.steps)
		s.cycle = kept
	}()
	err := ask()
	s.out.discard(s.conn)
	if err != nil {
		s.dropUp()
	}
	return err
}

// askBeforeBatch asks the server questions of ours while no answer is due to the client.
// What the server says unasked goes to the client.
func (s *session) askBeforeBatch(ask func() error) error {
	kept := s.cycle
	s.cycle = cycle{ours: true}
	if s.prelude != nil {
		s.startUp()
		s.sendPrelude(false)
	}
	err := ask()
	kept.fatal = s.cycle.fatal
	s.cycle = kept
	if err != nil {
		s.dropUp()
		return err
	}
	return s.flush()
}

// askAfterBatch is askBeforeBatch behind one. If the connection is lost then, what it held is
// lost with it, and the session ends as on a direct connection.
func (s *session) askAfterBatch(ask func() error) error {
	err := s.askBeforeBatch(ask)
	var lost *lostError
	if !errors.As(err, &lost) {
		return err
	}
	s.out.discard(s.conn)
	if held := s.dropLost(); !held && !lost.ends { // it may have held something, but is not known to have
		return nil
	}
	told := lostText(lost.cause, s.cycle.fatal)
	told.Severity = "FATAL"
	return told
}

// stateAfter asks on the held connection and returns the transaction state that it
// leaves.
func (s *session) stateAfter(ask func()) (state byte, err error) {
	err = s.askBeforeBatch(func() error {
		s.startUp()
		ask()
		err := s.awaitAnswers()
		state = s.cycle.askedReady
		return err
	})
	return state, err
}

// askValue runs a query of ours and returns the last value it gave.
func (s *session) askValue(sql string) (string, error) {
	s.startUp()
	s.ask(sql)
	err := s.awaitAnswers()
	return string(s.cycle.value), err
}

// call calls a function by number and returns its value; nil if the server
// refused.
func (s *session) call(oid uint32) ([]byte, error) {
	s.startUp()
	s.askPosition(oid)
	err := s.awaitAnswers()
	s.cycle.probing = false
	return s.cycle.value, err
}

// probe asks the server for a position now and returns it; 0 if it would not
// tell.
func (s *session) probe(oid uint32) (lsn.LSN, error) {
	_, err := s.call(oid)
	return s.cycle.probed(), err
}

// probed returns the position that the server has told; 0 if it would not.
func (c *cycle) probed() lsn.LSN {
	if len(c.value) != 8 {
		return 0
	}
	return lsn.LSN(binary.BigEndian.Uint64(c.value))
}

// awaitAnswers runs what we have asked to its end while nothing of the client's is under
// way.
func (s *session) awaitAnswers() error {
	s.cycle.sent = len(s.cycle.steps)
	ready := s.cycle.ready
	s.cycle.ready = wire.Idle // nothing of the client's is due
	err := s.exchange()
	s.cycle.ready = ready
	return err
}

// ask sends a query of our own. In a transaction it is not sent as a Query, which would
// end the client's portal and statement that have no names (exec_simple_query in
// tcop/postgres.c).
func (s *session) ask(sql string) {
	if s.status == wire.InTx {
		s.askInside(sql)
	} else {
		s.askQuery(sql)
	}
}

func (s *session) askQuery(sql string) {
	s.up = wire.AppendQuery(s.up, sql)
	s.cycle.insert(step{typ: wire.Query})
}

// asking is the name of the statement and the portal of a query of ours.
const asking = statementPrefix + "asking"

// askInside sends a query by the extended protocol.
func (s *session) askInside(sql string) {
	s.askByPortal(asking, append([]byte(sql), 0, 0, 0), make([]byte, 6))
}

// askByPortal sends a query by a portal, which it leaves there if it is the client's. The
// statement is closed in front, too, because one that has failed is still there.
func (s *session) askByPortal(portal string, parse, bind []byte) {
	s.up = wire.AppendTarget(s.up, wire.Close, asking)
	s.up = wire.AppendParse(s.up, asking, parse)
	s.up = append(wire.AppendBindHead(s.up, []byte(portal), asking, len(bind)), bind...)
	s.up = wire.AppendExecute(s.up, portal)
	s.up = wire.AppendClosePortal(s.up, asking)
	s.up = wire.AppendTarget(s.up, wire.Close, asking)
	s.up = wire.AppendEmpty(s.up, wire.Sync)
	for _, typ := range [...]byte{wire.Close, wire.Parse, wire.Bind, wire.Execute, wire.Close, wire.Close, wire.Sync} {
		s.cycle.insert(step{typ: typ, purpose: purposeInternalQuery})
	}
}

// finishAsking ends a batch of messages of ours.
func (s *session) finishAsking() error {
	s.askSync()
	return s.awaitAnswers()
}

// askSync ends messages of our own in the extended protocol.
func (s *session) askSync() {
	s.up = wire.AppendEmpty(s.up, wire.Sync)
	s.cycle.insert(step{typ: wire.Sync})
}

// askPosition calls a function that returns a position, behind what is on its
// way already.
func (s *session) askPosition(oid uint32) {
	s.askFunction(oid)
	s.cycle.probing, s.cycle.value = true, nil
}

// askSnapshot asks, behind what is on its way already, which transactions are over.
func (s *session) askSnapshot() {
	s.askFunction(oidSnapshot)
	s.cycle.snapshot = topology.Snapshot{}
}

func (s *session) askFunction(oid uint32) {
	s.up = wire.AppendFunctionCall(s.up, oid)
	s.cycle.insert(step{typ: wire.FunctionCall})
	s.cycle.sent = len(s.cycle.steps)
}
