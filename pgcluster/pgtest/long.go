package pgtest

import "testing"

// Long skips a test that takes too much time for make test, which passes -short. make torture runs it.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("long test: runs without -short")
	}
}

// Size returns short under -short, as in make test, and full otherwise.
func Size[T any](short, full T) T {
	if testing.Short() {
		return short
	}
	return full
}
