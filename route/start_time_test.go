package route

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// TestTimed checks which statements may use their transaction's start time, directly or through the
// functions and views that they name.
func TestTimed(t *testing.T) {
	c, err := NewCatalog([][]string{
		{"function", "f", "s", "", "BEGIN RETURN Current_Timestamp; END"},
		{"function", "g", "s", "", "SELECT f()"},
		{"function", "h", "s", "", "SELECT 'snow'"},
		{"relation", "r", "", "", ""},
		{"relation", "v", "", "", ""},
		{"view", "v", "", "", "SELECT g() FROM r"},
		{"relation", "w", "", "", ""},
		{"view", "w", "", "", "SELECT now() FROM r"},
		{"function", "reads", "s", "", "SELECT count(*) FROM w"},
		{"function", "now", "s", "b", ""},
		{"function", "count", "i", "b", ""},
	})
	if err != nil {
		t.Fatal(err)
	}
	for sql, want := range map[string]bool{
		"SELECT 1 FROM r": false, "SELECT h()": false, "SELECT count(*), known, page, current_user FROM r": false,
		"SELECT NOW()": true, "SELECT 'today'::date": true, "SELECT E'\\x6eow'::date": true, "SELECT LOCALTIME(0)": true,
		"SELECT age, r.age, now, r.current_date_x FROM r WHERE 1 & 2 = 0": false, `SELECT 'Tom & Jerry', 'a\_b%', '\'`: false,
		"SELECT 'see you all today'": false, "SELECT 1 FROM r WHERE a LIKE '%today%'": false, "SELECT 1 /* now() */": false,
		"SELECT age(a, b) FROM r": false, "SELECT age(coalesce(a, b)) FROM r": true, "SELECT (a).age FROM r": true,
		`SELECT pg_catalog."now" ()`: true, "SELECT CURRENT_DATE": true, `SELECT U&"\006Eow"()`: true,
		"SELECT f()": true, "SELECT g()": true, "SELECT 1 FROM v": true, "SELECT 1 FROM w": true, "SELECT reads()": true,
	} {
		class := Classify([]byte(sql), true, c)
		if got := class.Timed || Timely([]byte(sql)); got != want {
			t.Errorf("%s: %v, want %v", sql, got, want)
		}
		if class.Timed && class.Reason != ReasonRead {
			t.Errorf("%s: %v", sql, class.Reason)
		}
	}
}

// testTimelyLiterals checks that Timely reports each literal whose value on the server depends on the
// current date or time.
func testTimelyLiterals(t *testing.T, conn *pgconn.PgConn) {
	for _, literal := range []string{
		`'now'`, `' NOW '`, `$x$now$x$`, `E'\156ow'`, `E'\x6eow'`, `E'\u006Eow'`, `E'n\ow'`, `E'\tnow'`, `U&'\006Eow'`, `U&'\+00006Eow'`,
		`U&'!006Eow' UESCAPE '!'`, "'n' -- ' \n'ow'", `N'now'`, `'%today%'`, `'today 10:00 pm'`, `'tomorrow allballs'`, `'yesterday, 10:00'`,
		`'today at 10:00 EST'`, `'today 10:00 America/Port-au-Prince'`, `'Monday today 10:00 Japan'`,
		`('{2020-01-01,"n\ow"}'::timestamptz[])[2]`, `lower('[today,tomorrow)'::daterange)`,
	} {
		sql := "SELECT (" + literal + ")::timestamptz BETWEEN statement_timestamp() - interval '3 days' AND statement_timestamp() + interval '3 days'"
		if rows, code := tryQuery(t, conn, sql); code != "" || rows[0][0] != "t" {
			t.Errorf("%s is not near the current time: %v %s", literal, rows, code)
		}
		if !Timely([]byte(sql)) {
			t.Errorf("%s is not reported", literal)
		}
	}
}

func FuzzTimely(f *testing.F) {
	for _, sql := range []string{`SELECT E'\x6e\157\u0077\', U&'\+0000', 'a'` + "\n-- '\n'b'", "SELECT age((1), $$now$$"} {
		f.Add([]byte(sql))
	}
	f.Fuzz(func(t *testing.T, sql []byte) {
		Timely(sql)
		if !Timely(append([]byte("SELECT now(), "), sql...)) {
			t.Error("now() is not reported")
		}
	})
}

// TestUsesOfTransaction checks the other ways in which a statement can depend on its transaction.
func TestUsesOfTransaction(t *testing.T) {
	c, err := NewCatalog([][]string{
		{"function", "opens", "s", "", "DECLARE c refcursor; BEGIN OPEN c FOR SELECT 1; RETURN c; END"},
		{"function", "calls", "s", "", "SELECT opens()"},
		{"function", "price", "s", "", "SELECT open FROM r"},
		{"function", "level", "s", "", "SELECT current_setting('transaction_isolation')"},
		{"function", "exports", "v", "", "SELECT pg_export_snapshot()"},
		{"relation", "r", "", "", ""},
		{"relation", "v", "", "", ""},
		{"view", "v", "", "", "SELECT level(), calls() FROM r"},
		{"function", "current_setting", "s", "b", ""},
		{"function", "pg_export_snapshot", "v", "b", ""},
	})
	if err != nil {
		t.Fatal(err)
	}
	for sql, want := range map[string]txnUse{
		"SELECT calls()":                   opensCursor,
		"SELECT price()":                   0,
		"SELECT level()":                   usesModes,
		"TABLE v":                          usesModes | opensCursor,
		"SHOW TRANSACTION ISOLATION LEVEL": usesModes,
		"SHOW transaction_deferrable":      usesModes,
		"SELECT current_setting('Transaction_Isolation')": usesModes,
		"SHOW default_transaction_isolation":              0,
		"SELECT pg_export_snapshot()":                     exportsSnapshot,
		"SELECT exports(); SELECT level()":                exportsSnapshot | usesModes,
	} {
		if class := Classify([]byte(sql), true, c); class.uses() != want {
			t.Errorf("%s: %04b, want %04b", sql, class.uses(), want)
		}
	}
}
