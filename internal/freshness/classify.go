package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/wal"
)

// catalogEffect is what a commit does to the catalog of its database.
type catalogEffect uint8

const (
	dataChange       catalogEffect = iota // no change of the catalog
	temporaryChange                       // only temporary tables are created, altered or dropped
	definitionChange                      // any other change of the catalog
)

// classifyCommit determines whether a commit changed only data, only temporary tables, or the
// permanent catalog. The argument "created" holds the permanent relations that may be newer than
// the map m. If the map is outdated, a write to a file that it lacks is not by itself a sign of
// DDL.
//
// DDL on temporary tables writes the same system catalogs as DDL on permanent ones. To tell them
// apart, the function uses the commit record, which names every relation whose definition changed.
// An existing permanent relation is recognized by its OID. A new one creates storage in the WAL, or
// writes a catalog that temporary tables do not write (pg_rewrite, pg_partitioned_table,
// pg_foreign_table). ANALYZE names permanent relations too, but it writes only statistics.
func (m *Map) classifyCommit(c *wal.Commit, created *relationSet, outdated bool) catalogEffect {
	if c.CreatesStorage || c.DropsStorage {
		return definitionChange
	}
	describesRelations := false
	var types, tables rowCounts
	for i := range c.Changes {
		change := &c.Changes[i]
		if change.Database == 0 {
			continue
		}
		switch m.files[change.Number].kind {
		case definitionCatalog:
			return definitionChange
		case unmappedFile:
			if c.Invalidates || !outdated {
				return definitionChange
			}
			continue
		case typeCatalog:
			if change.Updates > 0 {
				return definitionChange
			}
			types.add(change, 1)
		case classCatalog:
			tables.add(change, 1)
		case untypedCatalog:
			tables.add(change, -1)
		case relationCatalog:
		default:
			continue
		}
		describesRelations = true
	}
	switch {
	case !describesRelations:
		return dataChange
	case len(c.Relations) == 0,
		types.inserts > 2*tables.inserts, types.deletes > 2*tables.deletes, // a table has a row type and an array type
		slices.ContainsFunc(c.Relations, func(oid uint32) bool { return oid == 0 || m.hasRelation(oid) || created.has(oid) }):
		return definitionChange
	}
	return temporaryChange
}

// rowCounts counts the rows that a commit inserted into and deleted from system catalogs.
type rowCounts struct{ inserts, deletes int64 }

func (r *rowCounts) add(c *wal.Change, sign int64) {
	r.inserts += sign * int64(c.Inserts)
	r.deletes += sign * int64(c.Deletes)
}

// findLastDDLCommit returns the last buffered commit that contains DDL on permanent objects, or
// the zero Commit. It also adds the relations that such commits name to the given set.
func (m *Map) findLastDDLCommit(pending *databaseBacklog, created *relationSet) (last wal.Commit) {
	for i := range pending.commits {
		if c := &pending.commits[i]; m.classifyCommit(c, created, true) == definitionChange {
			created.add(c.Relations)
			last = *c
		}
	}
	return last
}

// maxCreated is the maximum number of OIDs that a relationSet stores.
const maxCreated = 1 << 14

// relationSet is a set of relation OIDs with a size limit. Once the limit is reached, it
// conservatively reports every OID as a member.
type relationSet struct{ oids map[uint32]struct{} }

func (s *relationSet) add(oids []uint32) {
	if s.oids == nil {
		s.oids = make(map[uint32]struct{})
	}
	for _, oid := range oids {
		if len(s.oids) < maxCreated {
			s.oids[oid] = struct{}{}
		}
	}
}

func (s *relationSet) has(oid uint32) bool {
	_, found := s.oids[oid]
	return found || len(s.oids) == maxCreated
}
