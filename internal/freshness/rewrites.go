package freshness

import (
	"maps"
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// A rewrite is a commit that has changed the rows of a table under an ACCESS EXCLUSIVE lock: by giving it a new file, as TRUNCATE,
// VACUUM FULL and some forms of ALTER TABLE do, or by writing to it. It would have had to wait for every open transaction that had
// read the table on the same server. Dropping a table counts too, but only for reads that name it. DDL that changes no row does not.
//
// A rewrite is found only if the database has a relation map with that table. An outdated map will do.

// rewrites holds the end of the last rewrite of each table of one database.
type rewrites struct {
	lastOrDrop, last monotonicLSN

	mu    sync.Mutex
	byKey map[uint16]lsn.LSN // by route.RelationKey
}

// reset is called when a stream begins, whose LSNs may not be comparable with earlier ones.
func (r *rewrites) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastOrDrop.at.Store(0)
	r.last.at.Store(0)
	r.byKey = nil
}

func (t *Tracker) recordRewrites(c *wal.Commit) {
	if d := t.byOID[c.Database]; d != nil && len(c.Locked)+len(c.Dropped) > 0 {
		d.rewrites.record(d.binding.Load(), c)
	}
}

func (r *rewrites) record(b *databaseCommitLSNs, c *wal.Commit) {
	m, locked := b.relations, make(map[uint16]bool)
	for _, oid := range c.Locked {
		if key, isTable := m.tableKeys[oid]; isTable {
			locked[key] = true
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// changed returns the relations that a change of a file has rewritten.
	changed := func(number uint32, dropped bool) []uint16 {
		switch f := m.files[number]; {
		case f.kind == tableFile && (dropped || slices.ContainsFunc(m.relationKeys(f), func(key uint16) bool { return locked[key] })):
			return m.relationKeys(f)
		case f.kind == wholeDatabaseFile: // the map does not tell its table
			return slices.Collect(maps.Keys(locked))
		case f.kind == unmappedFile && b.outdated: // it may be the file that an earlier rewrite has given a table
			return slices.DeleteFunc(slices.Collect(maps.Keys(locked)), func(key uint16) bool { return r.byKey[key] <= b.mappedAt })
		}
		return nil
	}
	for _, file := range c.Dropped {
		r.raiseLocked(changed(file.Number, true), c.End, c.CreatesStorage)
	}
	for i := range c.Changes {
		if c.Changes[i].Database != 0 {
			r.raiseLocked(changed(c.Changes[i].Number, false), c.End, true)
		}
	}
}

func (r *rewrites) raiseLocked(keys []uint16, at lsn.LSN, stillExists bool) {
	if len(keys) == 0 {
		return
	}
	if r.byKey == nil {
		r.byKey = make(map[uint16]lsn.LSN)
	}
	for _, key := range keys {
		r.byKey[key] = at
	}
	if r.lastOrDrop.raise(at); stillExists {
		r.last.raise(at)
	}
}

// LastRewriteOrDrop returns the end of the last commit that has rewritten or dropped a table, or 0.
func (d *Database) LastRewriteOrDrop() lsn.LSN { return d.rewrites.lastOrDrop.get() }

// LastRewrite returns the end of the last commit that has rewritten a table, or 0.
func (d *Database) LastRewrite() lsn.LSN { return d.rewrites.last.get() }

// LastRewriteOf is like LastRewriteOrDrop, for the relations whose name has a given route.RelationKey, and the tables that are
// read through them.
func (d *Database) LastRewriteOf(key uint16) lsn.LSN {
	d.rewrites.mu.Lock()
	defer d.rewrites.mu.Unlock()
	return d.rewrites.byKey[key]
}

// MayReadAnyTable reports whether the relation map shows that a relation with that key may read tables that it does not know.
func (d *Database) MayReadAnyTable(key uint16) bool {
	b := d.binding.Load()
	return b != nil && b.relations.hasUnknownDependencies(key)
}
