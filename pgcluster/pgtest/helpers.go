package pgtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Lone starts a leader without followers, stores it in *server, runs the package's tests and
// returns the exit status. After the tests it calls the leaks function, and fails the run if that
// returns an error.
func Lone(m *testing.M, server **pgcluster.Node, leaks func() error) int {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := pgcluster.Start(ctx, Quick(pgcluster.Options{}))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	*server = cluster.Leader()
	code := FailOnPanics(m).Run()
	if err := errors.Join(cluster.Stop(), leaks()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// Must fails the test immediately if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Soon returns a context that times out after a minute, or ends with the test.
func Soon(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// Eventually polls until the function ok returns true, and fails the test after a minute. The
// argument what describes the condition.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for begun := time.Now(); !ok(); Pause(begun) {
		if time.Since(begun) > time.Minute {
			t.Fatalf("timed out after a minute waiting until: %s", what)
		}
	}
}

// Pause sleeps between two polls; begun is the time at which the polling started. The sleeps get
// longer over time, because polling takes CPU time from the processes being waited for.
func Pause(begun time.Time) {
	time.Sleep(min(time.Millisecond+time.Since(begun)/4, 50*time.Millisecond))
}
