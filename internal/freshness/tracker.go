package freshness

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// Observer receives the events of one database. Its methods are called with the Tracker's lock
// held, and before the decoded position advances beyond the commit that caused the event. They must
// not block or call the Tracker.
type Observer interface {
	// CatalogChanged reports that the catalog may have changed at or before a WAL position. xid is
	// the transaction that changed it, or 0 if that is not known.
	CatalogChanged(at lsn.Position, xid uint32)
	// TemporaryChanged reports a catalog write that concerns no permanent table, view or function.
	TemporaryChanged()
	// MapNeeded reports that the database's map from files to tables is missing or outdated, and
	// must be loaded.
	MapNeeded()
}

// Scope is the set of tables that a commit is assumed to have changed.
type Scope uint8

// The scopes, from narrow to wide.
const (
	ScopeNone     Scope = iota // no table: an empty commit, temporary tables, statistics, large objects
	ScopeTables                // the tables that the commit wrote
	ScopeDatabase              // every table of the commit's database
	ScopeCluster               // every table of every database
	ScopeCount
)

func (s Scope) String() string { return [...]string{"none", "tables", "database", "cluster"}[s] }

// Tracker follows the commits of one cluster. Its zero value is ready to use. One goroutine calls Start, Record,
// Advance and Stop; any goroutine may call the other methods.
type Tracker struct {
	run atomic.Pointer[streamState] // nil while there is no stream

	mu        sync.Mutex
	databases []*Database
	byOID     map[uint32]*Database // the databases whose OID is known
	shared    map[uint32]fileKind  // the files of shared catalogs, by file number, as of the latest load
	backlog   commitBacklog
	stat      Stat
}

// Stat holds a Tracker's counters.
type Stat struct {
	Commits        [ScopeCount]uint64
	CatalogChanges uint64 // number of catalog changes detected in the WAL
	MapLoads       uint64
	Mapped         int // number of databases whose map from files to tables is up to date
}

// Stat returns the counters.
func (t *Tracker) Stat() Stat {
	t.mu.Lock()
	defer t.mu.Unlock()
	stat := t.stat
	for _, d := range t.byOID {
		if !d.binding.Load().outdated {
			stat.Mapped++
		}
	}
	return stat
}

// NewDatabase starts to track a database. The database's OID is not known until its first map from
// files to tables is installed.
func (t *Tracker) NewDatabase(o Observer) *Database {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &Database{tracker: t, observer: o}
	if r := t.run.Load(); r != nil {
		d.reported = r.last.get()
	}
	t.databases = append(t.databases, d)
	return d
}

// Decoded returns a position up to which all commits have been recorded. It is zero while there is no stream.
func (t *Tracker) Decoded() lsn.Position {
	r := t.run.Load()
	if r == nil {
		return lsn.Position{}
	}
	return lsn.Position{Timeline: r.timeline, LSN: r.decoded.get()}
}

// Start tells the tracker that a WAL stream has begun, and will report every commit that ends after
// the given position. Every table and catalog is assumed to have changed at that position.
func (t *Tracker) Start(at lsn.Position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &streamState{timeline: at.Timeline}
	r.clusterWide.raise(at.LSN)
	r.last.raise(at.LSN)
	r.decoded.raise(at.LSN)
	t.shared = nil
	for _, d := range t.databases {
		d.rewrites.reset()
	}
	t.invalidateAllCatalogs(at, 0)
	t.run.Store(r)
}

// Stop ends the stream.
func (t *Tracker) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.run.Store(nil)
	t.dropAllRelationMaps(0)
}

// Advance publishes that all commits up to a position have been recorded.
func (t *Tracker) Advance(to lsn.LSN) { t.run.Load().decoded.raise(to) }

// Record processes the next commit of the stream.
func (t *Tracker) Record(c *wal.Commit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.run.Load()
	r.last.raise(c.End)
	if c.InPlace {
		for i := range c.Changes {
			t.recordPageWrite(r, c, c.Changes[i].File)
		}
		return
	}
	t.recordRewrites(c) // first, because it must see the relation map as it was before this commit
	scope := max(t.recordCommitForCluster(r, c), t.recordCommitForDatabase(r, c))
	if scope == ScopeCluster {
		r.clusterWide.raise(c.End)
	}
	t.stat.Commits[scope]++
}

// recordPageWrite records a write that takes effect without a commit. In a catalog it changes
// only statistics and hints, and is therefore not DDL.
func (t *Tracker) recordPageWrite(r *streamState, c *wal.Commit, file wal.File) {
	if file.Database == 0 {
		r.shared.raise(c.End)
		return
	}
	d := t.byOID[file.Database]
	if d == nil {
		t.backlog.addCommit(file.Database, c)
		return
	}
	b := d.binding.Load()
	switch kind := b.relations.files[file.Number].kind; {
	case b.outdated:
		b.last.raise(c.End)
		b.databaseWide.raise(c.End)
		t.backlog.addCommit(file.Database, c)
	case kind == unmappedFile, kind == indexFile:
		// Nothing can read a file that a current map lacks: the commit that makes it part of a
		// relation is still to come, and counts as DDL. An index changes no result by itself.
	default:
		b.last.raise(c.End)
		b.recordFileWrite(file.Number, c.End)
	}
}

