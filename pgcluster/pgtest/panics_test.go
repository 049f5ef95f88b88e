package pgtest

import (
	"os"
	"os/exec"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// passingTests is a Tests that calls a function and always passes.
type passingTests func()

func (p passingTests) Run() int { p(); return 0 }

func TestFailOnPanics(t *testing.T) {
	const childVariable = "PGTEST_PANIC_CHILD"
	if os.Getenv(childVariable) != "" {
		panics.Record("planted in a child process")
		return
	}
	t.Setenv(panics.FileVariable, "")
	for _, c := range []struct {
		name  string
		tests passingTests
		want  int
	}{
		{"no panic", func() {}, 0},
		{"a panic", func() { panics.Record("planted") }, 1},
		{"an expected panic", func() { ExpectPanic("planted"); panics.Record("planted") }, 0},
		{"one more than expected", func() { ExpectPanic("planted"); panics.Record("planted"); panics.Record("planted") }, 1},
		{"a panic in a child process", func() {
			child := exec.Command(os.Args[0], "-test.run=^TestFailOnPanics$")
			child.Env = append(os.Environ(), childVariable+"=1")
			Must(t, child.Run())
		}, 1},
	} {
		if got := FailOnPanics(c.tests).Run(); got != c.want {
			t.Errorf("%s: exit status %d, want %d", c.name, got, c.want)
		}
	}
}
