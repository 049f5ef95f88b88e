package route

import "testing"

func TestIsAnalyzedAtParse(t *testing.T) {
	for sql, want := range map[string]bool{
		"select 1": true, " /* c */ (VALUES (1))": true, "; with a as (select) table a": true, "CALL p()": true,
		"create temp table t as select 1": true, "explain select 1": true,
		"": false, "lock t": false, "set transaction read only": false, "rollback": false, "vacuum": false,
		"create index concurrently on t (i)": false, "create database d": false, "create": false, `"select"`: false, "'": false,
	} {
		if got := IsAnalyzedAtParse([]byte(sql)); got != want {
			t.Errorf("%q: %v", sql, got)
		}
	}
}