// recordCommitForCluster records a commit's writes to shared catalogs, and its unknown changes,
// which may affect all databases. It returns the scope of these changes.
func (t *Tracker) recordCommitForCluster(r *streamState, c *wal.Commit) Scope {
	at := lsn.Position{Timeline: r.timeline, LSN: c.End}
	scope := ScopeNone
	if c.Incomplete {
		// All DDL sends cache invalidation messages, and the commit record lists them. So DDL is
		// detected even if the transaction's other records were missed.
		if scope = ScopeCluster; c.Invalidates {
			t.invalidateAllCatalogs(at, c.XID)
			return scope
		}
	}
	for i := range c.Changes {
		change := &c.Changes[i]
		if change.Database != 0 {
			continue
		}
		r.shared.raise(c.End)
		switch kind := t.shared[change.Number]; {
		case kind == ignoredFile, kind == indexFile:
			continue
		case kind == unmappedFile, kind == databaseCatalog && (change.Updates > 0 || change.Deletes > 0):
			t.dropAllRelationMaps(c.End) // a database name may now belong to a different database
		}
		scope = ScopeCluster
	}
	return scope
}

// recordCommitForDatabase records a commit's table writes and DDL in the transaction's own database.
// It returns the scope of these changes.
func (t *Tracker) recordCommitForDatabase(r *streamState, c *wal.Commit) Scope {
	oid := c.Database
	if i := slices.IndexFunc(c.Changes, func(x wal.Change) bool { return x.Database != 0 }); i >= 0 {
		oid = c.Changes[i].Database
	} else if !isEvidentDDL(c) {
		return ScopeNone
	}
	if oid == 0 || slices.ContainsFunc(c.Changes, func(x wal.Change) bool { return x.Database != 0 && x.Database != oid }) {
		// PostgreSQL itself writes neither: files of no known database, or of two databases.
		t.invalidateAllCatalogs(lsn.Position{Timeline: r.timeline, LSN: c.End}, c.XID)
		return ScopeCluster
	}
	d := t.byOID[oid]
	if d == nil {
		t.backlog.addCommit(oid, c)
		return ScopeDatabase
	}
	b := d.binding.Load()
	b.last.raise(c.End)
	switch b.relations.classifyCommit(c, &b.created, b.outdated) {
	case definitionChange:
		b.created.addObjects(c)
		b.lastDDL = c.End
		if !b.outdated {
			b.outdated = true
			t.backlog.resetDatabase(oid, c.End)
			d.observer.MapNeeded()
		}
		t.reportCatalogChange(d, lsn.Position{Timeline: r.timeline, LSN: c.End}, c.XID)
	case temporaryChange:
		d.observer.TemporaryChanged()
	case dataChange:
	}
	if b.outdated {
		b.databaseWide.raise(c.End)
		t.backlog.addCommit(oid, c)
		return ScopeDatabase
	}
	scope := ScopeNone
	for i := range c.Changes {
		if c.Changes[i].Database != 0 {
			scope = max(scope, b.recordFileWrite(c.Changes[i].Number, c.End))
		}
	}
	return scope
}

// recordFileWrite records a write to a relation file as a change of the file's table, and of every
// view or other relation that reads the table.
func (b *databaseCommitLSNs) recordFileWrite(number uint32, at lsn.LSN) Scope {
	switch f := b.relations.files[number]; f.kind {
	case tableFile:
		for _, key := range b.relations.relationKeys(f) {
			b.run.tables[key+b.offset].raise(at)
		}
		return ScopeTables
	case ignoredFile, indexFile, typeCatalog, sequenceCatalog, relationCatalog:
		return ScopeNone // classifyCommit finds the writes to these catalogs that matter
	default:
		b.databaseWide.raise(at)
		return ScopeDatabase
	}
}

func (t *Tracker) reportCatalogChange(d *Database, at lsn.Position, xid uint32) {
	t.stat.CatalogChanges++
	d.reported = at.LSN
	d.observer.CatalogChanged(at, xid)
}

// invalidateAllCatalogs reports a catalog change at the given position for every database, and
// discards their maps from files to tables.
func (t *Tracker) invalidateAllCatalogs(at lsn.Position, xid uint32) {
	t.dropAllRelationMaps(at.LSN)
	for _, d := range t.databases {
		t.reportCatalogChange(d, at, xid)
	}
}

// dropAllRelationMaps drops the relation map of every database. The next maps must come from a follower that
// has replayed up to the given LSN.
func (t *Tracker) dropAllRelationMaps(at lsn.LSN) {
	t.backlog.reset(at)
	for _, d := range t.byOID {
		d.reported = at
		d.binding.Store(nil)
	}
	clear(t.byOID)
	if at != 0 {
		for _, d := range t.databases {
			d.observer.MapNeeded()
		}
	}
}
