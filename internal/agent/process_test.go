package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestServerInAnotherDirectoryWithTheSamePathIsNotFound(t *testing.T) {
	t.Parallel()
	data := pgtest.Start(t, pgcluster.Options{}).Leader().DataDir()
	for name, c := range map[string]struct {
		dir   directory
		found bool
	}{
		"the server's":         {identifyDirectory(data), true},
		"a failed file system": {directory{path: data}, true},
		"another container's":  {directory{data, identifyDirectory(t.TempDir()).id}, false},
	} {
		if pids := c.dir.findServerProcesses(); len(pids) > 0 != c.found {
			t.Errorf("%s: found %v", name, pids)
		}
	}
}

func TestBackendsOfARunningPostmasterAreNoOrphans(t *testing.T) {
	t.Parallel()
	data := pgtest.Start(t, pgcluster.Options{}).Leader().DataDir()
	postmaster, lock := readServerState(data).pid, readLockFile(data)
	_, rest, _ := strings.Cut(string(lock), "\n")
	path := filepath.Join(data, "postmaster.pid")
	// The postmaster is suspended, because it would end on finding this number, which it has in its own PID namespace.
	must(t, suspendServer(identifyDirectory(data)))
	defer func() { must(t, errors.Join(os.WriteFile(path, lock, 0), killServer(data))) }()
	must(t, os.WriteFile(path, []byte("1\n"+rest), 0))
	if s := readServerState(data); s.pid != 0 || s.writable {
		t.Errorf("beside the postmaster: %+v", s)
	}
	a := &agent{Options: Options{Data: data}}
	if a.checkNoHiddenServer(nil) == nil {
		t.Error("the server counts as stopped")
	}
	must(t, syscall.Kill(postmaster, syscall.SIGKILL))
	eventually(t, "the backends are orphans", func() bool { return readServerState(data).writable })
	must(t, a.checkNoHiddenServer(nil))
}

func TestShutdownSignalOfASuspendedServerIsSeen(t *testing.T) {
	t.Parallel()
	pid := readServerState(pgtest.Start(t, pgcluster.Options{}).Leader().DataDir()).pid
	if pid == 0 {
		t.Fatal("the postmaster was not found")
	}
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	defer func() { must(t, syscall.Kill(pid, syscall.SIGCONT)) }()
	eventually(t, "the server is suspended", func() bool { return isProcessSuspended(pid) })
	for _, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT} {
		must(t, syscall.Kill(pid, signal))
		if got := hasPendingShutdownSignal(pid); got != (signal == syscall.SIGINT) {
			t.Errorf("after %v: %v", signal, got)
		}
	}
}
