package rejoin

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestShutdownWaitsWhileTheArchiverMakesProgress(t *testing.T) {
	// The archiver needs 20 s for each of five files, and gets stuck after some of them.
	for archived, want := range map[int]time.Duration{0: 30 * time.Second, 2: 90 * time.Second, 5: 100 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			status := func(n int) string { return filepath.Join(dir, "archive_status", fmt.Sprint(n, ".ready")) }
			must(t, os.Mkdir(filepath.Dir(status(0)), 0o700))
			for n := range 5 {
				must(t, os.WriteFile(status(n), nil, 0o600))
			}
			begun, next := time.Now(), 0
			waitWhileArchiving(t.Context(), dir, func() bool {
				if next < archived && time.Since(begun) >= time.Duration(next+1)*20*time.Second {
					must(t, os.Remove(status(next)))
					next++
				}
				return next == 5
			})
			if got := time.Since(begun).Round(time.Second); got != want {
				t.Errorf("with %d files archived: waited for %v, want %v", archived, got, want)
			}
		})
	}
}

func TestScriptIsNoServerProcess(t *testing.T) {
	for _, c := range []struct {
		name, program string
		want          bool
	}{
		{"postgres", "/bin/postgres", true},
		{"postmaster", "/bin/postgres", true},
		{"postgres15", "/bin/postgres15 (deleted)", true},
		{"postgres-archiv", "/bin/dash", false},
		{"cp", "/bin/cp", false},
	} {
		proc := t.TempDir()
		must(t, os.Symlink(c.program, filepath.Join(proc, "exe")))
		if runsPostgres(proc, c.name) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestCopyKeepsTheSocketLockOfItsRunningOriginal(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	r, sockets := s.newRejoin(), t.TempDir()
	h, original := mustValue(r.locateServer(soon(t))), &localServer{data: s.leader.DataDir()}
	lock := fmt.Appendf(nil, "%d\n%s\n0\n5432\n%s\n", original.postmasterPID(), original.data, sockets)
	socketLock := filepath.Join(sockets, ".s.PGSQL.5432.lock")
	must(t, h.writeFile(s.path("postmaster.pid"), lock))
	must(t, os.WriteFile(socketLock, lock, 0o600))
	must(t, PrepareStart(soon(t), r))
	if _, err := os.Stat(socketLock); err != nil {
		t.Error(err)
	}
}

func TestStaleLockFilesInEverySocketDirectoryAreRemoved(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	r, first, second, shared := s.newRejoin(), t.TempDir(), t.TempDir(), t.TempDir()
	h := mustValue(r.locateServer(soon(t)))
	must(t, h.writeFile(s.path("postmaster.opts"), fmt.Appendf(nil, `postgres "-D" "%s" "-k" "%s, %s,%s"`, h.data, first, second, shared)))
	for pid, isReused := range map[int]bool{1: true, 1 << 30: false} {
		lock := fmt.Sprintf("%d\n%s\n0\n5432\n%s\n", pid, h.data, first)
		must(t, h.writeFile(s.path("postmaster.pid"), []byte(lock)))
		locks := map[string]string{first: lock, second: lock, shared: fmt.Sprintf("%d\n/another/server\n", pid)}
		for dir, text := range locks {
			must(t, os.WriteFile(filepath.Join(dir, ".s.PGSQL.5432.lock"), []byte(text), 0o600))
		}
		must(t, PrepareStart(soon(t), r))
		for dir := range locks {
			if left := len(mustValue(os.ReadDir(dir))) > 0; left != (dir == shared) {
				t.Errorf("process %d: the lock file is left in %s: %v", pid, dir, left)
			}
		}
		if _, err := os.Stat(s.path("postmaster.pid")); (err != nil) != isReused {
			t.Errorf("process %d: postmaster.pid: %v", pid, err)
		}
	}
}
