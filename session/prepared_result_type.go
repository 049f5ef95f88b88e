package session

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A prepared statement keeps the types of its first Parse, because the client relies on them to encode
// parameters and decode rows. If DDL changes the result type, PostgreSQL refuses to run the statement
// (RevalidateCachedQuery in utils/cache/plancache.c). A connection that first prepares the statement after
// the DDL knows neither. So the proxy records the types. It states the parameter types in its own Parse,
// and withholds the rest of the batch from the server until it has compared the result type. It does so
// even if it knows of no DDL, because its Parse may wait for the lock of a migration.

// missingStatementName is a statement name that exists on no connection, because IDs begin at 1.
const missingStatementName = statementPrefix + "0"

// resultTypeChangedResponse is PostgreSQL's ErrorResponse for a changed result type. pgjdbc and
// Rails recognize it by the routine name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// ParseBody returns the body of a Parse that gives the statement the parameter types of its first one,
// on a connection to the given database.
func (st *statement) ParseBody(database uint32) []byte {
	types := st.inferredTypes.Load()
	if types == nil || *types == string(st.parameterTypes()) {
		return st.body
	}
	if st.isFromOtherDatabase(database) {
		return st.portableBody()
	}
	return append(append(slices.Clip(st.SQL()), 0), *types...)
}

// portableBody is like ParseBody, but leaves user-defined types for the server to infer again. Their
// OIDs differ in a database that has replaced the one of the first Parse.
func (st *statement) portableBody() []byte {
	if types := st.inferredTypes.Load(); types != nil {
		return withBuiltinTypes(st.body, *types)
	}
	return st.body
}

// withBuiltinTypes adds the built-in ones of the inferred parameter types to the body of a Parse.
func withBuiltinTypes(body []byte, inferred string) []byte {
	_, declared, _ := wire.CString(body)
	types := withoutUserTypes(inferred, declared)
	if types == string(declared) {
		return body
	}
	return append(slices.Clip(body[:len(body)-len(declared)]), types...)
}

// isFromOtherDatabase reports whether the statement's types are known to belong to another database. The first
// call records the database that they belong to.
func (st *statement) isFromOtherDatabase(database uint32) bool {
	st.database.CompareAndSwap(0, database)
	return database != 0 && st.database.Load() != database
}

// withoutUserTypes replaces each user-defined type by the declared one, or by 0. Both lists are encoded as in
// a Parse message.
func withoutUserTypes(types string, declared []byte) string {
	list := []byte(types)
	for i := 2; i+4 <= len(list); i += 4 {
		if oid := list[i : i+4]; binary.BigEndian.Uint32(oid) >= firstUserOID {
			clear(oid)
			copy(oid, declared[min(i, len(declared)):])
		}
	}
	return string(list)
}

// mustCheckResultType reports whether the proxy's own Parse of stmt needs a check, which costs a round trip.
// Without known DDL, it is left out if there is no result. It is also left out for an unnamed statement,
// which some drivers describe and run in separate requests each time.
func (s *session) mustCheckResultType(stmt *statement) bool {
	result := stmt.resultType.Load()
	return stmt.analyzed && (stmt.ddlCount != s.db.ChangeCount() || !stmt.unnamed && (result == nil || *result != ""))
}

// queueResultTypeCheck follows the proxy's own Parse of stmt, under the given name on the server, with a Describe
// if it needs a check. No later message is sent before the response has arrived.
func (s *session) queueResultTypeCheck(name string, stmt *statement) {
	c := &s.cycle
	if !s.mustCheckResultType(stmt) {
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
	failing := wire.AppendTarget(wire.AppendTarget(nil, wire.Close, missingStatementName), wire.Describe, missingStatementName)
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
	return st != nil && st.typ == wire.Describe && st.stmt != nil && (st.action == actionConsume || st.stmt.unnamed)
}

// recordTypes stores a statement's types when the RowDescription or NoData for its Describe arrives. It
// returns false if st awaits another response.
func (s *session) recordTypes(st *step, msg []byte) (done bool) {
	stmt, description := st.stmt, s.cycle.paramDescription
	if stmt.unnamed && st.action != actionConsume {
		if stmt.analyzed = route.IsAnalyzedAtParse(stmt.SQL()); !stmt.analyzed {
			return true
		}
	}
	params, result := description[min(wire.HeaderLen, len(description)):], parseResultType(msg)
	// The result of FETCH or EXECUTE may change, because the server does not fix it at the Parse.
	switch changed := !s.storeTypes(stmt, params, result) && stmt.analyzed; {
	case changed && st.purpose == purposeCheckResultType:
		s.failResultTypeCheck(st)
		return false
	case changed && !stmt.unnamed:
		s.handleChangedTypes(stmt, st.name, params, result)
	case msg[0] == wire.NoData && !stmt.unnamed:
		stmt.paramDescription.CompareAndSwap(nil, &description)
	}
	return true
}

// storeTypes records the statement's types unless it has some, and reports whether the recorded ones are the same.
func (s *session) storeTypes(st *statement, params, result string) (same bool) {
	if st.resultType.Load() == nil {
		storeOnce(&st.resultType, s.resultTypeToStore(result))
	}
	if recorded := *st.resultType.Load(); recorded != result && recorded != hashResultType(result) {
		return false
	}
	replaced := st.isFromOtherDatabase(s.serverConn.DatabaseOID)
	return storeOnce(&st.inferredTypes, params) || replaced && withoutUserTypes(*st.inferredTypes.Load(), nil) == withoutUserTypes(params, nil)
}

func storeOnce(p *atomic.Pointer[string], value string) (same bool) {
	if p.Load() == nil {
		p.CompareAndSwap(nil, new(value))
	}
	return *p.Load() == value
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

// A short statement can have a result type of 100 kB, which the limits on stored statements do not count. So a
// session keeps only this many result types of this size, and a hash of the others. It does not hash them all,
// because an older process that takes over cannot compare a hash.
const (
	maxWholeResultTypes = 256
	maxWholeResultType  = 8 << 10
)

func (s *session) resultTypeToStore(result string) string {
	if len(result) <= sha256.Size || len(result) <= maxWholeResultType && len(s.statements) <= maxWholeResultTypes {
		return result
	}
	return hashResultType(result)
}

func hashResultType(result string) string {
	sum := sha256.Sum256([]byte(result))
	return string(sum[:])
}
