package route

import (
	"hash/maphash"
	"slices"
	"strings"
)

// TablesQuery finds the ordinary tables: those whose reads run no code and read no other relation.
// It reads little but pg_class, and costs a hundredth of RelationsQuery. It returns one row with two
// newline-separated lists, the ordinary tables and all other relations, or no row if the lists
// would be too long.
const TablesQuery = `SELECT pg_catalog.string_agg(name, E'\n') FILTER (WHERE ordinary), pg_catalog.string_agg(name, E'\n') FILTER (WHERE NOT ordinary)
FROM (SELECT relname::text AS name, relkind IN ('r', 'm') AND relpersistence = 'p' AND NOT relrowsecurity AND NOT relhassubclass
    AND oid NOT IN (SELECT relid FROM (` + plannerCalls + `) p) AS ordinary
  FROM pg_catalog.pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't' AND relname NOT LIKE E'%\n%') c
HAVING pg_catalog.sum(pg_catalog.octet_length(name)) < 16000000`

// plannerCalls finds the user-defined functions that the planner may run for any statement on a
// relation, because it simplifies their constant calls: those in index expressions and predicates,
// CHECK constraints, extended statistics, and the partition keys of the relation and its ancestors.
const plannerCalls = `WITH RECURSIVE planned(relid, function, inherited) AS (
  SELECT CASE d.classid
           WHEN 'pg_catalog.pg_constraint'::pg_catalog.regclass THEN
             (SELECT k.conrelid FROM pg_catalog.pg_constraint k WHERE k.oid = d.objid AND k.contype = 'c')
           WHEN 'pg_catalog.pg_statistic_ext'::pg_catalog.regclass THEN
             (SELECT s.stxrelid FROM pg_catalog.pg_statistic_ext s WHERE s.oid = d.objid)
           ELSE coalesce((SELECT i.indrelid FROM pg_catalog.pg_index i WHERE i.indexrelid = d.objid), d.objid) END,
         CASE WHEN d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass THEN d.refobjid
              ELSE (SELECT o.oprcode::pg_catalog.oid FROM pg_catalog.pg_operator o WHERE o.oid = d.refobjid) END,
         d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND NOT EXISTS (SELECT FROM pg_catalog.pg_index i WHERE i.indexrelid = d.objid)
  FROM pg_catalog.pg_depend d
  WHERE d.refclassid IN ('pg_catalog.pg_proc'::pg_catalog.regclass, 'pg_catalog.pg_operator'::pg_catalog.regclass)
    AND d.refobjid >= 16384 AND d.objsubid = 0
    AND d.classid IN ('pg_catalog.pg_class'::pg_catalog.regclass, 'pg_catalog.pg_constraint'::pg_catalog.regclass,
      'pg_catalog.pg_statistic_ext'::pg_catalog.regclass)
  UNION
  SELECT i.inhrelid, p.function, true FROM planned p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.relid WHERE p.inherited
)
SELECT relid, function FROM planned WHERE relid IS NOT NULL`

// Tables is the set of names that belong only to ordinary tables, in any schema. It stores an
// eight-byte hash of each name, with a random seed.
type Tables struct{ hashes []uint64 }

var tableSeed = maphash.MakeSeed()

// NewTables parses the result of TablesQuery. If the result has no row, the set is empty.
func NewTables(rows [][]string) Tables {
	if len(rows) != 1 || len(rows[0]) != 2 {
		return Tables{}
	}
	others := hashLines(rows[0][1])
	ordinary := slices.DeleteFunc(hashLines(rows[0][0]), func(hash uint64) bool {
		_, found := slices.BinarySearch(others, hash)
		return found
	})
	return Tables{slices.Clone(ordinary)} // copy to free memory: with a schema per tenant, few distinct names remain
}

// hashLines returns the hashes of the lines, sorted and without duplicates.
func hashLines(lines string) []uint64 {
	hashes := make([]uint64, 0, strings.Count(lines, "\n")+1)
	for name := range strings.SplitSeq(lines, "\n") {
		hashes = append(hashes, maphash.String(tableSeed, name))
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

func (t Tables) has(name []byte) bool {
	_, found := slices.BinarySearch(t.hashes, maphash.Bytes(tableSeed, name))
	return found && len(name) > 0
}
