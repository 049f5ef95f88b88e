package session

import (
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In a failed transaction nothing can be prepared, discarded or taken to another server; but
// a batch may begin with what ends it, or goes back to a savepoint, and have more behind that.
// What has to be in place for the rest is done first then: behind a statement of ours that
// does what the batch begins with, and in front of one that fails, so that the batch finds
// the transaction as it was.

// leadingTxnExit returns the statement that the gathered batch begins with, if it is one that is run in
// a failed transaction, and nothing if it is not.
func (s *session) leadingTxnExit(b *batch) (text []byte, class route.Class, err error) {
	if s.syntax.asciiSafe && b.complete && s.executesFirstStatement() {
		all := []byte(s.batchText())
		text = route.First(all, s.syntax.standardStrings)
		class = route.Classify(text, s.syntax.standardStrings, nil)
		exits := class.Kind == route.Commit || class.Kind == route.Rollback || class.Reason == route.ReasonSavepoint
		if exits && len(text) < len(all) { // nothing of it is run if it cannot be read to its end
			exits, err = s.checkSyntax(all)
		}
		if exits {
			return text, class, err
		}
	}
	return nil, route.Class{}, err
}

// executesFirstStatement reports whether the gathered batch runs its first statement before anything that
// could fail.
func (s *session) executesFirstStatement() bool {
	steps := s.cycle.steps
	if steps[0].typ == wire.Query {
		return true
	}
	i := 0
	if steps[0].typ == wire.Parse {
		i = 1
	}
	if len(steps) < i+2 || steps[i].typ != wire.Bind || steps[i].stmt == nil || i > 0 && steps[0].stmt != steps[i].stmt {
		return false
	}
	execute := i + 1
	if steps[execute].typ == wire.Describe && len(steps) > execute+1 {
		execute++
	}
	return steps[execute].typ == wire.Execute && s.portalName(&steps[i]) == s.portalName(&steps[execute])
}

// portalName returns the name of the portal that a Bind or Execute is about.
func (s *session) portalName(st *step) string {
	name, _, _ := wire.CString(s.stepBody(st))
	return string(name)
}

// checkSyntax reports whether a string of several statements is one, by asking to prepare it: that
// it cannot be, because there are several, is found first, but for its grammar (exec_parse_message
// in tcop/postgres.c). If the client prepares it, several are an error.
func (s *session) checkSyntax(text []byte) (ok bool, err error) {
	query := s.cycle.steps[0].typ == wire.Query
	err = s.queryBeforeBatch(func() error {
		s.ensureServerOut()
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, internalQueryName)
		s.cycle.addInternalStep(step{typ: wire.Close})
		s.serverOut = wire.AppendParse(s.serverOut, internalQueryName, append(text, 0, 0, 0))
		s.cycle.addInternalStep(step{typ: wire.Parse})
		err := s.sendSyncAndWait()
		ok = s.cycle.errorResponse == nil || query && string(wire.Field(s.cycle.errorResponse, 'R')) == "exec_parse_message"
		return err
	})
	return ok, err
}

// needsSetupAfterRollback reports whether a batch in a failed transaction may need what cannot be put in place there.
func (s *session) needsSetupAfterRollback(class *route.Class) bool {
	if !class.Multi || !s.cycle.hasExecute {
		return false
	}
	connStmts := &s.serverConn.Statements
	if class.Prepared > route.PreparedEnds && connStmts.Own == nil || (class.Nextval || class.Currval) && s.hasForeignSequenceState() {
		return true
	}
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		if st.typ == wire.Bind && st.stmt != nil && !st.stmt.unnamed && connStmts.Own == nil && !s.isPreparedOnConn(st.stmt, st.name) &&
			(st.stmt.ddlCount != s.db.ChangeCount() || st.stmt.settings != s.settings) {
			return true
		}
	}
	return false
}

// prepareInFailedTxn puts in place what the batch needs behind the end of a failed transaction on the
// leader.
func (s *session) prepareInFailedTxn(b *batch) error {
	if s.txnStatus != wire.Failed || !s.onLeader || !s.needsSetupAfterRollback(&s.cycle.class) {
		return nil
	}
	text, class, err := s.leadingTxnExit(b)
	if err != nil || text == nil {
		return err
	}
	if class.Reason != route.ReasonSavepoint {
		text = []byte("ROLLBACK AND CHAIN")
	}
	if err := s.recoverFailedTxn(string(text)); err != nil || s.txnStatus != wire.InTx {
		return err
	}
	if err = s.prepareNamesUsedInSQL(); err == nil {
		err = s.checkResultTypes()
	}
	if err == nil {
		err = s.prepareWithOriginalSettings()
	}
	if c := &s.cycle.class; err == nil && (c.Nextval || c.Currval) {
		for _, sql := range s.claimSequenceState(c) {
			_, err = s.queryTxnStatus(func() { s.queueQuery(sql) })
		}
	}
	if err == nil {
		s.forceTxnFailure()
	}
	if s.serverConn == nil {
		return &errTxnAborted
	}
	return err
}

// recoverFailedTxn runs what takes a failed transaction back to where it may go on. The client is told
// what that does to its settings.
func (s *session) recoverFailedTxn(text string) (err error) {
	s.txnStatus, err = s.queryTxnStatus(func() {
		s.cycle.forwardParams = true
		s.queueExtendedQuery(text)
	})
	s.cycle.paramReported = s.cycle.paramReported || s.deferred.params != nil
	return err
}

// moveFailedTxnToLeader takes a batch that may be for the leader away from a follower, where the
// transaction has failed: to a failed one there.
func (s *session) moveFailedTxnToLeader(b *batch) error {
	if !b.class.Multi {
		s.rollBackFailedFollowerTxn()
		return nil
	}
	text, class, err := s.leadingTxnExit(b)
	switch {
	case err != nil || text == nil:
		return err
	case class.Reason != route.ReasonSavepoint: // it has lost its characteristics with its failure (AbortTransaction in access/transam/xact.c)
		s.rollBackFailedFollowerTxn()
		return nil
	}
	if err := s.recoverFailedTxn(string(text)); err != nil || s.txnStatus != wire.InTx {
		return err
	}
	s.transcript.addEntry(transcriptEntry{text: string(text)})
	if movable, err := s.canMoveTxn(); err != nil {
		return err
	} else if movable {
		if err := s.moveTxnToLeader(b); err != nil {
			return err
		}
	}
	if s.forceTxnFailure(); s.serverConn == nil {
		return &errTxnAborted
	}
	return nil
}
