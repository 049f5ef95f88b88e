package session

import (
	"crypto/sha256"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A prepared statement must keep its original result type, because the client may rely on it. If
// DDL changes the type, PostgreSQL refuses to run the statement (RevalidateCachedQuery in
// utils/cache/plancache.c). A connection that first prepares the statement after the DDL cannot
// detect the change. So the proxy records the type, and compares it before such a connection runs
// the statement.

// missingStatementName is a statement name that exists on no connection, because IDs begin at 1.
const missingStatementName = statementPrefix + "0"

// resultTypeChangedResponse is PostgreSQL's ErrorResponse for a changed result type. pgjdbc and
// Rails recognize it by the routine name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// checkResultTypes prepares each of the batch's statements that is not yet prepared on the
// connection and that DDL may have affected. If a statement's result type has changed, the message
// that uses it is marked to fail.
func (s *session) checkResultTypes() error {
	c := &s.cycle
	if s.txnStatus == wire.Failed || s.serverConn.Statements.Own != nil {
		return nil
	}
	ddlCount := s.db.ChangeCount()
	for i, end := c.nextUnsent, s.endOfTypeChecks(); i < end; i++ {
		st := &c.steps[i]
		if st.form == formMalformed || st.stmt == nil || st.stmt.unnamed || st.stmt.ddlCount == ddlCount && !s.mayHaveTempObjects() || st.typ != wire.Bind && st.typ != wire.Describe {
			continue
		}
		oldType := st.stmt.resultType.Load()
		if oldType == nil || s.isPreparedOnConn(st.stmt, st.name) || c.isParsedInBatch(i) {
			continue
		}
		errResponse, err := s.prepareAndCompareResultType(st.stmt, st.name, *oldType)
		if err != nil {
			return err
		}
		c.steps[i].errorOverride = errResponse
	}
	return nil
}

// endOfTypeChecks returns the index of the first step whose result type is not checked ahead of the
// batch. That is one behind a LOCK, because a Parse takes the transaction's snapshot and locks.
func (s *session) endOfTypeChecks() int {
	c := &s.cycle
	for i := c.nextUnsent; i < len(c.steps) && c.class.Multi && s.txnStatus == wire.InTx; i++ {
		if st := &c.steps[i]; st.typ == wire.Bind && st.stmt != nil {
			if class, _, _ := s.readStatement(st.stmt, s.db.CatalogOrBuiltin()); class.Bare && class.Reason == route.ReasonLocking {
				return i
			}
		}
	}
	return len(c.steps)
}

// prepareAndCompareResultType prepares stmt on the held connection and compares its result type with
// oldType. If the statement must not run, it returns the ErrorResponse for the client.
func (s *session) prepareAndCompareResultType(stmt *statement, name, oldType string) (errResponse []byte, err error) {
	var newType string
	if err = s.prepareIfSettingsDiffer(stmt); err != nil {
		return nil, err
	}
	err = s.queryBeforeBatch(func() error {
		s.ensureServerWriteBuffer()
		s.ensurePrepared(s.serverConn, stmt, name)
		s.queueDescribe(stmt, "")
		err := s.sendSyncAndWait()
		newType, errResponse = s.cycle.resultType, s.cycle.errorResponse
		return err
	})
	switch {
	case err != nil || errResponse != nil && s.txnStatus == wire.Idle: // outside a transaction the error can be ignored here, because running the batch will raise it again
		return nil, err
	case errResponse != nil || newType == oldType:
		return errResponse, nil
	}
	err = s.queryBeforeBatch(func() error {
		s.ensureServerWriteBuffer()
		s.serverConn.Statements.Remove(stmt.id)
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, stmt.name)
		s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S', stmt: stmt})
		return s.sendSyncAndWait()
	})
	return resultTypeChangedResponse, err
}

// queueMessageThatFails replaces a Bind or Describe with one for a statement that does not exist. The
// server then skips the rest of the batch and aborts the transaction, as for any error.
func (s *session) queueMessageThatFails(st *step, msg []byte) {
	if st.typ == wire.Describe {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, missingStatementName)
		return
	}
	portal, rest, _ := wire.CString(wire.Body(msg))
	_, rest, _ = wire.CString(rest)
	s.serverOut = append(wire.AppendBindHead(s.serverOut, portal, missingStatementName, len(rest)), rest...)
}

// queueDescribe queues an internal Describe to get the result type of stmt. name is the client's
// name for the statement if the client sent the preceding Parse.
func (s *session) queueDescribe(stmt *statement, name string) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, stmt.name)
	s.cycle.trackInternalMessage(step{typ: wire.Describe, targetType: 'S', stmt: stmt, name: name})
}

// recordResultType stores a statement's result type from the RowDescription or NoData that responds
// to an internal Describe.
func (s *session) recordResultType(st *step, msg []byte) {
	result := shortenResultType(parseResultType(msg), st.stmt.body)
	s.cycle.resultType = result
	if !st.stmt.resultType.CompareAndSwap(nil, &result) && *st.stmt.resultType.Load() != result && !s.cycle.internal {
		s.handleChangedResultType(st.stmt, st.name, result)
		return
	}
	if msg[0] == wire.NoData {
		params := s.cycle.paramDescription
		st.stmt.paramDescription.CompareAndSwap(nil, &params)
	}
}

// parseResultType extracts from a RowDescription the parts that must not change for a prepared
// statement (equalTupleDescs in access/common/tupdesc.c): column names, types and type modifiers,
// but not the source tables.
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
		kept = append(kept, rest[6:10]...)  // type OID
		kept = append(kept, rest[12:16]...) // type modifier
		body = rest[18:]
	}
}

// shortenResultType replaces a result type by its hash if it is much longer than its statement. A short
// statement can have a result type of 100 kB, which the limits on stored statements do not count. Other
// result types stay whole, because an older process that takes over cannot compare a hash.
func shortenResultType(result string, body []byte) string {
	if len(result) <= 4<<10+2*len(body) {
		return result
	}
	sum := sha256.Sum256([]byte(result))
	return string(sum[:])
}
