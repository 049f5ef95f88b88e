package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
)

// writeModule loads a module with the given declarations in a public and an internal package.
func writeModule(t *testing.T, public, internal string) *apidiff.Module {
	t.Helper()
	directory := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":          "module example.test/m\ngo 1.27\n",
		"p/p.go":          "package p\nimport \"example.test/m/internal/q\"\nvar _ = q.Used\n" + public,
		"internal/q/q.go": "package q\nconst Used = 0\n" + internal,
	} {
		path := filepath.Join(directory, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	module, err := loadModule(directory)
	if err != nil {
		t.Fatal(err)
	}
	return module
}

func TestFindIncompatibleChanges(t *testing.T) {
	const (
		declared = "type T struct{ A int }; func (T) M() {}; "
		rest     = "func F(T) q.S { return q.S{} }; const C = 1"
		exposed  = "type S struct{ B int }; "
	)
	released := writeModule(t, declared+rest, exposed+"func Hidden() {}")
	for name, c := range map[string]struct{ public, internal, want string }{
		"internal function removed":  {declared + rest, exposed, ""},
		"moved with an alias":        {"type T = q.U; " + rest, exposed + "type U struct{ A int }; func (U) M() {}", ""},
		"moved without a method":     {"type T = q.U; " + rest, exposed + "type U struct{ A int }", "p.T.M: removed"},
		"moved with another field":   {"type T = q.U; " + rest, exposed + "type U struct{ A uint }; func (U) M() {}", "p.T.A: changed from int to uint"},
		"exposed field renamed":      {declared + rest, "type S struct{ D int }", "q.S.B: removed"},
		"not comparable":             {declared + rest, "type S struct{ B int; f func() }", "q.S: old is comparable, new is not"},
		"function removed":           {declared + "const C = 1", exposed, "p.F: removed"},
		"parameter changed":          {declared + strings.Replace(rest, "F(T)", "F(*T)", 1), exposed, "p.F: changed from func(p.T) q.S to func(*p.T) q.S"},
		"constant became a variable": {declared + strings.Replace(rest, "const C", "var C", 1), exposed, "p.C: changed from Const to Var\np.C: changed from untyped int to int"},
		"constant changed":           {declared + rest + "0", exposed, "p.C: value changed from 1 to 10"},
	} {
		if got := strings.Join(findIncompatibleChanges(released, writeModule(t, c.public, c.internal)), "\n"); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
