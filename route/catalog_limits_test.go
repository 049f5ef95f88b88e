package route

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestLongestSourcesOfCatalogAreNotAnalyzed(t *testing.T) {
	rows := [][]string{{"function", "short", "s", "q", "select 1"}}
	long := "select 1 /*" + strings.Repeat("x", 3<<20) + "*/"
	rows = append(rows, []string{"function", "of_other_tenant", "s", "q16385", long})
	for _, c := range []struct {
		functions int
		pin       Pin
	}{{20, PinNone}, {2, PinUnread}} {
		for range c.functions {
			rows = append(rows, []string{"function", "long", "s", "q", long})
		}
		catalog, err := NewCatalog(rows)
		if err != nil {
			t.Fatal(err)
		}
		if long, short := Classify([]byte("select long()"), true, catalog), Classify([]byte("select short(), of_other_tenant()"), true, catalog); long.Pin != c.pin || short.Kind != Read {
			t.Errorf("%d sources: long has pin %q, short has kind %v", len(rows), long.Pin, short.Kind)
		}
	}
}

// TestNamesAreSharedFairly has a tenant with many schemas, each of which is within the limit on length.
func TestNamesAreSharedFairly(t *testing.T) {
	source := func(names int) string { return "select 1" + repeatNumbered(names-1, ", c%d") }
	rows := [][]string{{"function", "small", "s", "q1", source(10)}, {"function", "other", "s", "q2", source(150)}}
	for _, schema := range []string{"1", "3", "4"} {
		rows = append(rows, []string{"function", "large", "s", "q" + schema, source(200)}, []string{"function", "large", "s", "q" + schema, source(300)})
	}
	for _, c := range []struct {
		maxNames, kept int
		large          Pin
	}{{1660, 1660, PinNone}, {1659, 1360, PinUnread}, {1000, 760, PinUnread}} {
		b, err := newCatalogBuilder(rows, nil, c.maxNames)
		if err != nil {
			t.Fatal(err)
		}
		kept := 0
		for i := range b.bodies {
			kept += b.bodies[i].code.countNames()
		}
		catalog := b.build()
		large, rest := Classify([]byte("select large()"), true, catalog), Classify([]byte("select small(), other()"), true, catalog)
		if kept != c.kept || large.Pin != c.large || rest.Kind != Read {
			t.Errorf("limit %d: %d names, want %d; large has pin %q, the others have kind %v", c.maxNames, kept, c.kept, large.Pin, rest.Kind)
		}
	}
}

// testUnprintable checks that a definition which the server cannot print affects only its own object. The
// control is a definition that is as long, but not deep.
func testUnprintable(t *testing.T, conn *pgconn.PgConn) {
	deep, wide := "(true"+strings.Repeat(" IS NULL", 2100)+")", "(true"+strings.Repeat(" AND true", 2100)+")"
	for _, c := range []struct{ definition, sql string }{
		{"CREATE VIEW a.x AS SELECT ?", "TABLE x"},
		{`CREATE VIEW a.x AS SELECT * FROM (SELECT 1 AS "` + strings.Repeat("}", 60) + `") AS "\" WHERE ?`, "TABLE x"},
		{"CREATE POLICY p ON a.t USING (?)", "TABLE t"},
		{"CREATE POLICY p ON a.t FOR INSERT WITH CHECK (?)", "INSERT INTO t DEFAULT VALUES"},
		{"CREATE RULE r AS ON INSERT TO a.t WHERE ? DO NOTHING", "INSERT INTO t DEFAULT VALUES"},
		{"ALTER TABLE a.t ALTER b SET DEFAULT ?", "INSERT INTO t DEFAULT VALUES"},
		{"ALTER TABLE a.t ADD CHECK (?)", "INSERT INTO t DEFAULT VALUES"},
		{"CREATE DOMAIN a.d AS int CHECK (?)", "SELECT 1::d"},
		{"CREATE FUNCTION a.f() RETURNS bool STABLE RETURN ?", "SELECT f()"},
		{"CREATE FUNCTION a.f(bool = ?) RETURNS bool STABLE RETURN true", "SELECT f()"},
	} {
		for expression, want := range map[string]Pin{deep: PinUnread, wide: PinNone} {
			mustQuery(t, conn, "SET jit = off; BEGIN; CREATE SCHEMA a; CREATE TABLE a.t (b bool); CREATE VIEW other AS SELECT 1;"+
				strings.Replace(c.definition, "?", expression, 1)+"; COMMIT")
			catalog, err := NewCatalog(mustQuery(t, conn, WithoutDeepTrees(RestQuery)))
			if err != nil {
				t.Fatal(err)
			}
			if got := Classify([]byte(c.sql), true, catalog); got.Pin != want || got.ScopedPin != want {
				t.Errorf("%s; %s: want the pin %q for the schema's users: %+v", c.definition, c.sql, want, got)
			}
			if got := Classify([]byte("TABLE other"), true, catalog); got.Kind != Read || catalog.Held() {
				t.Errorf("%s: another view: %+v", c.definition, got)
			}
			mustQuery(t, conn, "DROP SCHEMA a CASCADE; DROP VIEW other")
		}
	}

	mustQuery(t, conn, `DO $$ BEGIN EXECUTE format('CREATE FUNCTION f() RETURNS int STABLE LANGUAGE sql AS %L', 'SELECT 1' || repeat(' ', 5 << 20)); END $$`)
	rows := mustQuery(t, conn, RestQuery)
	for _, row := range rows {
		if len(row[colText]) > maxSource {
			t.Errorf("the source of %s was fetched, but is too long to analyze", row[colName])
		}
	}
	if catalog, err := NewCatalog(rows); err != nil || Classify([]byte("SELECT f()"), true, catalog).Pin != PinUnread {
		t.Errorf("a source that was not fetched does not pin: %v", err)
	}
	mustQuery(t, conn, "DROP FUNCTION f")
}
