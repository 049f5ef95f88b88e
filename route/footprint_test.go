package route

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func footprintOf(names string) Footprint {
	f := Footprint{Known: true}
	for name := range strings.FieldsSeq(names) {
		f.add(RelationKey(name))
	}
	return f
}

func TestFootprint(t *testing.T) {
	const whole = "*"
	c := scriptCatalog(t)
	for sql, names := range map[string]string{
		"": "", "SELECT 1": "", "BEGIN": "", "COMMIT": "", "SAVEPOINT a": "", "SET work_mem = '8MB'": "", "SHOW shared_buffers": "",
		"SHOW lsnproxy.node": "", "SELECT pg_sleep(0), pg_typeof(1), now()": "",
		"TABLE public.T": "t", "COPY t2 TO STDOUT": "t2", "SELECT * FROM t a, t b JOIN t2 ON true": "t t2",
		"SELECT (SELECT 1 FROM t2) FROM v_ro": "t2 v_ro", "SELECT * FROM parent_ok, guarded_ok": "parent_ok guarded_ok",
		"WITH t AS (TABLE t2) TABLE t": "t2", "WITH t AS (TABLE t) TABLE t": "t", "WITH t AS (SELECT 1) TABLE public.t": "t",
		"BEGIN; TABLE t; TABLE mv": "t mv", "DECLARE c CURSOR FOR TABLE t": "t",
		"DECLARE c CURSOR FOR WITH x AS (TABLE t) TABLE x": "t",
		"SELECT close(id, 1), id =~= 2 FROM t":             "t", // the sources of this function and this operator read no table

		"SELECT wf_ro()": whole, "SELECT 1; SELECT wf_ro()": whole, "SELECT lo_get(1)": whole, "SELECT (1::oid).lo_get": whole,
		"SELECT o.lo_get FROM unnest('{1}'::oid[]) o": whole, "SELECT obj_description(1)": whole,
		"SELECT age(xmin) FROM t": whole, "SELECT age(now(), now()) FROM t": "t",
		"TABLE pg_class": whole, "TABLE pg_catalog.pg_tables": whole, "TABLE information_schema.sql_features": whole, "TABLE tables": whole,
		"FETCH c": whole, "DELETE FROM t": whole, "TABLE unheard_of": whole, "SELECT '": whole,
	} {
		want := footprintOf(names)
		if names == whole {
			want = Footprint{}
		}
		for range 3 { // the third result comes from the cache
			if got := Classify([]byte(sql), true, c).Footprint; got != want {
				t.Errorf("%s: %v, want %v", sql, got, want)
			}
		}
	}
}

// TestFootprintThroughDefinitions checks that a function that reads tables is found through views,
// policies, parents, operators and other functions.
func TestFootprintThroughDefinitions(t *testing.T) {
	rows := [][]string{
		{"function", "reads", "s", "uq", "SELECT 1 FROM r"},
		{"function", "calls", "i", "q", "SELECT (1).reads"},
		{"function", "compares", "i", "q", "SELECT 1 <=> 2"},
		{"function", "in_c", "s", "", ""},
		{"function", "pure", "s", "q", "SELECT 1"},
		{"operator", "<=>", "s", "reads", ""},
		{"view", "over_function", "", "", "SELECT calls()"},
		{"view", "over_view", "", "", "TABLE over_function"},
		{"policy", "child", "", "", "SELECT in_c()"},
		{"inherits", "child", "", "parent", ""},
	}
	var many []string
	for i := range len(Footprint{}.Keys) + 1 {
		many = append(many, fmt.Sprint("r", i))
	}
	rows = append(rows, []string{"view", "wide", "", "", "SELECT pure() FROM " + strings.Join(many, ", ")})
	for _, name := range append(many, "r", "wide", "over_function", "over_view", "child", "parent") {
		rows = append(rows, []string{"relation", name, "", "", ""})
	}
	c, err := NewCatalog(rows)
	if err != nil {
		t.Fatal(err)
	}
	for sql, known := range map[string]bool{
		"TABLE wide": true, "SELECT FROM " + strings.Join(many[1:], ", "): true, "SELECT FROM " + strings.Join(many, ", "): false,
		"TABLE over_view": false, "TABLE parent": false, "SELECT compares()": false, "SELECT 1 <=> 2": false,
	} {
		if got := Classify([]byte(sql), true, c); got.Kind != Read || got.Footprint.Known != known {
			t.Errorf("%s: %+v", sql, got)
		}
	}
}

func TestLookUpLongRead(t *testing.T) {
	c := scriptCatalog(t).Clone()
	sql := []byte("SELECT " + strings.Repeat(`"t"."v", `, 700) + "1 FROM t")
	Classify(sql, true, c)
	Classify(sql, true, c)
	if class := c.LookUpRead(sql, nil); class == nil || class.Footprint != footprintOf("t") {
		t.Errorf("%+v", class)
	}
}

// lockedRelations lists each locked user relation with the relations that lead to it through views,
// policies and inheritance, itself included.
const lockedRelations = `WITH RECURSIVE edge(target, source) AS (
  SELECT inhrelid, inhparent FROM pg_inherits
  UNION SELECT refobjid, ev_class FROM pg_depend JOIN pg_rewrite r ON r.oid = objid AND classid = r.tableoid
  UNION SELECT refobjid, polrelid FROM pg_depend JOIN pg_policy p ON p.oid = objid AND classid = p.tableoid
), leads(locked, source) AS (
  SELECT c.oid, c.oid FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
  WHERE pid = pg_backend_pid() AND c.oid >= 16384 AND relkind NOT IN ('i', 'I', 't')
  UNION SELECT locked, e.source FROM leads l JOIN edge e ON e.target = l.source)
SELECT locked::regclass, string_agg(relname, ',') FROM leads JOIN pg_class ON oid = source GROUP BY 1`

// testFootprints runs every query of the scripts, and checks that its footprint covers each relation
// that the server has locked for it.
func testFootprints(t *testing.T, conn *pgconn.PgConn) {
	uncovered := func(sql string, f Footprint) (locked int, missing []string) {
		mustQuery(t, conn, "BEGIN")
		defer mustQuery(t, conn, "ROLLBACK")
		if _, code := tryQuery(t, conn, sql); code != "" {
			return 0, nil
		}
		rows := mustQuery(t, conn, lockedRelations)
		for _, row := range rows {
			if !slices.ContainsFunc(strings.Split(row[1], ","), func(name string) bool { return slices.Contains(f.Keys[:f.Count], RelationKey(name)) }) {
				missing = append(missing, row[0])
			}
		}
		return len(rows), missing
	}
	if _, missing := uncovered("SELECT wf_ro() FROM t2", footprintOf("t2")); !slices.Equal(missing, []string{"t"}) {
		t.Fatalf("a table read by a function is not detected: %v", missing)
	}
	checked := 0
	for _, sql := range scriptStatements(t) {
		if class := Classify([]byte(sql), true, scriptCatalog(t)); class.Footprint.Known && (class.Kind == Read || IsQuery([]byte(sql)) && !class.Multi) {
			locked, missing := uncovered(sql, class.Footprint)
			if checked += locked; missing != nil {
				t.Errorf("%s: the footprint lacks %v", sql, missing)
			}
		}
	}
	if checked < 30 {
		t.Errorf("only %d locks were checked", checked)
	}
}
