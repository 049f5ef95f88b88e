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

func TestFirstWord(t *testing.T) {
	for sql, want := range map[string]struct{ isQuery, analyzes bool }{
		"select 1": {true, true}, " /* copy */ (VALUES (1))": {true, true}, "TABLE t": {true, true},
		"declare c cursor for select": {false, true}, "explain execute s": {false, true},
		"copy (select 1) to stdout": {}, "fetch c": {}, "close all": {}, "execute s": {}, `"select"`: {}, "": {},
	} {
		if isQuery, analyzes := IsQuery([]byte(sql)), AnalyzesAtParse([]byte(sql)); isQuery != want.isQuery || analyzes != want.analyzes {
			t.Errorf("%q: IsQuery is %t, AnalyzesAtParse is %t", sql, isQuery, analyzes)
		}
	}
}
