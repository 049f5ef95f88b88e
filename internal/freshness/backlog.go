package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// maxBacklog limits the memory for commits that are buffered while a database's map from files to
// tables is being reloaded. The unit is about 20 bytes.
const maxBacklog = 1 << 18

// commitBacklog buffers the commits of databases whose map from files to tables (Map) is missing or
// outdated. The commits are processed once the next map is loaded. Without the buffer, a new map
// could not be used until the followers had replayed all commits that preceded its installation.
// Also, temporary tables created during the load would be mistaken for catalog changes.
type commitBacklog struct {
	since     lsn.LSN // the backlog has all commits that end after this LSN
	databases map[uint32]*databaseBacklog
	size      int
}

// databaseBacklog holds the commits of one database that are buffered until its map from files to
// tables is loaded.
type databaseBacklog struct {
	since   lsn.LSN
	last    lsn.LSN
	files   map[uint32]lsn.LSN // the last write to each file
	commits []wal.Commit       // the commits that may contain DDL
	size    int
}

// Approximate memory use, in units of 20 bytes, of an empty per-database buffer and of a buffered
// commit without its slices.
const (
	activitySize = 16
	commitSize   = 7
)

// oidsPerUnit is the number of OIDs in 20 bytes.
const oidsPerUnit = 5

func (b *commitBacklog) reset(at lsn.LSN) { *b = commitBacklog{since: at} }

// resetDatabase discards the buffered commits of a database, and starts buffering again at the given LSN.
func (b *commitBacklog) resetDatabase(oid uint32, at lsn.LSN) *databaseBacklog {
	b.removeDatabase(oid)
	if b.databases == nil {
		b.databases = make(map[uint32]*databaseBacklog)
	}
	a := &databaseBacklog{since: at, last: at, files: make(map[uint32]lsn.LSN), size: activitySize}
	b.databases[oid] = a
	b.size += a.size
	return a
}

func (b *commitBacklog) removeDatabase(oid uint32) {
	if a := b.databases[oid]; a != nil {
		b.size -= a.size
		delete(b.databases, oid)
	}
}

// forDatabase returns the buffered commits of one database, of which there may be none.
func (b *commitBacklog) forDatabase(oid uint32) *databaseBacklog {
	if a := b.databases[oid]; a != nil {
		return a
	}
	return &databaseBacklog{since: b.since, last: b.since}
}

func (b *commitBacklog) addCommit(oid uint32, c *wal.Commit) {
	a := b.databases[oid]
	if a == nil {
		a = b.resetDatabase(oid, b.since)
	}
	a.last = c.End
	grown := -len(a.files)
	for i := range c.Changes {
		if c.Changes[i].Database != 0 {
			a.files[c.Changes[i].Number] = c.End
		}
	}
	grown += len(a.files)
	if c.Invalidates || c.CreatesStorage || c.DropsStorage {
		kept := *c
		kept.Changes, kept.Relations, kept.Objects = slices.Clone(c.Changes), slices.Clone(c.Relations), slices.Clone(c.Objects)
		kept.Dropped, kept.Locked = nil, nil
		a.commits = append(a.commits, kept)
		grown += commitSize + len(c.Changes) + (len(c.Relations)+len(c.Objects))/oidsPerUnit
	}
	a.size += grown
	b.size += grown
	if b.size > maxBacklog {
		b.reset(c.End)
	}
}
