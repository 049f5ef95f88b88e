package freshness

import (
	"fmt"
	"strconv"
)

// The queries read only catalogs and lock no user table, so they cannot delay replay on a follower. They need
// search_path = pg_catalog. OIDs below 16384 belong to objects that initdb has made.

const databaseQuery = `SELECT oid FROM pg_database WHERE datname = current_database()`

// relationsQuery returns the OID, file number, one-letter category and name of each permanent
// relation, and of each domain and domain constraint. It calls pg_relation_filenode for the system
// catalogs whose file number is not in pg_class.
const relationsQuery = `SELECT oid,
 CASE WHEN relkind IN ('v', 'p', 'I', 'c', 'f') THEN 0 WHEN relfilenode = 0 THEN coalesce(pg_relation_filenode(oid), 0) ELSE relfilenode END,
 CASE WHEN relkind = 't' THEN CASE WHEN relisshared THEN 'u' ELSE 't' END
  WHEN relkind IN ('i', 'I') THEN CASE WHEN relisshared THEN 'j' ELSE 'i' END
  WHEN relisshared THEN 's'
  WHEN relkind = 'r' AND oid < 16384 AND relnamespace = 11 THEN 'c'
  WHEN relkind IN ('r', 'm') AND relam <> 2 THEN 'a'
  WHEN relkind IN ('r', 'm', 'v', 'p', 'S', 'c') THEN 'r'
  ELSE 'f' END,
 CASE WHEN relkind IN ('t', 'i', 'I') THEN '' ELSE relname::text END
FROM pg_class WHERE relpersistence <> 't'
UNION ALL SELECT oid, 0, 'd', '' FROM pg_type WHERE typtype = 'd'
UNION ALL SELECT oid, 0, 'd', '' FROM pg_constraint WHERE contypid <> 0`

// readsSystemRelation is a regular expression that matches the stored parse tree of a query that
// reads a built-in relation (OID below 16384). It is needed because pg_depend does not record
// dependencies on system catalogs.
const readsSystemRelation = `':relid ([1-9][0-9]{0,3}|1[0-5][0-9]{3}|16[0-2][0-9]{2}|163[0-7][0-9]|1638[0-3]) '`

// dependenciesQuery returns three kinds of rows: ('reads', A, B) if reading relation A also reads
// relation B, ('opaque', A, 0) if reading A may read any table, and ('extension', A, 0) if an
// extension manages A. IMMUTABLE functions written in C are left to package route, which knows
// which of them read no table.
//
// An extension can tie tables together in catalogs of its own, and change the plans that read them.
// TimescaleDB keeps the compressed rows of a chunk in a second table, for example. A relation
// therefore counts as managed if it depends on an extension in any way, or is in a schema that
// belongs to one. A table is opaque if an extension has a trigger written in C on it, other than
// the triggers that come with PostgreSQL.
const dependenciesQuery = `WITH stored(relation, classid, objid, tree) AS (
  SELECT r.ev_class, r.tableoid, r.oid, r.ev_action FROM pg_rewrite r JOIN pg_class c ON c.oid = r.ev_class
   WHERE c.relkind = 'v' AND c.oid >= 16384 AND r.ev_type = '1'
  UNION ALL SELECT polrelid, tableoid, oid, polqual FROM pg_policy WHERE polcmd IN ('r', '*')
), used AS (
  SELECT DISTINCT s.relation, d.refclassid, d.refobjid FROM stored s JOIN pg_depend d USING (classid, objid)
)
SELECT 'reads', inhparent, inhrelid FROM pg_inherits
UNION ALL SELECT 'reads', relation, refobjid FROM used WHERE refclassid = 'pg_class'::regclass AND refobjid <> relation
UNION ALL SELECT 'opaque', relation, 0 FROM stored WHERE tree::text ~ ` + readsSystemRelation + `
UNION ALL SELECT 'opaque', u.relation, 0 FROM used u
 LEFT JOIN pg_operator o ON u.refclassid = 'pg_operator'::regclass AND o.oid = u.refobjid
 JOIN pg_proc p ON p.oid = CASE WHEN u.refclassid = 'pg_proc'::regclass THEN u.refobjid ELSE o.oprcode::oid END
 WHERE p.oid >= 16384 AND NOT (p.provolatile = 'i' AND p.prokind = 'f' AND p.prolang IN (12, 13))
UNION ALL SELECT 'extension', objid, 0 FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_extension'::regclass
UNION ALL SELECT 'extension', c.oid, 0 FROM pg_depend d JOIN pg_class c ON c.relnamespace = d.objid
 WHERE d.classid = 'pg_namespace'::regclass AND d.refclassid = 'pg_extension'::regclass AND c.relkind NOT IN ('i', 'I')
UNION ALL SELECT 'opaque', t.tgrelid, 0 FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
 JOIN pg_proc p ON p.oid = d.objid JOIN pg_trigger t ON t.tgfoid = p.oid
 WHERE d.classid = 'pg_proc'::regclass AND d.refclassid = 'pg_extension'::regclass AND p.prolang IN (12, 13)
 AND e.extname NOT IN ('autoinc', 'insert_username', 'lo', 'moddatetime', 'refint', 'tcn')`

// LoadMap builds the relation map of a database. The query function must run SQL in that database.
func LoadMap(query func(sql string) ([][]string, error)) (*Map, error) {
	rows, err := query("SET search_path = pg_catalog, pg_temp; " + databaseQuery)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) != 1 {
		return nil, fmt.Errorf("unexpected result of the query for the database's OID: %.40q", rows)
	}
	oid, err := parseOID(rows[0][0])
	if err != nil {
		return nil, err
	}
	if rows, err = query(relationsQuery); err != nil {
		return nil, err
	}
	relations, err := parseRelations(rows)
	if err != nil {
		return nil, err
	}
	if rows, err = query(dependenciesQuery); err != nil {
		return nil, err
	}
	if err := addDependencies(relations, rows); err != nil {
		return nil, err
	}
	return newMap(oid, relations), nil
}

func parseOID(text string) (uint32, error) {
	oid, err := strconv.ParseUint(text, 10, 32)
	return uint32(oid), err
}

func parseRelations(rows [][]string) (relations []relation, err error) {
	relations = make([]relation, len(rows))
	for i, row := range rows {
		if len(row) != 4 || len(row[2]) != 1 {
			return nil, fmt.Errorf("unexpected row of pg_class: %.40q", row)
		}
		r := &relations[i]
		r.class, r.name = relationClass(row[2][0]), row[3]
		r.oid, err = parseOID(row[0])
		if err != nil {
			return nil, err
		}
		r.file, err = parseOID(row[1])
		if err != nil {
			return nil, err
		}
	}
	return relations, nil
}

// addDependencies applies the rows of dependenciesQuery. It skips temporary relations, which
// only the pinned session that owns them can read.
func addDependencies(relations []relation, rows [][]string) error {
	byOID := make(map[uint32]*relation, len(relations))
	for i := range relations {
		byOID[relations[i].oid] = &relations[i]
	}
	for _, row := range rows {
		if len(row) != 3 {
			return fmt.Errorf("unexpected dependency: %.40q", row)
		}
		subject, err := parseOID(row[1])
		if err != nil {
			return err
		}
		object, err := parseOID(row[2])
		if err != nil {
			return err
		}
		switch r, read := byOID[subject], byOID[object]; {
		case r == nil:
		case row[0] == "extension":
			r.extension = true
		case row[0] != "reads":
			r.opaque = true
		case read != nil:
			read.readers = append(read.readers, r)
		}
	}
	return nil
}
