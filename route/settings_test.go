package route

import (
	"fmt"
	"strings"
	"testing"
)

func TestSetsOnly(t *testing.T) {
	const anywhere, leader, writes = "on any server", "on the leader", "may write"
	for sql, want := range map[string]string{
		"SELECT set_config('TimeZone', 'UTC', false)":                                               anywhere,
		"SELECT pg_catalog.set_config('search_path', '', false), set_config('work_mem', $1, false)": anywhere,
		"SELECT set_config('app.tenant', v, false) FROM t":                                          leader,
		"SELECT set_config('app.tenant', 'a', true)":                                                leader,
		"SELECT set_config('role', 'nobody', false)":                                                leader,
		"SELECT set_config($1, $2, false)":                                                          leader,
		"SELECT set_config('TimeZone', 'UTC', false), nextval('s1')":                                writes,
		"SELECT set_config('TimeZone', wf()::text, false)":                                          writes,
		"SELECT set_config('TimeZone', v, false) FROM t FOR UPDATE":                                 writes,
		"SELECT set_config('TimeZone', 'UTC', false); DELETE FROM t":                                writes,
		"SELECT leaves_setting()":                                                                   writes,
	} {
		class, got := Classify([]byte(sql), true, scriptCatalog(t)), writes
		if class.SetsOnAnyServer() {
			got = anywhere
		} else if class.SetsOnly {
			got = leader
		}
		if got != want {
			t.Errorf("%s: %s, want %s", sql, got, want)
		}
	}
}

func TestResets(t *testing.T) {
	var many strings.Builder
	for i := range maxObjectSettingsLen {
		fmt.Fprintf(&many, "SET LOCAL app.v%d TO DEFAULT; ", i)
	}
	for code, want := range map[string]string{
		"SET LOCAL work_mem TO DEFAULT; SET LOCAL a.b.c = DEFAULT": "a.b.c work_mem",
		"SET LOCAL TIME ZONE LOCAL":                                "timezone",
		"SET LOCAL work_mem = 64; INSERT INTO t DEFAULT VALUES":    "",
		"SET LOCAL search_path = 'default'":                        "",
		"RESET work_mem; SET a.b TO DEFAULT; RESET ALL":            "a.b all work_mem",
		"SET LOCAL work_mem = 64":                                  "",
	} {
		for _, sql := range []string{code, "DO $$ BEGIN " + code + "; END $$"} {
			if got := Classify([]byte(sql), true, scriptCatalog(t)).Resets; got != want {
				t.Errorf("%.80s: %q, want %q", sql, got, want)
			}
		}
	}
	if got := Classify([]byte(many.String()), true, scriptCatalog(t)).Resets; !strings.HasPrefix(got, "app.v0 ") || len(got) > maxObjectSettingsLen {
		t.Errorf("many resets: %q", got)
	}
}
