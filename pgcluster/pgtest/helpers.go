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

// Lone runs a package's tests beside a lone leader, which *server is while they
// run, and returns the status to exit with. leaks is asked at the end for what the
// tests have left running.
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

// Must ends the test at an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Soon bounds what must not take long.
func Soon(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// Eventually waits for something that others bring about.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for begun := time.Now(); !ok(); Pause(begun) {
		if time.Since(begun) > time.Minute {
			t.Fatalf("after a minute still not: %s", what)
		}
	}
}

// Pause sleeps between two looks for something that is waited for since begun. Looking takes the
// processor from those who are to bring it about, so the pauses grow.
func Pause(begun time.Time) {
	time.Sleep(min(time.Millisecond+time.Since(begun)/4, 50*time.Millisecond))
}
