package route

import (
	"slices"
	"strings"
	"testing"
)

func scanLongText(c *Catalog, text string, piece int) Class {
	scanner := NewLongText(c)
	for part := range slices.Chunk([]byte(text), piece) {
		scanner.Add(part)
	}
	return scanner.Class()
}

func TestLongText(t *testing.T) {
	filler := strings.Repeat("INSERT INTO t VALUES (1, 'we set a load of settings, and setseed', 'load', 'a load ');\n", 10)
	for sql, want := range map[string]Class{
		"UPDATE t SET v = 'a.b'":                     {Sets: "?"},
		"SET App.Tenant = 1; SET SESSION a.b TO 2":   {Sets: "? a.b app.tenant"},
		"SELECT pg_catalog.set_config('a.b', '', f)": {Sets: "? a.b"},
		"DO $$SET a.b = 1$$":                         {Sets: "? a.b"},
		"SELECT leaves_setting ()":                   {Sets: "? app.user"},
		"SELECT set_config(v, '', false) FROM t":     {Sets: "?", Pin: PinSetting},
		`SELECT "setseed"(0)`:                        {Sets: "?", Pin: PinSetting},
		"LOAD 'auto_explain'":                        {Sets: "?", Pin: PinLibrary},
	} {
		for _, text := range []string{sql + ";" + filler, filler + sql, filler + sql + ";" + filler} {
			for _, piece := range []int{1, 7, 300, len(text)} {
				if got := scanLongText(scriptCatalog(t), text, piece); got != want {
					t.Errorf("%s in pieces of %d: pin %q, sets %q", sql, piece, got.Pin, got.Sets)
				}
			}
		}
	}
}

func FuzzLongText(f *testing.F) {
	f.Add("set a.b; set_config('a.b', load '")
	f.Fuzz(func(t *testing.T, text string) {
		if got := scanLongText(nil, text+";\nLOAD 'x'", 5); got.Pin&PinLibrary == 0 || !got.Unknown() {
			t.Errorf("%+v", got)
		}
	})
}
