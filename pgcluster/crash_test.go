package pgcluster_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	osexec "os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// crashVariable makes this test binary run runCrashingCaller. Its value is the cluster's directory,
// or "temporary".
const crashVariable = "PGCLUSTER_TEST_CRASH"

// runCrashingCaller starts a cluster, prints "started" and waits to be killed.
func runCrashingCaller(dir string) {
	o := pgcluster.Options{Followers: 2}
	if dir != "temporary" {
		o.Dir = dir
	}
	if _, err := pgcluster.Start(context.Background(), o); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("started")
	time.Sleep(time.Hour)
}

// startCaller starts a child process that starts a cluster, with its temporary files in tmp. If
// wait is set, it waits until the cluster is running.
func startCaller(t *testing.T, dir, tmp string, wait bool) *osexec.Cmd {
	t.Helper()
	cmd := osexec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), crashVariable+"="+dir, "TMPDIR="+tmp)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // in case the test failed before killing the child
		_ = cmd.Wait()
	})
	if wait {
		said := make([]byte, 4000)
		n, err := out.Read(said)
		if err != nil || string(said[:n]) != "started\n" {
			t.Fatalf("the caller says %q, %v", said[:n], err)
		}
	}
	return cmd
}

func TestCallerCrashes(t *testing.T) {
	pgtest.Long(t)
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		t.Run(signal.String(), func(t *testing.T) {
			tmp := tempDir(t)
			caller := startCaller(t, "temporary", tmp, true)
			if len(processesUnder(t, tmp)) == 0 {
				t.Fatal("no servers")
			}
			must(t, caller.Process.Signal(signal))
			begin := time.Now()
			awaitCleanup(t, tmp)
			t.Logf("gone after %v", time.Since(begin))
		})
	}
}

// awaitCleanup waits until tmp is empty and no process runs in it.
func awaitCleanup(t *testing.T, tmp string) {
	t.Helper()
	eventually(t, "nothing is left of the cluster", func() bool {
		entries, err := os.ReadDir(tmp)
		must(t, err)
		return len(entries) == 0 && len(processesUnder(t, tmp)) == 0
	})
}

// TestCallerCrashesWhileStarting kills the caller at many points of the start, including during
// initdb, the copies and the server launches.
func TestCallerCrashesWhileStarting(t *testing.T) {
	pgtest.Long(t)
	for after := time.Duration(0); after < 1200*time.Millisecond; after += 100 * time.Millisecond {
		tmp := tempDir(t)
		caller := startCaller(t, "temporary", tmp, false)
		// Nothing can remove the directory in the moment between its creation and the watchdog's start.
		eventually(t, "the first node has a directory", func() bool {
			nodes, _ := filepath.Glob(filepath.Join(tmp, "*", "node*"))
			return len(nodes) > 0
		})
		time.Sleep(after)
		must(t, caller.Process.Kill())
		awaitCleanup(t, tmp)
		time.Sleep(50 * time.Millisecond)
		awaitCleanup(t, tmp) // no late process recreates anything
	}
}

// TestCallerCrashesInGivenDir checks that a crash of the caller stops the servers but keeps a
// directory given in Options.Dir.
func TestCallerCrashesInGivenDir(t *testing.T) {
	pgtest.Long(t)
	dir := tempDir(t)
	caller := startCaller(t, dir, tempDir(t), true)
	must(t, caller.Process.Kill())
	// No delay is needed: Start waits for the crashed cluster's watchdog.
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Dir: dir})
	must(t, c.Stop())
	if isMissing(filepath.Join(dir, "node1", "data", "PG_VERSION")) {
		t.Error("the cluster is gone")
	}
}

// TestInterruptDoesNotReachServers checks that the servers are outside the caller's process group
// and session, so that terminal signals do not reach them.
func TestInterruptDoesNotReachServers(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{})
	group, session, err := groupAndSession(os.Getpid())
	must(t, err)
	seen := 0
	for _, pid := range serverPids(t, c.Dir()) {
		g, s, err := groupAndSession(pid)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue // a backend whose client has left
		}
		must(t, err)
		if seen++; g == group || s == session {
			t.Errorf("process %d is in the caller's process group or session", pid)
		}
	}
	if seen < 3 {
		t.Errorf("only %d processes run", seen)
	}
}
