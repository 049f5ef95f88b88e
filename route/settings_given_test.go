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
