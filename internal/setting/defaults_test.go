package setting

import "testing"

func TestUseOfDefaults(t *testing.T) {
	settings := map[string]string{"search_path": "tenant", "app.id": "7"}
	for sql, want := range map[string]DefaultsUse{
		"UPDATE t SET x = DEFAULT; SELECT NULL":                       IgnoresDefaults,
		"RESET work_mem; SELECT 1":                                    IgnoresDefaults,
		"SELECT setting FROM pg_settings":                             IgnoresDefaults,
		"SET LOCAL Search_Path TO DEFAULT":                            RestoresDefaults,
		"DO $$ BEGIN RESET app.id; END $$":                            RestoresDefaults,
		"RESET ALL;CLOSE ALL;SELECT pg_advisory_unlock_all();":        RestoresDefaults,
		"RESET ALL; SELECT * FROM t":                                  ReadsDefaults,
		"DO $$ BEGIN RESET search_path; DELETE FROM t; END $$":        ReadsDefaults,
		"SELECT pg_catalog.set_config('search_path', NULL, true)":     ReadsDefaults,
		"SELECT s.reset_val FROM pg_catalog.pg_settings s WHERE true": ReadsDefaults,
	} {
		if got := ClassifyDefaultsUse([]byte(sql), settings); got != want {
			t.Errorf("%s: %d, want %d", sql, got, want)
		}
	}
}

func TestRestoreSQL(t *testing.T) {
	for value, want := range map[string]string{
		`T-1,$user , "My App"`:    `SET LOCAL search_path TO "t-1", "$user", "My App"`,
		`"a,b"`:                   `SELECT pg_catalog.set_config('search_path', '"a,b"', true)`,
		`"a""; drop table t; --"`: `SELECT pg_catalog.set_config('search_path', '"a""; drop table t; --"', true)`,
		``:                        `SELECT pg_catalog.set_config('search_path', '', true)`,
	} {
		if got := RestoreSQL("search_path", value, true, true); got != want {
			t.Errorf("%s: %s", value, got)
		}
	}
}
