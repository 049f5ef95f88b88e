package route

import "testing"

func TestFirst(t *testing.T) {
	for sql, want := range map[string]string{
		"":                                   "",
		"rollback":                           "rollback",
		"; /* ; */ rollback to \"a;\" ; end": `rollback to "a;" `,
		"select ';'; select 2":               "select ';'",
		"rollback; select 'x":                "rollback",
	} {
		if got := string(First([]byte(sql), true)); got != want {
			t.Errorf("%q: %q, not %q", sql, got, want)
		}
	}
}

func TestAnalyzesAtParse(t *testing.T) {
	for sql, want := range map[string]bool{
		"select 1": true, " /* copy */ (VALUES (1))": true, "TABLE t": true, "declare c cursor for select": true, "explain execute s": true,
		"copy (select 1) to stdout": false, "fetch c": false, "close all": false, "execute s": false, `"select"`: false, "": false,
	} {
		if got := AnalyzesAtParse([]byte(sql)); got != want {
			t.Errorf("%q: %t", sql, got)
		}
	}
}
