package route

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// testPlannerCode checks that a read counts as user code if planning it runs a user's function. The
// function changes a setting, so the server shows that it ran.
func testPlannerCode(t *testing.T, conn *pgconn.PgConn) {
	mustQuery(t, conn, `CREATE SCHEMA planned; SET search_path = planned; SET jit = off; SET constraint_exclusion = on;
		CREATE FUNCTION low(int, int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.ran', 'y', false); RETURN 0; END $$;
		CREATE OPERATOR <+> (LEFTARG = int, RIGHTARG = int, FUNCTION = low);
		CREATE TABLE plain (i int CHECK (i > 0)); CREATE INDEX ON plain (abs(i));
		CREATE TABLE predicate (i int); CREATE INDEX ON predicate (i) WHERE i > low(1, 1);
		CREATE TABLE expression (i int); CREATE INDEX ON expression ((i + (1 <+> 1)));
		CREATE TABLE checked (i int CHECK (i > low(1, 1)));
		CREATE TABLE counted (i int); CREATE STATISTICS s ON (i + low(1, 1)) FROM counted;
		CREATE TABLE keyed (i int) PARTITION BY LIST ((i + low(1, 1))); CREATE TABLE part PARTITION OF keyed FOR VALUES IN (1);
		CREATE TABLE parent (i int); ALTER TABLE predicate INHERIT parent;
		CREATE VIEW viewed AS TABLE checked`)
	defer mustQuery(t, conn, "DROP SCHEMA planned CASCADE; RESET ALL")
	names := strings.Fields("plain predicate expression checked counted keyed part parent viewed")
	catalogs := loadCatalogs(t, conn, names...)
	tables := NewTables(mustQuery(t, conn, TablesQuery))
	for _, name := range names {
		sql, want := "SELECT FROM "+name+" WHERE i = 1", name != "plain"
		mustQuery(t, conn, "SET app.ran = '';"+sql)
		// The server has cached the simplified expressions of indexes and partition keys.
		if ran := mustQuery(t, conn, "SHOW app.ran")[0][0] == "y"; ran && !want || !ran && (name == "checked" || name == "counted") {
			t.Errorf("%s: the function ran: %v", sql, ran)
		}
		for _, c := range catalogs {
			if got := Classify([]byte(sql), true, c); got.Kind != Read || got.UserCode != want || got.Lasting || !got.Footprint.Known {
				t.Errorf("%s: %+v", sql, got)
			}
		}
		if tables.has([]byte(name)) == want {
			t.Errorf("%s is an ordinary table: %v", name, want)
		}
	}
	for sql, want := range map[string]bool{
		"CREATE INDEX ON plain (i) WHERE i > low(1, 1)": true, "CREATE UNIQUE INDEX ON plain ((i <+> 1))": true,
		"CREATE STATISTICS t ON low(i, 1) FROM plain": true, "CREATE INDEX ON plain (unheard_of(i))": true,
		"CREATE INDEX x ON plain USING btree (abs(i)) INCLUDE (i) WITH (fillfactor = 90) WHERE i IN (1)": false,
		"CREATE STATISTICS t (mcv) ON i, abs(i) FROM plain":                                              false,
	} {
		if got := Classify([]byte(sql), true, catalogs[0]); got.Schema != want {
			t.Errorf("%s changes the catalog: %v", sql, got.Schema)
		}
	}
}

func TestLastingState(t *testing.T) {
	ordinary := [][]string{
		{"function", "run", "v", "q", "BEGIN EXECUTE $1; END"},
		{"function", "counts", "v", "q", "BEGIN EXECUTE format('SELECT 1 FROM %I', $1); END"},
		{"function", "plain", "v", "q", "BEGIN INSERT INTO t VALUES (1); END"},
		{"relation", "t", "", "", ""},
	}
	perl := [][]string{
		{"function", "perl", "i", "uqo", "$_SHARED{a} = 1"},
		{"function", "calls", "s", "q", "SELECT perl()"},
		{"function", "compares", "s", "q", "SELECT 1 <=> 2"},
		{"operator", "<=>", "i", "perl", ""},
		{"relation", "indexed", "", "", ""},
		{"plans", "indexed", "", "perl", ""},
		{"relation", "fired", "", "", ""},
		{"fires", "fired", "", "", "perl()"},
	}
	always := []string{"DO LANGUAGE plperl $$ 1 $$", "SELECT run($$LOAD 'x'$$)"}
	for _, c := range []struct {
		rows            [][]string
		lasting, others []string
	}{
		{others: []string{"SELECT run($1)", "SELECT counts('t')"}},
		{rows: [][]string{{"function", "dblink_connect", "v", "", ""}}, lasting: []string{"SELECT dblink_connect('')", "SELECT run($1)"}, others: []string{"SELECT counts('t')"}},
		{rows: [][]string{{"language", "plperl", "", "", ""}}, lasting: []string{"SELECT run($1)"}},
		{rows: perl, lasting: []string{
			"SELECT perl()", "SELECT calls()", "SELECT compares()", "SELECT 1 <=> 2", "SELECT (1).perl", "TABLE indexed", "DELETE FROM fired",
			"SELECT counts('fired')", "SELECT 1; SELECT perl()", "DO $$ BEGIN DO LANGUAGE plperl '1'; END $$",
		}},
	} {
		catalog, err := NewCatalog(append(c.rows, ordinary...))
		if err != nil {
			t.Fatal(err)
		}
		for want, list := range map[bool][]string{true: append(c.lasting, always...), false: append(c.others, "SELECT plain()", "DO 'BEGIN END'", "TABLE t")} {
			for _, sql := range list {
				if got := Classify([]byte(sql), true, catalog); got.Lasting != want {
					t.Errorf("%s, with %v: %+v", sql, c.rows, got)
				}
			}
		}
	}
}
