// Package freshness records, for each table, the LSN of the last commit that may have changed it. A
// read then needs a follower that has replayed the commits on its own tables, not all of the
// leader's WAL.
//
// The input is the leader's commits in WAL order (Tracker.Record) and, for each database, a Map
// from file numbers to the tables and views that read each file. If it is not known which tables a
// commit changed, the commit counts as a write to the whole database, or even the whole cluster.
// The package does no I/O, and readers take no lock.
//
// freshness.go has the lookups for reads, and tracker.go records commits. map.go and query.go build
// maps, install.go and backlog.go install them while commits continue, and classify.go tells DDL
// from the use of temporary tables. rewrites.go finds the commits that a reader's lock would have held up.
package freshness

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

// keyCount is the number of different values of route.RelationKey.
const keyCount = 1 << 16

// monotonicLSN is an LSN that one writer raises and any goroutine reads.
type monotonicLSN struct{ at atomic.Uint64 }

func (m *monotonicLSN) get() lsn.LSN { return lsn.LSN(m.at.Load()) }

func (m *monotonicLSN) raise(to lsn.LSN) {
	if to > m.get() {
		m.at.Store(uint64(to))
	}
}

// streamState is the state of one uninterrupted WAL stream. For each commit, all per-table and
// per-database LSNs are raised before the decoded position advances beyond the commit.
type streamState struct {
	timeline uint32
	decoded  monotonicLSN
	// LSN of the last commit that counts as a write to every table; initially the start of the WAL
	// stream
	clusterWide monotonicLSN
	shared      monotonicLSN // the last write to a shared catalog
	last        monotonicLSN // the last commit

	// tables holds the LSN of the last commit on each table. It is indexed by the hash of the
	// table's name (route.RelationKey) plus an offset for the database. Tables whose indexes
	// collide share an entry.
	tables [keyCount]monotonicLSN
}

// databaseCommitLSNs holds one database's OID, its map from files to tables, and the LSNs of its last commits.
// It is valid only until the WAL stream is interrupted.
type databaseCommitLSNs struct {
	run          *streamState
	oid          uint32
	offset       uint16
	relations    *Map
	mappedAt     lsn.LSN      // the map shows every commit up to this one
	databaseWide monotonicLSN // the last commit that counts as a write to every table of the database
	last         monotonicLSN // the last commit that wrote to the database

	// The other fields are protected by Tracker.mu.

	// outdated is set after a catalog change. The map from files to tables is then used only to
	// recognize further catalog changes, not to find the tables that a commit wrote.
	outdated bool
	lastDDL  lsn.LSN // the last commit that changed the catalog
	created  oidSet  // permanent objects that may have been created after the relation map was loaded
}

// Database tracks the last commit on each table of one database.
type Database struct {
	tracker  *Tracker
	observer Observer
	binding  atomic.Pointer[databaseCommitLSNs] // nil until the database's OID and its map from files to tables are loaded
	rewrites rewrites

	// The other fields are protected by Tracker.mu.
	// LSN up to which all catalog changes have been reported to the observer; used only while the
	// database's OID is unknown
	reported lsn.LSN
	lastOID  uint32
}

// RequiredPositionForTables returns the WAL position that a follower must have replayed for the tables in
// f to be at least as fresh as at the given position. The result is earlier than the given position
// if those tables have not changed recently. If the WAL stream has not been decoded that far on the
// same timeline, it returns the given position and false.
func (d *Database) RequiredPositionForTables(need lsn.Position, f *route.Footprint) (lsn.Position, bool) {
	r := d.tracker.run.Load()
	if r == nil || r.timeline != need.Timeline || r.decoded.get() < need.LSN {
		return need, false
	}
	// Load the database's state after the decoded position, so that it includes every commit up to
	// the required position.
	if b := d.binding.Load(); b != nil && b.run == r {
		need.LSN = min(need.LSN, b.lastCommitOnTables(f))
	} else {
		need.LSN = min(need.LSN, r.last.get())
	}
	return need, true
}

// lastCommitOnTables returns the end LSN of the last commit that may have changed one of the tables in f.
func (b *databaseCommitLSNs) lastCommitOnTables(f *route.Footprint) lsn.LSN {
	if !f.Known {
		return b.lastCommitOnDatabase()
	}
	at := max(b.run.clusterWide.get(), b.databaseWide.get())
	for _, key := range f.Keys[:f.Count] {
		if b.relations.hasUnknownDependencies(key) {
			return b.lastCommitOnDatabase()
		}
		at = max(at, b.run.tables[key+b.offset].get())
	}
	return at
}

// lastCommitOnDatabase returns the end LSN of the last commit that may have changed anything visible in the
// database.
func (b *databaseCommitLSNs) lastCommitOnDatabase() lsn.LSN {
	if b.relations.otherStorage {
		return b.run.last.get() // a commit without heap records does not name its database
	}
	return max(b.run.clusterWide.get(), b.run.shared.get(), b.last.get())
}

// IsStreamActive reports whether the stream reports the database's catalog changes as they happen.
func (d *Database) IsStreamActive() bool {
	b := d.binding.Load()
	return b != nil && b.run == d.tracker.run.Load()
}
