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

// streamState is the state of one uninterrupted WAL stream. All watermarks of a commit are raised
// before decoded passes the commit.
type streamState struct {
	timeline    uint32
	decoded     watermark
	clusterWide watermark // the last commit that counts as a write to every table; at first the start of the stream
	shared      watermark // the last write to a shared catalog
	last        watermark // the last commit

	// tables is indexed by relation key plus the database's offset. Tables that collide share a
	// watermark.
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

	// outdated is set after a catalog change. relations then serves only to recognize further catalog changes.
	outdated bool
	created  relationSet // permanent relations that may be newer than relations
}

// Database tracks the last commit on each table of one database.
type Database struct {
	tracker  *Tracker
	observer Observer
	binding  atomic.Pointer[binding] // nil until a map gives the database's OID

	// The other fields are protected by Tracker.mu.
	reported lsn.LSN // while binding is nil: the observer knows of all catalog changes up to this LSN
	lastOID  uint32
}

// Reduce returns the position that a follower must have replayed to show the tables of f as they were at need or
// later. If the stream has not been decoded up to need on need's timeline, it returns need and false.
func (d *Database) Reduce(need lsn.Position, f *route.Footprint) (lsn.Position, bool) {
	r := d.tracker.run.Load()
	if r == nil || r.timeline != need.Timeline || r.decoded.get() < need.LSN {
		return need, false
	}
	// The binding is loaded after the decoded position, so it includes every commit up to need.
	if b := d.binding.Load(); b != nil && b.run == r {
		need.LSN = min(need.LSN, b.lastChange(f))
	} else {
		need.LSN = min(need.LSN, r.last.get())
	}
	return need, true
}

// lastChange returns the end of the last commit that may have changed f.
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

// lastWrite returns the end of the last commit that may have changed anything that the database shows.
func (b *binding) lastWrite() lsn.LSN {
	if b.relations.otherStorage {
		return b.run.last.get() // a commit without heap records does not name its database
	}
	return max(b.run.clusterWide.get(), b.run.shared.get(), b.last.get())
}

// Watched reports whether the stream reports the database's catalog changes as they happen.
func (d *Database) Watched() bool {
	b := d.binding.Load()
	return b != nil && b.run == d.tracker.run.Load()
}
