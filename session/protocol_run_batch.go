package session

import (
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// runBatch runs the batch on the connection that the session holds. If it is repeatable, what
// the server answers is kept back at first, so that the batch can still be run elsewhere.
//
// Up to send everything is a question of ours, answered before the next: the batch waits, and
// nothing of it has been done if one fails. From send on the batch is on its way, and what is
// asked behind it comes with its answer.
func (s *session) runBatch(b *batch, retryable bool) error {
	c := &s.cycle
	if s.cancelled { // while it was on its way to a connection
		return errCancelled
	}
	if s.onLeader && !s.mayContinueOnLeader() {
		return &connLostError{cause: errLeaderChanged}
	}
	if s.onLeader && s.readOnly {
		return errNowReadOnly
	}
	s.markUserCode()
	c.retryable, c.inReadOnlyBlock = retryable && b.complete, s.optimistic && s.onLeader && c.hasBind
	c.mayCommit = s.needsCommitLSN(&c.class)
	if c.mayCommit {
		c.writeSentAt = topology.Now()
	}
	s.prepareOtherConns(&c.class)
	preQueries, err := s.prepareConnForBatch(b)
	if err != nil {
		return err
	}
	s.queueBatch(b, preQueries)
	s.queueFollowUpQueries(b)
	if !c.responseHeld {
		s.clientIn.Consume(c.batchLen)
		c.batchLen = 0
	}
	return s.relayCycle()
}

// prepareOtherConns has others make room for what the batch does to them.
func (s *session) prepareOtherConns(class *route.Class) {
	if class.Empties != "" {
		s.srv.pool.Vacate(s.serverConn.Node, class.Empties)
	}
	if class.Signals && s.cycle.hasBind {
		s.startStandInQueries()
	}
}

// prepareConnForBatch puts in place what the batch has to find on the connection, and returns the
// queries that go right in front of it. The order counts:
//
//  1. What a failed transaction keeps from being done is done beyond its end. Libraries are loaded.
//  2. The client's own names of statements. Where they are, the server does 3 and 4 by itself.
//  3. Statements whose result type may have changed are prepared, and the types compared. What
//     a connection has prepared already is taken to be right, so this goes before 4.
//  4. Statements from before a SET are prepared under the settings of then.
//  5. What others have left of their sequences is to go, by a query in front of the batch.
//  6. What the batch only describes is prepared, behind that query. That takes a snapshot, which
//     the batch itself must not take before it can set the characteristics of its transaction.
func (s *session) prepareConnForBatch(b *batch) (preQueries []string, err error) {
	if err = s.prepareInFailedTxn(b); err != nil {
		return nil, err
	}
	if err = s.loadLibraries(); err != nil {
		return nil, err
	}
	if err = s.prepareNamesUsedInSQL(); err != nil {
		return nil, err
	}
	if err = s.checkResultTypes(); err != nil {
		return nil, err
	}
	if err = s.prepareWithOriginalSettings(); err != nil {
		return nil, err
	}
	return s.prepareDescribedStatements(b, s.sequenceResetForBatch(b))
}

// queueBatch translates the batch and what goes around it to messages for the held connection.
func (s *session) queueBatch(b *batch, preQueries []string) {
	c := &s.cycle
	c.responseHeld = c.retryable || s.pendingSettings != nil
	s.ensureServerOut()
	shown := s.variablesToShow(b)
	if preQueries = append(preQueries, s.variableSetQueries(shown)...); c.inReadOnlyBlock {
		preQueries = append(preQueries, "BEGIN READ ONLY")
	}
	if s.queueSteps(s.serverConn, preQueries); c.inReadOnlyBlock {
		s.queueSimpleQuery("COMMIT")
		c.nextUnsent = len(c.steps)
	}
	if c.endsWithProxySync {
		s.queueSync()
		c.nextUnsent = len(c.steps)
	}
	if !b.complete {
		if b.endsWithFlush {
			s.serverOut = wire.AppendEmpty(s.serverOut, wire.Flush)
		}
		c.mayCommit = s.onLeader && !s.srv.options().IgnorePositions // what is still to come may write
		s.clientIn.Consume(c.batchLen)
		c.batchLen = 0
	}
	s.queueVariableResets(b, shown)
}

// queueVariableResets takes the values away again that SHOW has found.
func (s *session) queueVariableResets(b *batch, shown []string) {
	if s.txnStatus == wire.Failed {
		return
	}
	for _, name := range shown {
		if b.mixesProtocols { // and so perhaps skipped, which a Sync would end
			s.queueSimpleQuery("RESET " + variable.Prefix + name)
		} else {
			s.queueQuery("RESET " + variable.Prefix + name)
		}
		s.cycle.nextUnsent = len(s.cycle.steps)
	}
}

// queueFollowUpQueries asks what has to be known of the batch's outcome, as far as it is known now that
// it will be: so the answers come with the batch's own.
func (s *session) queueFollowUpQueries(b *batch) {
	c := &s.cycle
	if names := s.settingsToQueryAfter(b); len(names) > 0 {
		s.queueSettingsQuery(names, s.isStandaloneSet(&b.class))
	}
	if c.mayCommit && b.complete && s.fetchesCommitLSNInline() && s.commitsAndEndsIdle(&c.class) {
		s.queueLSNCall(oidInsertLSN)
		if s.srv.leaderSnapshot.claimRefresh() {
			s.queueSnapshotCall()
		}
	}
	if b.complete && s.shouldPrefetchSnapshot(&c.class) { // last, for the client does not wait for it
		s.followerRead.RecordSnapshotEpoch(s.srv.board.View().Epoch) // a later one is no matter of its
		s.queueSnapshotCall()
		c.snapshotPrefetched = true
	}
}

// needsCommitLSN reports whether a statement of this class may have changed something
// once the session is idle again, so that its position is needed. A read in no
// transaction has not, nor LISTEN; what else the leader was asked may have.
func (s *session) needsCommitLSN(class *route.Class) bool {
	return s.onLeader && !s.srv.options().IgnorePositions && !(s.txnStatus == wire.Idle && writesNothing(class)) &&
		class.Kind != route.Rollback && class.Reason != route.ReasonSetting && !(class.Listen && s.txnStatus == wire.Idle)
}

// writesNothing reports whether a statement outside a transaction changes no data. FETCH can only
// read a holdable cursor there, whose rows were computed when it was declared.
func writesNothing(class *route.Class) bool {
	return isReadKind(class.Kind) || class.SetsOnly || class.Reason == route.ReasonCursor
}

// commitsAndEndsIdle reports whether the session will be idle after a statement of this
// class, and the server ready for a FunctionCall right behind it. In copy-in
// mode that would be an error.
func (t *txnState) commitsAndEndsIdle(class *route.Class) bool {
	return t.endsIdle(class) && class.Kind != route.Rollback
}
