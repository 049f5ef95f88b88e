package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// catalogEffect is what a commit does to the catalog of its database.
type catalogEffect uint8

const (
	dataChange       catalogEffect = iota // no change of the catalog
	temporaryChange                       // only temporary tables are created, altered or dropped
	definitionChange                      // any other change of the catalog
)

// classifyCommit determines whether a commit changed only data, only temporary tables, or the
// permanent catalog. The argument "created" holds the permanent objects that may be newer than
// the map m. If the map is outdated, a write to a file that it lacks is not by itself a sign of
// DDL.
//
// DDL on temporary tables writes the same system catalogs as DDL on permanent objects. A commit
// counts as temporary only if each of these is excluded:
//   - It changes or drops a permanent object. The commit record names the object's OID.
//   - It creates a permanent relation with storage. The WAL has a record for the new file.
//   - It creates a view, a partitioned table or a foreign table. Each writes a catalog that
//     temporary tables do not write.
//   - It creates a composite type or a domain. It then writes more rows of pg_type than its tables
//     account for.
//
// ANALYZE names permanent relations too, but it writes only statistics.
func (m *Map) classifyCommit(c *wal.Commit, created *oidSet, outdated bool) catalogEffect {
	if isEvidentDDL(c) {
		return definitionChange
	}
	describesRelations := false
	var typeRows, sequences int64 // the rows that were inserted or deleted
	for i := range c.Changes {
		change := &c.Changes[i]
		if change.Database == 0 {
			continue
		}
		switch m.files[change.Number].kind {
		case tableFile, wholeDatabaseFile, ignoredFile, indexFile:
			continue
		case unmappedFile:
			if c.Invalidates || !outdated {
				return definitionChange
			}
			continue
		case typeCatalog:
			if change.Updates > 0 {
				return definitionChange
			}
			typeRows += int64(change.Inserts) + int64(change.Deletes)
		case sequenceCatalog:
			sequences += int64(change.Inserts) + int64(change.Deletes)
		case relationCatalog:
		default:
			return definitionChange
		}
		describesRelations = true
	}
	isPermanent := func(oid uint32) bool { return m.hasObject(oid) || created.has(oid) }
	switch {
	case !describesRelations:
		return dataChange
	case len(c.Relations) == 0,
		typeRows != 2*(int64(c.TablesAndSequences)-sequences), // a table has a row type and an array type
		slices.ContainsFunc(c.Relations, isPermanent), slices.ContainsFunc(c.Objects, isPermanent):
		return definitionChange
	}
	return temporaryChange
}

// isEvidentDDL reports whether a commit is DDL whatever rows it wrote: it creates or drops a
// file, or it invalidates all relations.
func isEvidentDDL(c *wal.Commit) bool {
	return c.CreatesStorage || c.DropsStorage || len(c.Relations) > 0 && c.Relations[0] == 0
}

// findLastDDLCommit returns the last buffered commit that contains DDL on permanent objects, or
// the zero Commit. The map shows all commits up to the LSN "replayed". The objects that later DDL
// names are added to the given set.
func (m *Map) findLastDDLCommit(pending *databaseBacklog, replayed lsn.LSN, created *oidSet) (last wal.Commit) {
	for i := range pending.commits {
		if c := &pending.commits[i]; m.classifyCommit(c, created, true) == definitionChange {
			if c.End > replayed {
				created.addObjects(c)
			}
			last = *c
		}
	}
	return last
}

// maxCreated is the maximum number of OIDs that an oidSet stores.
const maxCreated = 1 << 14

// oidSet is a set of OIDs with a size limit. Once the limit is reached, it conservatively reports
// every OID as a member.
type oidSet struct{ oids map[uint32]struct{} }

// addObjects adds all objects that a commit may have created.
func (s *oidSet) addObjects(c *wal.Commit) {
	if s.oids == nil {
		s.oids = make(map[uint32]struct{})
	}
	for _, oids := range [][]uint32{c.Relations, c.Objects} {
		for _, oid := range oids {
			if len(s.oids) < maxCreated {
				s.oids[oid] = struct{}{}
			}
		}
	}
}

func (s *oidSet) has(oid uint32) bool {
	_, found := s.oids[oid]
	return found || len(s.oids) == maxCreated
}
