package prepared

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A prepared statement keeps the types of its first Parse, because the client relies on them to encode parameters and decode
// rows. If DDL changes the result type, PostgreSQL refuses to run the statement (RevalidateCachedQuery in
// utils/cache/plancache.c). A connection that first prepares the statement after the DDL knows neither, so they are recorded here.

// types holds what the first Parse of a statement has fixed. Each field is nil or 0 until it is known.
type types struct {
	resultType       atomic.Pointer[string]
	inferredTypes    atomic.Pointer[string] // of the parameters, encoded as in a Parse message
	paramDescription atomic.Pointer[string] // the server's ParameterDescription, if there are no result rows
	database         atomic.Uint32          // OID of the database that those types belong to
}

const firstUserOID = 16384 // FirstNormalObjectId in access/transam.h

// A short statement can have a result type of 100 kB, which the limits on stored statements do not count. So a
// session keeps only this many result types of this size, and a hash of the others. It does not hash them all,
// because an older process that takes over cannot compare a hash.
const (
	maxWholeResultTypes = 256
	maxWholeResultType  = 8 << 10
)

// StoreTypes records the types that a server of a database has described, unless the statement has some. It reports whether the
// recorded ones are the same. count is the number of the session's statements.
func (st *Statement) StoreTypes(params, result string, database uint32, count int) (same bool) {
	if st.resultType.Load() == nil {
		kept := result
		if len(result) > sha256.Size && (len(result) > maxWholeResultType || count > maxWholeResultTypes) {
			kept = hashResultType(result)
		}
		storeOnce(&st.resultType, kept)
	}
	if recorded := *st.resultType.Load(); recorded != result && recorded != hashResultType(result) {
		return false
	}
	replaced := st.isFromOtherDatabase(database)
	return storeOnce(&st.inferredTypes, params) || replaced && withoutUserTypes(*st.inferredTypes.Load(), nil) == withoutUserTypes(params, nil)
}

// KeepsTypes is called when the client has described an unnamed statement. It reports whether its types are fixed by its Parse.
func (st *Statement) KeepsTypes() bool {
	st.Analyzed = route.IsAnalyzedAtParse(st.SQL())
	return st.Analyzed
}

// NeedsTypeCheck reports whether the result type must be compared after the proxy has prepared the statement again, which costs
// a round trip. Without known DDL, that is left out if there is no result. It is also left out for an unnamed statement, which
// some drivers describe and run in separate requests each time.
func (st *Statement) NeedsTypeCheck(ddlCount uint64) bool {
	result := st.resultType.Load()
	return st.Analyzed && (st.ddlCount != ddlCount || !st.Unnamed && (result == nil || *result != ""))
}

// StoreParamDescription records the ParameterDescription message of a statement that returns no rows.
func (st *Statement) StoreParamDescription(msg string) { st.paramDescription.CompareAndSwap(nil, &msg) }

// ParamDescription returns that message, or nil.
func (st *Statement) ParamDescription() *string { return st.paramDescription.Load() }

// ParseBody returns the body of a Parse that gives the statement the parameter types of its first one,
// on a connection to the given database.
func (st *Statement) ParseBody(database uint32) []byte {
	types := st.inferredTypes.Load()
	if types == nil || *types == string(st.parameterTypes()) {
		return st.Body
	}
	if st.isFromOtherDatabase(database) {
		return st.portableBody()
	}
	return append(append(slices.Clip(st.SQL()), 0), *types...)
}

// portableBody is like ParseBody, but leaves user-defined types for the server to infer again. Their
// OIDs differ in a database that has replaced the one of the first Parse.
func (st *Statement) portableBody() []byte {
	if types := st.inferredTypes.Load(); types != nil {
		return withBuiltinTypes(st.Body, *types)
	}
	return st.Body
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
func (st *Statement) isFromOtherDatabase(database uint32) bool {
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

func storeOnce(p *atomic.Pointer[string], value string) (same bool) {
	if p.Load() == nil {
		p.CompareAndSwap(nil, new(value))
	}
	return *p.Load() == value
}

// ResultTypeOf extracts from a RowDescription the parts that must not change for a prepared
// statement (equalTupleDescs in access/common/tupdesc.c): column names, types and type modifiers,
// but not the source tables.
func ResultTypeOf(msg []byte) string {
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

func hashResultType(result string) string {
	sum := sha256.Sum256([]byte(result))
	return string(sum[:])
}
