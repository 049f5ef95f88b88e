package route

import (
	"strings"
	"testing"
)

func TestSetsOnlyGivenValues(t *testing.T) {
	for sql, want := range map[string]bool{
		"select set_config('app.t', $1, true)":                                                  true,
		`SELECT pg_catalog.set_config($1, $2::uuid::text, $3) AS a, set_config('b', '', TRUE);`: true,
		`select set_config('app.t', cast($1 as varchar(9)), true) as "tenant"`:                  true,
		"select set_config('app.t', coalesce($1, gen_random_uuid()::text), true)":               false,
		"select set_config('app.t', $1 || current_timestamp, true)":                             false,
		"select set_config('app.t', $1::timestamptz::text, true)":                               false,
		"select set_config('app.t', cast($1 as date)::text, true)":                              false,
		`select set_config('app.t', "now"()::text, $1)`:                                         false,
		"select set_config('app.t', v, true) from unnest($1::text[]) v":                         false,
		`select set_config('app.t', 'a\b', $1)`:                                                 false,
		"select set_config('app.t', 'é', $1)":                                                   false,
		"select set_config('app.t', $1, true) '":                                                false,
		"select set_config('app.t', $1, true)" + strings.Repeat(" ", maxGivenValuesText):        false,
	} {
		if got := SetsOnlyGivenValues([]byte(sql)); got != want {
			t.Errorf("%s: %t", sql, got)
		}
	}
}

// FuzzSetsOnlyGivenValues checks that a computed value is found wherever it follows a query.
func FuzzSetsOnlyGivenValues(f *testing.F) {
	f.Add(`select set_config('app.t', cast($1 as text), true) as "a"`)
	f.Add("select set_config($1, $x$ -- $x$, true) as -- b")
	f.Fuzz(func(t *testing.T, sql string) {
		if SetsOnlyGivenValues([]byte(sql)) && SetsOnlyGivenValues([]byte(sql+"\n, now()")) {
			t.Errorf("%q hides a call", sql)
		}
	})
}

func TestLocalSettingsSetBy(t *testing.T) {
	for sql, want := range map[string]string{
		"SELECT set_config('App.T', (SELECT t FROM m WHERE l = $1), true)":                          "app.t",
		`SELECT pg_catalog."set_config"('role'::text, f(1, 2), TRUE), set_config('a.b', 'é', true)`: "role a.b",
		"SELECT set_config('a.b', set_config('a.c', 'x', true), true)":                              "a.b a.c",
		"SELECT set_config('a.b', set_config('a.c', 'x', false), true)":                             "",
		"SELECT set_config('a.b', 'x', random() < 1 AND true)":                                      "",
		"SELECT set_config('a.' || k, 'x', true) FROM t":                                            "",
		"SELECT set_config('seed', '0', true)":                                                      "",
		"SELECT set_config('session_authorization', 'u', true)":                                     "",
		"SELECT set_config('transaction_read_only', 'on', true)":                                    "",
		`SELECT set_config('a.b', '\', true)`:                                                       "",
		"SELECT 'set_config(''a.b'', ''x'', true)'":                                                 "",
	} {
		if names, ok := LocalSettingsSetBy([]byte(sql)); ok != (want != "") || strings.Join(names, " ") != want {
			t.Errorf("%s: %q, %t; want %q", sql, names, ok, want)
		}
	}
}
