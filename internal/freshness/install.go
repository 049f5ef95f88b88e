package freshness

import "github.com/lsnproxy/lsnproxy/lsn"

// Load is one attempt to load a database's map from files to tables. The caller must take these
// steps in order:
//   - wait until a follower has replayed up to the position in the From field
//   - read that follower's replay LSN, and then query the map with LoadMap
//   - wait until the Tracker has recorded every commit that the follower may have shown
//   - call Install
type Load struct {
	From lsn.Position

	database *Database
	run      *streamState
}

// NextMapLoad returns the next attempt to load the database's relation map. It returns false if the
// map is current or the WAL stream is not running.
func (d *Database) NextMapLoad() (Load, bool) {
	t := d.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	r, b := t.run.Load(), d.binding.Load()
	if r == nil || b != nil && !b.outdated {
		return Load{}, false
	}
	from := t.backlog.since
	if b != nil {
		from = max(t.backlog.forDatabase(b.oid).since, b.lastDDL)
	}
	return Load{From: lsn.Position{Timeline: r.timeline, LSN: from}, database: d, run: r}, true
}

// Install makes m the database's map from files to tables, and reports whether it did. The second
// argument is the follower's replay LSN from just before the map was queried. The map is rejected
// if DDL may have been committed after that LSN.
func (l Load) Install(m *Map, replayed lsn.LSN) bool {
	d, r, t := l.database, l.run, l.database.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.run.Load() != r {
		return false
	}
	t.stat.MapLoads++
	t.shared = m.shared // a file number never changes its meaning, so even an outdated list of shared catalog files is safe
	a, old := t.backlog.forDatabase(m.oid), d.binding.Load()
	if other := t.byOID[m.oid]; replayed < a.since || other != nil && other != d || old != nil && (old.oid != m.oid || !old.outdated) {
		return false
	}

	b := &databaseCommitLSNs{run: r, oid: m.oid, offset: uint16(m.oid * 40503), relations: m, mappedAt: replayed}
	change := m.findLastDDLCommit(a, replayed, &b.created)
	changed := max(a.since, change.End)
	if old == nil && (changed > d.reported || d.lastOID != 0 && d.lastOID != m.oid) {
		// report the catalog change now, because it could not be recognized without a relation map
		t.reportCatalogChange(d, lsn.Position{Timeline: r.timeline, LSN: changed}, change.XID)
	}
	b.last.raise(a.last)
	b.outdated, b.lastDDL = changed > replayed, changed
	if b.outdated {
		b.databaseWide.raise(a.last)
	} else {
		b.databaseWide.raise(changed)
		for number, at := range a.files {
			b.recordFileWrite(number, at)
		}
		t.backlog.removeDatabase(m.oid)
	}
	if t.byOID == nil {
		t.byOID = make(map[uint32]*Database)
	}
	t.byOID[m.oid], d.lastOID = d, m.oid
	d.binding.Store(b)
	d.rewrites.binding.Store(b)
	return !b.outdated
}
