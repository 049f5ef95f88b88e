package session

import (
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A prepared statement keeps the result type that it had when it was prepared:
// when a change of definitions would give it another, PostgreSQL refuses to run
// it (RevalidateCachedQuery in utils/cache/plancache.c), since the client may
// rely on what it was told. A connection that comes to prepare the statement only
// after the change does not know of it. So the type is remembered, and compared
// before such a connection runs the statement.

// missingStatementName is a statement that no connection has: ids begin at 1.
const missingStatementName = statementPrefix + "0"

// resultTypeChangedResponse is PostgreSQL's ErrorResponse. pgjdbc and Rails recognize it by the routine's name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// checkResultTypes looks for statements among the steps to be sent that conn would have to
// prepare anew in spite of a change of definitions, and finds out which of them
// it may not run.
func (s *session) checkResultTypes() error {
	c := &s.cycle
	if s.txnStatus == wire.Failed || s.serverConn.Statements.Own != nil {
		return nil
	}
	ddlCount := s.db.ChangeCount()
	for i := c.nextUnsent; i < len(c.steps); i++ {
		st := &c.steps[i]
		if st.form == formMalformed || st.stmt == nil || st.stmt.unnamed || st.stmt.ddlCount == ddlCount && !s.mayHaveTempObjects() || st.typ != wire.Bind && st.typ != wire.Describe {
			continue
		}
		oldType := st.stmt.resultType.Load()
		if oldType == nil || s.isPreparedOnConn(st.stmt, st.name) || c.isParsedInBatch(i) {
			continue
		}
		errResponse, err := s.prepareAndCompareResult(st.stmt, st.name, *oldType)
		if err != nil {
			return err
		}
		c.steps[i].errorOverride = errResponse
	}
	return nil
}

// prepareAndCompareResult prepares a statement on the session's connection and compares its
// result type with the one it had before. What it returns is the error that the
// client gets instead of an answer, if it must not be run.
func (s *session) prepareAndCompareResult(stmt *statement, name, oldType string) (errResponse []byte, err error) {
	var newType string
	err = s.queryBeforeBatch(func() error {
		s.ensureServerOut()
		s.ensurePrepared(s.serverConn, stmt, name)
		s.queueDescribe(stmt, "")
		err := s.sendSyncAndWait()
		newType, errResponse = s.cycle.resultType, s.cycle.errorResponse
		return err
	})
	switch {
	case err != nil || errResponse != nil && s.txnStatus == wire.Idle: // it will fail the same way once more
		return nil, err
	case errResponse != nil || newType == oldType:
		return errResponse, nil
	}
	err = s.queryBeforeBatch(func() error {
		s.ensureServerOut()
		s.serverConn.Statements.Remove(stmt.id)
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, stmt.name)
		s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S', stmt: stmt})
		return s.sendSyncAndWait()
	})
	return resultTypeChangedResponse, err
}

// queueFailingMessage has the server fail a message about a statement that must not be run:
// by its rules for the rest of the batch and the transaction.
func (s *session) queueFailingMessage(st *step, msg []byte) {
	if st.typ == wire.Describe {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, missingStatementName)
		return
	}
	portal, rest, _ := wire.CString(wire.Body(msg))
	_, rest, _ = wire.CString(rest)
	s.serverOut = append(wire.AppendBindHead(s.serverOut, portal, missingStatementName, len(rest)), rest...)
}

// queueDescribe asks for the result type of a statement, after its Parse. name is the client's name for
// it if that Parse is the client's.
func (s *session) queueDescribe(stmt *statement, name string) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, stmt.name)
	s.cycle.addInternalStep(step{typ: wire.Describe, targetType: 'S', stmt: stmt, name: name})
}

// recordResultType takes the result type of a statement from the server's answer to our
// Describe: RowDescription or NoData.
func (s *session) recordResultType(st *step, msg []byte) {
	result := parseResultType(msg)
	s.cycle.resultType = result
	if !st.stmt.resultType.CompareAndSwap(nil, &result) && *st.stmt.resultType.Load() != result && !s.cycle.internal {
		s.splitSharedStatement(st.stmt, st.name, result)
		return
	}
	if msg[0] == wire.NoData {
		params := s.cycle.paramDescription
		st.stmt.paramDescription.CompareAndSwap(nil, &params)
	}
}

// parseResultType is what a RowDescription says of a result type, as far as a prepared
// statement must keep it (equalTupleDescs in access/common/tupdesc.c): names,
// types and their modifiers, but not which table the columns are from.
func parseResultType(msg []byte) string {
	var kept []byte
	body := wire.Body(msg)
	if len(body) < 2 {
		return "" // NoData
	}
	for body = body[2:]; ; {
		name, rest, ok := wire.CString(body)
		if !ok || len(rest) < 18 {
			return string(kept)
		}
		kept = append(append(kept, name...), 0)
		kept = append(kept, rest[6:10]...)  // type
		kept = append(kept, rest[12:16]...) // its modifier
		body = rest[18:]
	}
}
