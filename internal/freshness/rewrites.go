package freshness

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// A rewrite is a commit that has changed the rows of a table under an ACCESS EXCLUSIVE lock: by giving it a new file, as TRUNCATE,
// VACUUM FULL and some forms of ALTER TABLE do, by writing to it, or by filling a new table that may replace it. It would have had to
// wait for every open transaction that had read the table on the same server. Dropping a table counts too, but only for reads that
// name it. DDL that changes no row does not.
//
// A rewrite is found only if the database has had a relation map with that table. The map need not be current.

// rewrites holds the end of the last rewrite of each table of one database.
type rewrites struct {
	lastOrDrop, last monotonicLSN
	// binding has the last relation map of the stream. It stays after the tracker has dropped that map, because a follower
	// can take long to provide the next.
	binding atomic.Pointer[databaseCommitLSNs]

	mu    sync.Mutex
	byKey map[uint16]lsn.LSN // by route.RelationKey
}

// reset is called when a stream begins, whose LSNs may not be comparable with earlier ones.
func (r *rewrites) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastOrDrop.at.Store(0)
	r.last.at.Store(0)
	r.binding.Store(nil)
	r.byKey = nil
}

func (t *Tracker) recordRewrites(c *wal.Commit) {
	if len(c.Locked)+len(c.Dropped) == 0 {
		return
	}
	for _, d := range t.databases {
		if b := d.rewrites.binding.Load(); b != nil && b.oid == c.Database {
			d.rewrites.record(b, b.outdated || b != d.binding.Load(), c)
		}
	}
}

func (r *rewrites) record(b *databaseCommitLSNs, outdated bool, c *wal.Commit) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m, locked := b.relations, make(map[uint16]bool)
	var viaLocked, viaRewritten []uint16 // the locked tables with their readers: all, and those whose file is newer than the map
	for _, oid := range c.Locked {
		if t, isTable := m.tables[oid]; isTable {
			locked[t.key] = true
			viaLocked = append(append(viaLocked, t.key), m.relationKeys(t.readers)...)
			if outdated && r.byKey[t.key] > b.mappedAt {
				viaRewritten = append(append(viaRewritten, t.key), m.relationKeys(t.readers)...)
			}
		}
	}
	// The map does not tell the table of some files. Each list is raised once, because a commit can have thousands of them.
	var anyLocked, anyRewritten, stillExists bool
	changed := func(number uint32, dropped, hasNewRows bool) {
		exists := !dropped || c.CreatesStorage
		switch f := m.files[number]; {
		case f.kind == tableFile && (dropped || slices.ContainsFunc(m.relationKeys(f), func(key uint16) bool { return locked[key] })):
			r.raiseLocked(m.relationKeys(f), c.End, exists)
		case f.kind == wholeDatabaseFile,
			f.kind == unmappedFile && hasNewRows && c.CreatesStorage: // a copy that may take a locked table's name or place
			anyLocked, stillExists = true, stillExists || exists
		case f.kind == unmappedFile:
			anyRewritten, stillExists = true, stillExists || exists
		}
	}
	for _, file := range c.Dropped {
		changed(file.Number, true, false)
	}
	for i := range c.Changes {
		if change := &c.Changes[i]; change.Database != 0 {
			changed(change.Number, false, change.Inserts > 0)
		}
	}
	if anyLocked {
		r.raiseLocked(viaLocked, c.End, stillExists)
	} else if anyRewritten {
		r.raiseLocked(viaRewritten, c.End, stillExists)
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
	b := d.rewrites.binding.Load()
	return b != nil && b.relations.hasUnknownDependencies(key)
}

// DetectsRewrites reports whether the stream is running, and the database has had a relation map since it began.
func (d *Database) DetectsRewrites() bool {
	b := d.rewrites.binding.Load()
	return b != nil && b.run == d.tracker.run.Load()
}
