package txn

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

// On a direct connection, a read keeps an ACCESS SHARE lock on its tables until its transaction ends, so nobody can rewrite
// them in the meantime. A read of a deferred transaction keeps no lock. The transaction instead remembers its tables, and fails
// if one of them turns out to have been rewritten since.

// maxTables limits the tables that are remembered by name. A transaction with more counts as having read all.
const maxTables = 256

// tablesRead is the set of tables that a transaction has read without keeping their locks.
type tablesRead struct {
	named    []tableRead
	first    lsn.LSN // of the first read
	anySince lsn.LSN // of the first read whose tables are not known; 0 if there is none
}

type tableRead struct {
	key   uint16 // route.RelationKey
	since lsn.LSN
}

// RecordRead records a read of a deferred transaction. Rewrites that end after since, which must not be 0, may be later than
// the read.
func (r *Record) RecordRead(tables *route.Footprint, since lsn.LSN) {
	t := &r.tables
	if tables.Known && tables.Count == 0 {
		return
	}
	if t.first == 0 || since < t.first {
		t.first = since
	}
	known := tables.Known && len(t.named)+int(tables.Count) <= maxTables
	if !known {
		if t.anySince == 0 {
			t.anySince = since
		}
		return
	}
	for _, key := range tables.Keys[:tables.Count] {
		if !slices.ContainsFunc(t.named, func(read tableRead) bool { return read.key == key }) {
			t.named = append(t.named, tableRead{key, since})
		}
	}
}

// HasUnlockedTables reports whether the transaction has read tables without keeping their locks.
func (t *Txn) HasUnlockedTables() bool { return t.record != nil && t.record.tables.first != 0 }

// Rewrites tells when the tables of a database were last rewritten. Each result is the end of that commit, or 0.
type Rewrites interface {
	// LastRewriteOrDrop is at least as late as the other results. It must be cheap.
	LastRewriteOrDrop() lsn.LSN
	// LastRewrite is for any table.
	LastRewrite() lsn.LSN
	// LastRewriteOf is for the relations with a name, and for the tables that are known to be read through them.
	LastRewriteOf(key uint16) lsn.LSN
	// MayReadAnyTable reports whether a read of a relation with that name may also read tables that are not known.
	MayReadAnyTable(key uint16) bool
}

// Conflict says whether a table was rewritten after the transaction had read it.
type Conflict uint8

// The values of Conflict.
const (
	NoConflict       Conflict = iota
	PossibleConflict          // some table was, and not all that the transaction has read are known
	CertainConflict
)

// FindConflict compares the tables of RecordRead with the rewrites that are known so far.
func (t *Txn) FindConflict(w Rewrites) Conflict {
	if !t.HasUnlockedTables() || w.LastRewriteOrDrop() <= t.record.tables.first {
		return NoConflict
	}
	read, last, found := &t.record.tables, w.LastRewrite(), NoConflict
	if read.anySince != 0 && last > read.anySince {
		found = PossibleConflict
	}
	for _, table := range read.named {
		if w.LastRewriteOf(table.key) > table.since {
			return CertainConflict
		}
		if last > table.since && w.MayReadAnyTable(table.key) {
			found = PossibleConflict
		}
	}
	return found
}
