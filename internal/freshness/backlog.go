package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// maxBacklog limits the memory for commits that await a new relation map, in units of about 20
// bytes.
const maxBacklog = 1 << 18

// backlog holds the commits of databases that have no current relation map (see Map), so that they
// can be processed once the next map is loaded. Without the backlog, a new map would be useless
// until the followers had replayed the last commit before the map was installed. Also, a steady
// flow of temporary tables would look like catalog changes during every load of a map.
type backlog struct {
	since     lsn.LSN // the backlog has all commits that end after this LSN
	databases map[uint32]*databaseBacklog
	size      int
}

// databaseBacklog is the backlog of one database.
type databaseBacklog struct {
	since   lsn.LSN
	last    lsn.LSN
	files   map[uint32]lsn.LSN // the last write to each file
	commits []wal.Commit       // the commits that may have changed a definition
	size    int
}

// The sizes of an empty databaseBacklog and of a commit without its lists, in the units of
// maxBacklog.
const (
	activitySize = 16
	commitSize   = 5
)

func (b *backlog) reset(at lsn.LSN) { *b = backlog{since: at} }

// restart empties a database's backlog, and begins it again at the given LSN.
func (b *backlog) restart(oid uint32, at lsn.LSN) *databaseBacklog {
	b.remove(oid)
	if b.databases == nil {
		b.databases = make(map[uint32]*databaseBacklog)
	}
	a := &databaseBacklog{since: at, last: at, files: make(map[uint32]lsn.LSN), size: activitySize}
	b.databases[oid] = a
	b.size += a.size
	return a
}

func (b *backlog) remove(oid uint32) {
	if a := b.databases[oid]; a != nil {
		b.size -= a.size
		delete(b.databases, oid)
	}
}

// forDatabase returns a database's backlog, which may be empty.
func (b *backlog) forDatabase(oid uint32) *databaseBacklog {
	if a := b.databases[oid]; a != nil {
		return a
	}
	return &databaseBacklog{since: b.since, last: b.since}
}

func (b *backlog) add(oid uint32, c *wal.Commit) {
	a := b.databases[oid]
	if a == nil {
		a = b.restart(oid, b.since)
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
		kept.Changes, kept.Relations = slices.Clone(c.Changes), slices.Clone(c.Relations)
		a.commits = append(a.commits, kept)
		grown += commitSize + len(c.Changes) + len(c.Relations)
	}
	a.size += grown
	b.size += grown
	if b.size > maxBacklog {
		b.reset(c.End)
	}
}
