package route

import (
	"bytes"
	"strings"
	"testing"
)

func TestParseControl(t *testing.T) {
	for sql, want := range map[string]Control{
		"begin":                                 {Tag: "BEGIN"},
		"BEGIN WORK;;":                          {Tag: "BEGIN"},
		"/* a */ BEGIN /* b */ READ WRITE -- c": {Tag: "BEGIN"},
		"begin transaction isolation level read committed, read only not deferrable": {Tag: "BEGIN", Isolation: "read committed"},
		"start transaction isolation level repeatable read read only":                {Tag: "START TRANSACTION", Snapshot: true, Isolation: "repeatable read"},
		"end transaction and no chain":                                               {Tag: "COMMIT"},
		"ABORT":                                                                      {Tag: "ROLLBACK"},
	} {
		if got, ok := ParseControl([]byte(sql)); !ok || got != want {
			t.Errorf("%s: %+v, %t; want %+v", sql, got, ok, want)
		}
	}
	for _, sql := range []string{
		"", "start", "start work", "begin read", "begin read only,", "begin , read only", "begin work transaction", `begin "read" only`,
		"begin; select 1", "begin /* open", "commit and chain", "commit read only", "rollback to a", "commit prepared 'x'", "begin iſolation level serializable",
	} {
		if got, ok := ParseControl([]byte(sql)); ok {
			t.Errorf("%s is accepted as %+v", sql, got)
		}
	}
}

// FuzzParseControl checks that what ParseControl accepts is classified as the same kind of command.
func FuzzParseControl(f *testing.F) {
	for _, sql := range []string{"begin isolation level serializable, read only", "commit work", "abort and no chain;"} {
		f.Add([]byte(sql))
	}
	f.Fuzz(func(t *testing.T, sql []byte) {
		control, ok := ParseControl(sql)
		if !ok || bytes.IndexByte(sql, 0) >= 0 {
			return
		}
		class := Classify(sql, true, nil)
		want := map[Kind]string{Begin: "BS", BeginReadOnly: "BS", Commit: "C", Rollback: "R"}[class.Kind]
		if !strings.Contains(want, control.Tag[:1]) || class.Chain || class.Plain && control.Snapshot {
			t.Errorf("%q: %+v, but classified as %+v", sql, control, class)
		}
	})
}

func TestImportedSnapshot(t *testing.T) {
	for sql, want := range map[string]string{
		"SET TRANSACTION SNAPSHOT '00000003-00000009-1'":  "00000003-00000009-1",
		"/* a */ set transaction snapshot E'3-9-1';":      "3-9-1",
		"set transaction snapshot $x$3-9-1$x$":            "3-9-1",
		"set transaction snapshot '3-9-1'; select 1":      "",
		"set transaction snapshot '3-9-1":                 "",
		"set transaction snapshot $1":                     "",
		"set transaction isolation level repeatable read": "",
	} {
		if got := ImportedSnapshot([]byte(sql)); got != want {
			t.Errorf("%s: %q, want %q", sql, got, want)
		}
	}
}
