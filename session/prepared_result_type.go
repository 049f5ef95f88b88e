package session

import (
	"crypto/sha256"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A prepared statement must keep its original result type, because the client may rely on it. If
// DDL changes the type, PostgreSQL refuses to run the statement (RevalidateCachedQuery in
// utils/cache/plancache.c). A connection that first prepares the statement after the DDL cannot
// detect the change. So the proxy records the type, and compares it before such a connection runs
// the statement. The Parse and its Describe stay at the statement's place in the batch, because earlier
// messages may set the search path or take a lock. The proxy withholds the rest of the batch from the
// server until it has the description.

// missingStatementName is a statement name that exists on no connection, because IDs begin at 1.
const missingStatementName = statementPrefix + "0"

// resultTypeChangedResponse is PostgreSQL's ErrorResponse for a changed result type. pgjdbc and
// Rails recognize it by the routine name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// resultTypeMayHaveChanged reports whether the proxy knows of a reason why a Parse of stmt that is queued
// now could give another result type than the recorded one.
func (s *session) resultTypeMayHaveChanged(stmt *statement) bool {
	return stmt.resultType.Load() != nil && (stmt.ddlCount != s.db.ChangeCount() || s.ranDDL || s.mayHaveTempObjects() || s.hasLocalSettings ||
		mayAffectLaterParsing(&s.cycle.class) && s.cycle.hasQueuedExecute())
}

// queueResultTypeCheck queues a Describe of stmt. No later message is sent before its response has arrived.
func (s *session) queueResultTypeCheck(stmt *statement) {
	c := &s.cycle
	s.serverOut = wire.AppendEmpty(wire.AppendTarget(s.serverOut, wire.Describe, stmt.name), wire.Flush)
	c.trackInternalMessage(step{typ: wire.Describe, targetType: 'S', stmt: stmt, purpose: purposeCheckResultType, off: c.sentBytes + len(s.serverOut)})
	c.checksResultTypes = true
}

// sendableOutput returns the part of the output for the server that no check of a result type withholds.
func (s *session) sendableOutput() []byte {
	c := &s.cycle
	if !c.checksResultTypes {
		return s.serverOut
	}
	for i := c.nextPending; i < len(c.steps); i++ {
		if st := &c.steps[i]; st.purpose == purposeCheckResultType {
			return s.serverOut[:st.off-c.sentBytes]
		}
	}
	c.checksResultTypes = false
	return s.serverOut
}

// failResultTypeCheck puts a message that fails in front of the withheld ones, and makes st await its
// error. The server then skips the rest of the batch and aborts the transaction, as for any error.
func (s *session) failResultTypeCheck(st *step) {
	s.serverConn.Statements.Expire(st.stmt.id)
	failing := wire.AppendTarget(nil, wire.Describe, missingStatementName)
	s.ensureServerWriteBuffer()
	s.serverOut = slices.Insert(s.serverOut, st.off-s.cycle.sentBytes, failing...)
	st.off, st.errorOverride = st.off+len(failing), resultTypeChangedResponse
}

// queueDescribe queues an internal Describe to get the result type of stmt. name is the client's
// name for the statement if the client sent the preceding Parse.
func (s *session) queueDescribe(stmt *statement, name string) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, stmt.name)
	s.cycle.trackInternalMessage(step{typ: wire.Describe, targetType: 'S', stmt: stmt, name: name})
}

// recordResultType stores a statement's result type from the RowDescription or NoData that responds
// to an internal Describe. It returns false if st awaits another response.
func (s *session) recordResultType(st *step, msg []byte) (done bool) {
	result := shortenResultType(parseResultType(msg), st.stmt.body)
	switch changed := !st.stmt.resultType.CompareAndSwap(nil, &result) && *st.stmt.resultType.Load() != result; {
	case changed && st.purpose == purposeCheckResultType:
		s.failResultTypeCheck(st)
		return false
	case changed:
		s.handleChangedResultType(st.stmt, st.name, result)
		return true
	}
	if msg[0] == wire.NoData {
		params := s.cycle.paramDescription
		st.stmt.paramDescription.CompareAndSwap(nil, &params)
	}
	return true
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
