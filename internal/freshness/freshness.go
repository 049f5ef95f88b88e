// Package freshness records, for each table, the LSN of the last commit that may have changed it. A
// read then needs a follower that has replayed the commits on its own tables, not all of the
// leader's WAL.
//
// The input is the leader's commits in WAL order (Tracker.Record) and, for each database, a Map
// from file numbers to the names under which a read can reach a file. Missing knowledge widens the
// scope of a commit from tables to the database, and from the database to the cluster. The package
// does no I/O, and readers take no lock.
//
// freshness.go has the read side (Database.Reduce), and tracker.go the write side. map.go and
// query.go build maps, install.go and backlog.go install them while commits continue, and
// classify.go tells DDL from the use of temporary tables.
package freshness

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

// keyCount is the number of different values of route.RelationKey.
const keyCount = 1 << 16

// watermark is an LSN that one writer raises and any goroutine reads.
type watermark struct{ at atomic.Uint64 }

func (m *watermark) get() lsn.LSN { return lsn.LSN(m.at.Load()) }

func (m *watermark) raise(to lsn.LSN) {
	if to > m.get() {
		m.at.Store(uint64(to))
	}
}

// streamState is the state of one uninterrupted WAL stream. For each commit, all per-table and
// per-database LSNs are raised before the decoded position advances beyond the commit.
type streamState struct {
	timeline    uint32
	decoded     watermark
	clusterWide watermark // the last commit that counts as a write to every table; at first the start of the stream
	shared      watermark // the last write to a shared catalog
	last        watermark // the last commit

	// tables holds the LSN of the last commit on each table. It is indexed by the hash of the
	// table's name (route.RelationKey) plus an offset for the database. Tables whose indexes
	// collide share an entry.
	tables [keyCount]watermark
}

// binding ties a database's name to its OID during one uninterrupted WAL stream.
type binding struct {
	run          *streamState
	oid          uint32
	offset       uint16
	relations    *Map
	databaseWide watermark // the last commit that counts as a write to every table of the database
	last         watermark // the last commit that wrote to the database

	// The other fields are protected by Tracker.mu.

	// outdated is set after a catalog change. The relation map then serves only to recognize
	// further catalog changes.
	outdated bool
	created  relationSet // permanent relations that may have been created after the relation map was loaded
}

// Database tracks the last commit on each table of one database.
type Database struct {
	tracker  *Tracker
	observer Observer
	binding  atomic.Pointer[binding] // nil until a relation map has supplied the database's OID

	// The other fields are protected by Tracker.mu.
	reported lsn.LSN // while the database's OID is unknown: the observer has been told of all catalog changes up to this LSN
	lastOID  uint32
}

// RequiredPositionFor lowers a required WAL position for a read of the tables in f. It returns the position that
// a follower must have replayed to show these tables as they were at the required position, or
// later. If the stream has not been decoded that far on the same timeline, it returns the required
// position unchanged, and false.
func (d *Database) RequiredPositionFor(need lsn.Position, f *route.Footprint) (lsn.Position, bool) {
	r := d.tracker.run.Load()
	if r == nil || r.timeline != need.Timeline || r.decoded.get() < need.LSN {
		return need, false
	}
	// Load the database's state after the decoded position, so that it includes every commit up to
	// the required position.
	if b := d.binding.Load(); b != nil && b.run == r {
		need.LSN = min(need.LSN, b.lastChange(f))
	} else {
		need.LSN = min(need.LSN, r.last.get())
	}
	return need, true
}

// lastChange returns the end LSN of the last commit that may have changed one of the tables in f.
func (b *binding) lastChange(f *route.Footprint) lsn.LSN {
	if !f.Known {
		return b.lastWrite()
	}
	at := max(b.run.clusterWide.get(), b.databaseWide.get())
	for _, key := range f.Keys[:f.Count] {
		if b.relations.isOpaque(key) {
			return b.lastWrite()
		}
		at = max(at, b.run.tables[key+b.offset].get())
	}
	return at
}

// lastWrite returns the end LSN of the last commit that may have changed anything visible in the
// database.
func (b *binding) lastWrite() lsn.LSN {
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
