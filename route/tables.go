package route

import (
	"hash/maphash"
	"slices"
	"strings"
)

// TablesQuery asks which relations are ordinary tables: to read one runs nothing and reads nothing
// else. pg_class alone tells that, for a hundredth of what RelationsQuery costs. The answer is one
// row with the names of those and the names of all others, one in each line; none, if it could be too long.
const TablesQuery = `SELECT pg_catalog.string_agg(name, E'\n') FILTER (WHERE ordinary), pg_catalog.string_agg(name, E'\n') FILTER (WHERE NOT ordinary)
FROM (SELECT relname::text AS name, relkind IN ('r', 'm') AND relpersistence = 'p' AND NOT relrowsecurity AND NOT relhassubclass AS ordinary
  FROM pg_catalog.pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't' AND relname NOT LIKE E'%\n%') c
HAVING pg_catalog.sum(pg_catalog.octet_length(name)) < 16000000`

// Tables are the names that stand for nothing but ordinary tables, whatever the schema. Eight bytes
// are kept of each: a hash, by a seed that nobody knows.
type Tables struct{ hashes []uint64 }

var tableSeed = maphash.MakeSeed()

// NewTables reads the answer to TablesQuery. Without one there are none.
func NewTables(rows [][]string) Tables {
	if len(rows) != 1 || len(rows[0]) != 2 {
		return Tables{}
	}
	others := hashLines(rows[0][1])
	ordinary := slices.DeleteFunc(hashLines(rows[0][0]), func(hash uint64) bool {
		_, found := slices.BinarySearch(others, hash)
		return found
	})
	return Tables{slices.Clone(ordinary)} // where each tenant has a schema, few are left
}

// hashLines returns the hashes in order, each once.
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
