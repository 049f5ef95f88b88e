package route

import (
	"math"
	"strings"
	"testing"
)

func TestParseCursorCommand(t *testing.T) {
	for sql, want := range map[string]CursorCommand{
		`DECLARE "A b" NO SCROLL CURSOR WITH HOLD FOR SELECT ';'`: {Verb: CursorDeclare, Name: "A b", Query: 45},
		"/* x */ declare C cursor with hold for (select $1);":     {Verb: CursorDeclare, Name: "c", Start: 8, Query: 39, Parameters: true},
		`FETCH FORWARD 2000 FROM "c"`:                             {Verb: CursorFetch, Name: "c", Rows: 2000},
		"fetch all in c":                                          {Verb: CursorFetch, Name: "c", Rows: math.MaxInt32},
		"FETCH NEXT FROM c;":                                      {Verb: CursorFetch, Name: "c", Rows: 1},
		"CLOSE c":                                                 {Verb: CursorClose, Name: "c"},
	} {
		if got, ok := ParseCursorCommand([]byte(sql)); !ok || got != want {
			t.Errorf("%s: %+v, %t", sql, got, ok)
		}
	}
	for _, sql := range []string{
		"", "DECLARE c CURSOR FOR SELECT 1", "DECLARE c BINARY CURSOR WITH HOLD FOR SELECT 1", "DECLARE c NO CURSOR WITH HOLD FOR SELECT 1",
		"DECLARE c CURSOR WITH HOLD FOR SHOW work_mem", "DECLARE c CURSOR WITH HOLD FOR SELECT 1; SELECT 2", "DECLARE c CURSOR WITH HOLD FOR SELECT '",
		"DECLARE verbose CURSOR WITH HOLD FOR SELECT 1", "FETCH 0 FROM c", "FETCH -1 FROM c", "FETCH 1.5 FROM c", "FETCH PRIOR FROM c",
		"FETCH 99999999999 FROM c", "MOVE 1 FROM c", "CLOSE ALL", `CLOSE ""`, "CLOSE c d", "CLOSE " + strings.Repeat("c", 64),
	} {
		if got, ok := ParseCursorCommand([]byte(sql)); ok {
			t.Errorf("%s: %+v", sql, got)
		}
	}
}

func FuzzParseCursorCommand(f *testing.F) {
	f.Add([]byte(`DECLARE "c" NO SCROLL CURSOR WITH HOLD FOR SELECT $1`))
	f.Add([]byte("FETCH FORWARD 10 FROM c;"))
	f.Fuzz(func(t *testing.T, sql []byte) {
		command, ok := ParseCursorCommand(sql)
		if ok && (command.Name == "" || command.Verb == CursorDeclare && (command.Start >= command.Query || command.Query >= len(sql))) {
			t.Errorf("%+v", command)
		}
	})
}
