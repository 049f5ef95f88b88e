package route

import (
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestNewCatalogRefuses(t *testing.T) {
	for _, rows := range [][][]string{
		{{"function", "f", "v", ""}},
		{{"planet", "f", "", "", ""}},
	} {
		if _, err := NewCatalog(rows); err == nil || !strings.HasPrefix(err.Error(), "catalog: ") {
			t.Errorf("%v: %v", rows, err)
		}
	}
}

// TestNameHasWorstEffect checks that a name has the combined effect of all objects with that name,
// in any order of the rows.
func TestNameHasWorstEffect(t *testing.T) {
	rows := [][]string{
		{"function", "f", "i", "b", ""},
		{"function", "f", "v", "", "BEGIN CREATE TEMP TABLE x (i int); END"},
		{"function", "g", "s", "", "SELECT f()"},
		{"relation", "r", "", "", ""},
		{"relation", "r", "unlogged", "", ""},
		{"relation", "v", "", "", ""},
		{"view", "v", "", "", "SELECT g() FROM v2"},
		{"relation", "v2", "", "", ""},
		{"view", "v2", "", "", "SELECT 1 FROM r"},
	}
	for range len(rows) {
		rows = append(rows[1:], rows[0])
		c, err := NewCatalog(rows)
		if err != nil {
			t.Fatal(err)
		}
		for sql, want := range map[string]Class{
			"SELECT f()":       {Reason: ReasonVolatile, Pin: PinTemporary, Temporary: true, UserCode: true, At: 7},
			"SELECT g()":       {Reason: ReasonVolatile, Pin: PinTemporary, Temporary: true, UserCode: true, At: 7},
			"SELECT 1 FROM r":  {Reason: ReasonRelation, Unreplicated: true, At: 14},
			"SELECT 1 FROM v2": {Reason: ReasonRelation, Unreplicated: true, At: 14},
			"SELECT 1 FROM v":  {Reason: ReasonRelation, Pin: PinTemporary, Temporary: true, UserCode: true, Unreplicated: true, At: 14},
		} {
			got := Classify([]byte(sql), true, c)
			want.Schema = got.Schema
			if got.Reason == ReasonSessionState {
				got.Reason = ReasonVolatile // f gives both reasons, depending on the order
			}
			if got != want {
				t.Errorf("%s: %+v, want %+v", sql, got, want)
			}
		}
	}
}

// TestLaterRelease checks that a built-in function that is missing from reviewed.txt, as a minor
// release may add, runs on the leader regardless of its volatility.
func TestLaterRelease(t *testing.T) {
	var rows [][]string
	for name, mark := range map[string]string{"pg_brand_new": "s", "brand_new": "i", "rewrite_it": "v", "lower": "i", "to_char": "s"} {
		rows = append(rows, []string{"function", name, mark, "b", ""})
	}
	c, err := NewCatalog(append(rows, []string{"function", "mine", "s", "", "SELECT 1"}))
	if err != nil {
		t.Fatal(err)
	}
	for call, want := range map[string]Reason{
		"pg_brand_new()": ReasonVolatile, "brand_new()": ReasonVolatile, "rewrite_it()": ReasonVolatile,
		"lower('A')": ReasonRead, "to_char(1, '9')": ReasonRead, "mine()": ReasonRead,
	} {
		if got := Classify([]byte("SELECT "+call), true, c); got.Reason != want {
			t.Errorf("%s: %v, want %v", call, got.Reason, want)
		}
	}
}

// testLockedRelations loads the catalog while another session has locked a table. The load must not
// wait, and objects that depend on the table are assumed to do anything.
func testLockedRelations(t *testing.T, conn, other *pgconn.PgConn) {
	mustQuery(t, conn, `CREATE SCHEMA held; SET search_path = held;
		CREATE TABLE mine (i int DEFAULT 3, CHECK (i > 0)); CREATE TABLE free (i int DEFAULT 4);
		CREATE VIEW over_mine AS SELECT i FROM mine; CREATE VIEW over_view AS SELECT i FROM over_mine; CREATE VIEW over_free AS SELECT i FROM free;
		CREATE POLICY p ON mine USING (i > 1);
		CREATE RULE r AS ON UPDATE TO free DO ALSO SELECT i FROM mine;
		CREATE TABLE ruled (i int); CREATE RULE r AS ON INSERT TO ruled DO ALSO SELECT i FROM mine;
		CREATE FUNCTION of_mine() RETURNS int LANGUAGE sql STABLE BEGIN ATOMIC SELECT i FROM mine; END;
		CREATE TABLE guarded (i int); CREATE POLICY p ON guarded USING (i IN (SELECT i FROM mine));
		CREATE FUNCTION rows_of_mine() RETURNS SETOF mine LANGUAGE sql STABLE AS 'SELECT 1'; CREATE VIEW over_function AS SELECT i FROM rows_of_mine();
		CREATE TYPE pair AS (a int); CREATE TABLE paired (p pair CHECK ((p).a > 0)); CREATE VIEW over_field AS SELECT (p).a FROM paired;
		CREATE TABLE defaulted (i int DEFAULT (ROW(1)::pair).a);
		CREATE DOMAIN checked_pair AS pair CHECK ((VALUE).a > 0); CREATE DOMAIN checked_row AS mine CHECK ((VALUE).i > 0);
		CREATE TABLE arrays (pairs pair[], mines mine[] DEFAULT '{(1)}'); CREATE VIEW over_array AS SELECT count(*) FROM arrays, unnest(pairs);
		CREATE FUNCTION with_default(x pair[] DEFAULT '{(1)}') RETURNS int LANGUAGE sql AS 'SELECT 1';
		CREATE FUNCTION checked_rows() RETURNS SETOF checked_row LANGUAGE sql STABLE AS 'SELECT NULL::held.checked_row';
		CREATE VIEW over_domain AS SELECT count(*) FROM checked_rows();
		CREATE FUNCTION out_rows(OUT pairs pair[], OUT n int) RETURNS SETOF record LANGUAGE plpgsql STABLE AS 'BEGIN END';
		CREATE VIEW over_parameter AS SELECT count(*) FROM out_rows(), unnest(pairs);
		CREATE FUNCTION pairs_of(int) RETURNS pair[] LANGUAGE plpgsql STABLE AS 'BEGIN END'; CREATE OPERATOR ### (RIGHTARG = int, FUNCTION = pairs_of);
		CREATE VIEW over_operator AS SELECT count(*) FROM unnest(### 1);
		CREATE TYPE outer_pair AS (p pair); CREATE TABLE nested (o outer_pair DEFAULT '("(1)")');
		CREATE VIEW locks AS SELECT pg_try_advisory_lock(1); CREATE VIEW locks_mine AS SELECT FROM locks, mine;
		CREATE FUNCTION locks_with_mine() RETURNS bool BEGIN ATOMIC SELECT pg_try_advisory_lock(i) FROM mine; END;
		CREATE TABLE locking_policy (); CREATE POLICY p ON locking_policy USING ((SELECT pg_try_advisory_lock(i) FROM mine));
		CREATE TABLE locking_default (b bool DEFAULT pg_try_advisory_lock((ROW(1)::pair).a));
		CREATE TABLE locking_rule (); CREATE RULE r AS ON DELETE TO locking_rule DO ALSO SELECT pg_try_advisory_lock(i) FROM mine;
		CREATE DOMAIN locking_pair AS pair CHECK (pg_try_advisory_lock((VALUE).a));
		RESET search_path`)
	defer mustQuery(t, conn, "DROP SCHEMA held CASCADE")
	for _, locks := range []bool{false, true} {
		if locks {
			mustQuery(t, other, "BEGIN; LOCK TABLE held.mine; ALTER TYPE held.pair ADD ATTRIBUTE b int")
			defer mustQuery(t, other, "ROLLBACK")
		}
		mustQuery(t, conn, "SET lock_timeout = '1s'")
		catalog, err := NewCatalog(mustQuery(t, conn, CatalogQuery))
		if err != nil {
			t.Fatal(err)
		}
		if catalog.Held() != locks {
			t.Errorf("held: %v, want %v", catalog.Held(), locks)
		}
		for sql, unclear := range map[string]bool{
			"SELECT i FROM held.over_mine": true, "SELECT i FROM held.over_view": true, "SELECT i FROM held.over_free": false,
			"SELECT held.of_mine()": true, "INSERT INTO held.mine VALUES (1)": true, "INSERT INTO held.ruled VALUES (1)": true,
			"DELETE FROM held.over_mine": true, "SELECT i FROM held.free": false,
			"TABLE held.guarded": true, "TABLE held.over_function": true, "SELECT held.rows_of_mine()": false,
			"TABLE held.over_field": true, "DELETE FROM held.paired": true, "DELETE FROM held.defaulted": true,
			"TABLE held.over_array": true, "TABLE held.over_domain": true, "SELECT held.with_default()": true, "DELETE FROM held.nested": true,
			"SELECT NULL::held.checked_pair": true, "TABLE held.over_parameter": true, "TABLE held.over_operator": true,
		} {
			if c := Classify([]byte(sql), true, catalog); c.Unknown() != (unclear && locks) || c.Pin != PinNone {
				t.Errorf("%s: locked %v, %+v", sql, locks, c)
			}
		}
		for _, sql := range []string{ // the lock must not hide their session state
			"TABLE held.locks_mine", "SELECT held.locks_with_mine()", "TABLE held.locking_policy", "DELETE FROM held.locking_default",
			"DELETE FROM held.locking_rule", "SELECT NULL::held.locking_pair",
		} {
			if c := Classify([]byte(sql), true, catalog); c.Pin != PinLock {
				t.Errorf("%s: locked %v, %+v", sql, locks, c)
			}
		}
	}
	mustQuery(t, conn, "RESET lock_timeout")
}

// TestSettledEffects checks that, in any order of the rows, running all rules again would change
// nothing.
func TestSettledEffects(t *testing.T) {
	rows, err := storedRows()
	if err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 10 {
		rng.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
		b, err := newCatalogBuilder(rows, nil, maxCatalogNames)
		if err != nil {
			t.Fatal(err)
		}
		b.propagateEffects()
		tables := []map[string]effect{b.functions, b.relations, b.operators, b.types, b.writeEffects, b.conversions}
		var before []map[string]effect
		for _, table := range tables {
			before = append(before, maps.Clone(table))
		}
		for _, r := range b.rules.rules {
			r.run()
		}
		for i, table := range tables {
			for name, e := range table {
				if before[i][name] != e {
					t.Errorf("running all rules again changed the effect of %q", name)
				}
			}
		}
		if b.rules.restart {
			t.Error("running all rules again changed the effect of all expressions")
		}
	}
}
