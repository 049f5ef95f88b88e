package route

import (
	"context"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// unrelatedStatements use the table "ordinary", whose columns have the names of types, tables and
// functions that the tests define.
var unrelatedStatements = []string{
	"SELECT 1",
	"SELECT id, kind, o.kind, o.geometry FROM ordinary o WHERE kind = 'a' AND id IN (1, 2) OR o.kind LIKE 'b%' ORDER BY kind",
	"SELECT id % 2 + 1, id::int, kind ~ 'a', ARRAY[id] && ARRAY[1], replace(kind, 'a', 'b'), max(kind) OVER (), gen_random_uuid() FROM ordinary",
	"SELECT s.geometry FROM (SELECT geometry FROM ordinary) s",
	"UPDATE ordinary SET kind = 'a', layer = 1, holder = 2 WHERE id = 1",
	"INSERT INTO ordinary (id, kind, layer, holder) VALUES (1, 'a', 1, 1)",
	"DELETE FROM ordinary WHERE layer = 1",
}

const createOrdinary = "CREATE TABLE ordinary (id int, kind text, geometry text, layer int, holder int);"

// loadCatalogs returns the whole Catalog, and a partial Catalog for the named relations.
func loadCatalogs(t *testing.T, conn *pgconn.PgConn, names ...string) []*Catalog {
	t.Helper()
	whole, err := NewCatalog(mustQuery(t, conn, CatalogQuery))
	if err != nil {
		t.Fatal(err)
	}
	rows, tables, asked := mustQuery(t, conn, FunctionsQuery), NewTables(mustQuery(t, conn, TablesQuery)), make(map[string]struct{})
	var part *Catalog
	for part == nil {
		for _, name := range names {
			asked[name] = struct{}{}
		}
		rows = append(rows, mustQuery(t, conn, RelationsQuery(names))...)
		if part, names, err = NewPart(rows, asked, tables); err != nil {
			t.Fatal(err)
		}
	}
	return []*Catalog{whole, part}
}

// testUnnamedCode defines code that statements run without naming it. The code writes and raises a
// notice, so the server shows which statements run it. Those must go to the leader, and unrelated
// statements must be classified as before.
func testUnnamedCode(t *testing.T, leader *pgcluster.Node) {
	const (
		body      = " LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'called'; INSERT INTO calls VALUES (1); RETURN '1'; END $$;"
		enum      = "CREATE TYPE kind AS ENUM ('a', 'b');"
		composite = "CREATE TYPE kind AS (a int);"
		holder    = "CREATE TABLE holder (k kind); CREATE VIEW over_holder AS TABLE holder;"
		same      = "CREATE FUNCTION same(kind, kind) RETURNS bool" + body
		enumRows  = holder + "INSERT INTO holder VALUES ('a'), ('b');"
		rows      = holder + "INSERT INTO holder VALUES ('(1)'), ('(2)');"
	)
	config, err := pgconn.ParseConfig(leader.URL("bare"))
	if err != nil {
		t.Fatal(err)
	}
	called := false
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { called = called || n.Message == "called" }
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	mustQuery(t, conn, "SET jit = off; BEGIN; CREATE TABLE calls (i int);"+createOrdinary)
	before := loadCatalogs(t, conn, "ordinary")[0]
	for name, c := range map[string]struct {
		definitions string
		calling     []string
		unbounded   bool // any statement may run the code
	}{
		"equality": {
			definitions: enum + enumRows + same + `CREATE OPERATOR = (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same);
				CREATE FUNCTION first_kind(OUT k kind, OUT n int) LANGUAGE sql IMMUTABLE AS $$ SELECT 'a'::kind, 1 $$;
				CREATE TABLE arrays AS SELECT ARRAY[k] AS ks FROM holder`,
			calling: []string{
				"SELECT k IN ('a') FROM holder", "SELECT CASE k WHEN 'a' THEN 1 END FROM over_holder", "SELECT kind 'a' = 'b'",
				"SELECT CAST('a' AS public.kind) = 'b'", "SELECT (first_kind()).k = 'b'", "SELECT ks[1] = 'b' FROM arrays",
				"SELECT k = 'a' FROM json_to_record('{\"k\":\"a\"}') AS r(k kind)", "DELETE FROM calls USING calls c, holder WHERE k = 'a'",
			},
		},
		"operator with a built-in name": {
			definitions: enum + enumRows + same + "CREATE OPERATOR && (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same)",
			calling:     []string{"SELECT k && k FROM holder"},
		},
		"operator on rows": {
			definitions: composite + same + "CREATE OPERATOR || (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same)",
			calling:     []string{"SELECT '(1)'::kind || ROW(2)"},
		},
		"implicit cast": {
			definitions: composite + rows + "CREATE FUNCTION number(kind) RETURNS int" + body + "CREATE CAST (kind AS int) WITH FUNCTION number AS IMPLICIT",
			calling:     []string{"SELECT abs(k) FROM holder", "SELECT k::integer FROM holder"},
		},
		"operator class": {
			definitions: composite + rows + "CREATE FUNCTION compare(kind, kind) RETURNS int" + body + same +
				`CREATE OPERATOR <<< (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same); CREATE OPERATOR === (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same);
				CREATE OPERATOR CLASS kinds DEFAULT FOR TYPE kind USING btree AS OPERATOR 1 <<<, OPERATOR 3 ===, FUNCTION 1 compare(kind, kind)`,
			calling: []string{"SELECT * FROM holder ORDER BY 1"},
		},
		"domain": {
			definitions: "CREATE FUNCTION valid(text) RETURNS bool" + body + "CREATE DOMAIN kind AS text CHECK (valid(VALUE));" + holder,
			calling: []string{
				"SELECT 'a'::kind", "SELECT ('a'::text).kind", "SELECT x.kind FROM lower('a') x", "SELECT jsonb_populate_record(NULL::holder, '{\"k\":\"a\"}')",
				"INSERT INTO holder VALUES ('a')", "INSERT INTO over_holder VALUES ('a')",
			},
		},
		"trigger and rule": {
			definitions: `CREATE TABLE holder (i int); CREATE TABLE layer (i int); CREATE RULE r AS ON INSERT TO layer DO ALSO INSERT INTO holder VALUES (1);
				CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'called'; RETURN NULL; END $$;
				CREATE TRIGGER fire BEFORE INSERT ON holder EXECUTE FUNCTION fire()`,
			calling: []string{"INSERT INTO holder VALUES (1)", "INSERT INTO layer VALUES (1)", "WITH x AS (INSERT INTO holder VALUES (1)) SELECT 1"},
		},
		"operator that a literal selects": {
			definitions: enum + "CREATE FUNCTION same(kind, varchar) RETURNS bool" + body + "CREATE OPERATOR = (LEFTARG = kind, RIGHTARG = varchar, FUNCTION = same)",
			calling:     []string{"SELECT 'a' IN ('b'::varchar)"}, unbounded: true,
		},
		"operator that an implicit cast selects": {
			definitions: enum + same + "CREATE OPERATOR = (LEFTARG = kind, RIGHTARG = kind, FUNCTION = same); CREATE CAST (xml AS kind) WITH INOUT AS IMPLICIT",
			calling:     []string{"SELECT nullif('a'::xml, 'b'::xml)"}, unbounded: true,
		},
		"cast between built-in types": {
			definitions: "CREATE FUNCTION as_text(int) RETURNS text" + body + "CREATE CAST (int AS text) WITH FUNCTION as_text AS IMPLICIT",
			calling:     []string{"SELECT length(1)"}, unbounded: true,
		},
		"the same without a write": {
			definitions: `CREATE FUNCTION as_text(int) RETURNS text LANGUAGE sql AS 'SELECT textin(int4out($1))';
				CREATE CAST (int AS text) WITH FUNCTION as_text AS IMPLICIT`,
			unbounded: true,
		},
	} {
		mustQuery(t, conn, "SAVEPOINT definitions;"+c.definitions)
		for _, sql := range c.calling {
			called = false
			if mustQuery(t, conn, "INSERT INTO calls VALUES (1);"+sql); !called {
				t.Errorf("%s: %s does not run the code", name, sql)
			}
		}
		for _, catalog := range loadCatalogs(t, conn, "ordinary", "layer") {
			for _, sql := range c.calling {
				if got := Classify([]byte(sql), true, catalog); got.Kind == Read || !got.RunsUserCode() || got.Footprint.Known {
					t.Errorf("%s: %s: %+v", name, sql, got)
				}
			}
			for _, sql := range unrelatedStatements {
				got, want := Classify([]byte(sql), true, catalog), Classify([]byte(sql), true, before)
				want.UserCode = c.unbounded
				if got != want && !(c.unbounded && c.calling != nil) {
					t.Errorf("%s: %s: %+v, want %+v", name, sql, got, want)
				}
			}
		}
		mustQuery(t, conn, "ROLLBACK TO definitions")
	}
}

// testExtensions checks that the common extensions, if installed, change the class of no unrelated
// statement, and that reads that use them remain reads of the tables that they name.
func testExtensions(t *testing.T, conn *pgconn.PgConn) {
	mustQuery(t, conn, "SET jit = off; BEGIN;"+createOrdinary)
	defer mustQuery(t, conn, "ROLLBACK")
	before := loadCatalogs(t, conn, "ordinary")[0]
	reads := map[string]string{
		"citext":    "SELECT replace(kind::citext, 'a', 'b') FROM ordinary",
		"hstore":    "SELECT hstore(o) -> 'kind' FROM ordinary o",
		"pg_trgm":   "SELECT similarity(kind, 'a') FROM ordinary WHERE kind % 'a'",
		"unaccent":  "SELECT unaccent(kind) FROM ordinary",
		"uuid-ossp": "SELECT uuid_generate_v4() FROM ordinary",
		"vector":    "SELECT avg(kind::vector) <-> '[1]' FROM ordinary",
		"postgis": `SELECT ST_AsGeoJSON(ST_Collect(ST_Intersection(g, ST_Buffer(g, 1)))), max(ST_SRID(g))
			FROM (SELECT geometry(o.geometry) AS g FROM ordinary o) s WHERE g && g AND ST_Intersects(g, g)`,
		"postgis_raster": "", "postgis_topology": "", "pg_repack": "", "pg_partman": "", "pg_stat_statements": "", "pgcrypto": "",
		"ltree": "", "intarray": "", "earthdistance": "", "btree_gist": "",
	}
	var related []string
	for _, row := range mustQuery(t, conn, "SELECT name FROM pg_available_extensions ORDER BY 1") {
		if sql, ok := reads[row[0]]; ok {
			mustQuery(t, conn, `CREATE EXTENSION IF NOT EXISTS "`+row[0]+`" CASCADE`)
			related = append(related, sql)
		}
	}
	related = slices.DeleteFunc(related, func(sql string) bool { return sql == "" })
	for _, catalog := range loadCatalogs(t, conn, "ordinary") {
		if catalog.Native() {
			t.Error("a function in C would pin its session")
		}
		for _, sql := range unrelatedStatements {
			if got, want := Classify([]byte(sql), true, catalog), Classify([]byte(sql), true, before); got != want {
				t.Errorf("%s: %+v, want %+v", sql, got, want)
			}
		}
		for _, sql := range related {
			mustQuery(t, conn, sql)
			if got := Classify([]byte(sql), true, catalog); !Mere(nil, &got) || got.UserCode || got.Footprint != footprintOf("ordinary") {
				t.Errorf("%s: %+v", sql, got)
			}
		}
		if _, ok := catalog.typeNames["topoelement"]; ok {
			if got := Classify([]byte("SELECT ST_SRID(NULL::topology.topogeometry)"), true, catalog); got.Kind == Read {
				t.Errorf("a read of a topogeometry: %+v", got)
			}
		}
	}
}

func TestApplyParameterTypes(t *testing.T) {
	c := scriptCatalog(t)
	for types, want := range map[string]Kind{
		"\x00\x00": Read, "\x00\x01\x00\x00\x00\x17": Read, "\x00\x02\x00\x00\x00\x17\x00\x00\x40\x00": Write, "": Read,
	} {
		class := Classify([]byte("SELECT $1"), true, c)
		c.ApplyParameterTypes(&class, []byte(types))
		if class.Kind != want || class.UserCode != (want == Write) || class.Footprint.Known != (want == Read) {
			t.Errorf("%q: %+v", types, class)
		}
	}
}
