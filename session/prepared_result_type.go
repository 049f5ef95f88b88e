package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A statement keeps the types of its first Parse (package prepared). The proxy states the parameter types in its own Parse,
// and withholds the rest of the batch from the server until it has compared the result type. It does so
// even if it knows of no DDL, because its Parse may wait for the lock of a migration.

// resultTypeChangedResponse is PostgreSQL's ErrorResponse for a changed result type. pgjdbc and
// Rails recognize it by the routine name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// queueResultTypeCheck follows the proxy's own Parse of stmt, under the given name on the server, with a Describe
// if it needs a check. No later message is sent before the response has arrived.
func (s *session) queueResultTypeCheck(name string, stmt *prepared.Statement) {
	c := &s.cycle
	if !stmt.NeedsTypeCheck(s.db.ChangeCount()) {
		return
	}
	s.serverOut = wire.AppendEmpty(wire.AppendTarget(s.serverOut, wire.Describe, name), wire.Flush)
	c.trackInternalMessage(step{typ: wire.Describe, targetType: 'S', stmt: stmt, name: name, purpose: purposeCheckResultType, off: c.sentBytes + len(s.serverOut)})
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

// failResultTypeCheck puts two messages in front of the withheld ones: a Close of a name, and a Describe of
// it that therefore fails. st awaits that error. The server then skips the rest of the batch and aborts the
// transaction, as for any error.
func (s *session) failResultTypeCheck(st *step) {
	failing := wire.AppendTarget(wire.AppendTarget(nil, wire.Close, prepared.MissingName), wire.Describe, prepared.MissingName)
	s.ensureServerWriteBuffer()
	c := &s.cycle
	s.serverOut, st.errorOverride = slices.Insert(s.serverOut, st.off-c.sentBytes, failing...), resultTypeChangedResponse
	for i := c.nextPending; i < len(c.steps); i++ { // st, and the checks behind it
		if c.steps[i].purpose == purposeCheckResultType {
			c.steps[i].off += len(failing)
		}
	}
}

// queueDescribe queues an internal Describe to get a statement's types after the client's Parse. name is the
// statement's name on the server.
func (s *session) queueDescribe(name string, parse step) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, name)
	s.cycle.trackInternalMessage(step{typ: wire.Describe, targetType: 'S', stmt: parse.stmt, name: parse.name})
}

// recordsTypes reports whether st is a Describe from which the proxy learns a statement's types. The proxy
// describes each named statement itself. For an unnamed one, it learns them only if the client does.
func (st *step) recordsTypes() bool {
	return st != nil && st.typ == wire.Describe && st.stmt != nil && (st.action == actionConsume || st.stmt.Unnamed)
}

// recordTypes stores a statement's types when the RowDescription or NoData for its Describe arrives. It
// returns false if st awaits another response.
func (s *session) recordTypes(st *step, msg []byte) (done bool) {
	stmt, description := st.stmt, s.cycle.paramDescription
	if stmt.Unnamed && st.action != actionConsume && !stmt.KeepsTypes() {
		return true
	}
	params, result := description[min(wire.HeaderLen, len(description)):], prepared.ResultTypeOf(msg)
	// The result of FETCH or EXECUTE may change, because the server does not fix it at the Parse.
	switch changed := !stmt.StoreTypes(params, result, s.serverConn.DatabaseOID, s.statements.Len()) && stmt.Analyzed; {
	case changed && st.purpose == purposeCheckResultType:
		s.failResultTypeCheck(st)
		return false
	case changed && !stmt.Unnamed:
		s.handleChangedTypes(stmt, st.name, params, result)
	case msg[0] == wire.NoData && !stmt.Unnamed:
		stmt.StoreParamDescription(description)
	}
	return true
}
