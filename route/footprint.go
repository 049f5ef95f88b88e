package route

import (
	"slices"
	"strings"
)

// Footprint is the set of relations that a read names: tables, views and inheritance parents. It
// omits tables that are read indirectly, through a view, a policy or an inheritance parent. Code
// that tracks writes must therefore record a write to such a table also under the names of the
// relations through which it is read.
//
// The zero value stands for the whole database. It is the footprint of every statement that may
// read a table without naming it, and of every statement that reads the system catalogs.
type Footprint struct {
	Keys  [23]uint16 // the first Count elements are hashes of relation names, in ascending order
	Count uint8
	Known bool
}

// RelationKey returns a 16-bit hash of an unqualified relation name. Different names may have the
// same hash.
func RelationKey(name string) uint16 { return relationKey(name) }

// relationKey is 32-bit FNV-1a, folded to 16 bits.
func relationKey[T string | []byte](name T) uint16 {
	hash := uint32(2166136261)
	for i := range len(name) {
		hash = (hash ^ uint32(name[i])) * 16777619
	}
	return uint16(hash>>16 ^ hash)
}

// LargeObjects returns the footprint of a call that reads large objects and nothing else.
func LargeObjects() Footprint {
	f := Footprint{Known: true}
	f.add(RelationKey("pg_largeobject"))
	f.add(RelationKey("pg_largeobject_metadata"))
	return f
}

// Union returns the set of the relations that are in f or in g.
func (f Footprint) Union(g Footprint) Footprint {
	if !g.Known {
		return Footprint{}
	}
	for _, key := range g.Keys[:g.Count] {
		f.add(key)
	}
	return f
}

// add inserts the hash of a relation name. If the set is full, it becomes the zero Footprint, which
// stands for all tables of the database.
func (f *Footprint) add(key uint16) {
	i, found := slices.BinarySearch(f.Keys[:f.Count], key)
	switch {
	case found || !f.Known:
	case int(f.Count) == len(f.Keys):
		*f = Footprint{}
	default:
		copy(f.Keys[i+1:], f.Keys[i:f.Count])
		f.Keys[i] = key
		f.Count++
	}
}

// recordTableRead records that the statement reads the named relation. The name must already be
// unquoted or lower-cased.
func (w *sqlClassifier) recordTableRead(name []byte) {
	if len(name) >= len(systemPrefix) && string(name[:len(systemPrefix)]) == systemPrefix {
		w.class.Footprint = Footprint{}
	} else if !w.definitionText {
		w.class.Footprint.add(relationKey(name))
	}
}

// systemPrefix begins the names of all system catalogs and system views.
const systemPrefix = "pg_"

// readsOnlyKnownTables reports whether the footprint of the statement that was just read is complete.
func (w *sqlClassifier) readsOnlyKnownTables() bool {
	c := &w.class
	if w.onlyQueries && !c.Dynamic && !c.Unreplicated && c.Pin == PinNone { // the Catalog knows all that it calls
		return true
	}
	switch c.Reason {
	case ReasonRead, ReasonTransaction, ReasonSavepoint, ReasonSetting, ReasonOwn:
		return true
	case ReasonCursor:
		return c.Opens
	case ReasonNodeSpecific:
		return c.Bare // true for SHOW, which reads no table
	default:
		return c.SetsOnly
	}
}

// extensionFunctionReadsTables reports whether an IMMUTABLE function of the extensions that only
// compute values (see catalog.sql) reads users' tables all the same: those named in its arguments,
// or those that a callback or an expression in its arguments reads. An extension's own tables, such
// as spatial_ref_sys, need no entry, because a write to them counts for the whole database.
func extensionFunctionReadsTables(function string) bool {
	return strings.Contains(function, "standardize_address") || strings.Contains(function, "st_mapalgebra")
}

// builtinMayReadStoredData reports whether a built-in function may read large objects, transaction status or
// system catalogs. Catalog lookups that only resolve types do not count. Function names are matched
// by pattern, so that functions of later PostgreSQL releases are covered.
func builtinMayReadStoredData(function string) bool {
	switch function {
	case "pg_typeof", "pg_sleep", "pg_sleep_for", "pg_sleep_until", "pg_size_pretty", "pg_size_bytes", "pg_client_encoding":
		return false
	case "mxid_age", "row_security_active", "ts_debug":
		return true
	}
	for _, prefix := range []string{systemPrefix, "lo_", "txid_", "has_", "to_reg"} {
		if strings.HasPrefix(function, prefix) {
			return true
		}
	}
	return strings.HasSuffix(function, "_description")
}
