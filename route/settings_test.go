package route

import "testing"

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
