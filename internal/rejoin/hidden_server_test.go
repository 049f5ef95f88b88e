package rejoin

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// From another container, a running server shows only as a lock file with a foreign process ID, and open files.
func TestServerInAnotherContainerIsLeftAlone(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	h := mustValue(r.locateServer(soon(t)))
	must(t, h.writeFile(s.path("postmaster.pid"), []byte("1\n")))
	open := mustValue(os.OpenFile(s.path("global/1262"), os.O_RDWR, 0))
	defer open.Close()
	if !showsOpenFiles(s.path("global")) {
		t.Skip("this file system does not show open files")
	}
	for _, err := range []error{r.Run(soon(t)), r.Start(soon(t), ""), PrepareStart(soon(t), r), h.checkStillStopped()} {
		if !errors.Is(err, errHiddenServer) {
			t.Errorf("beside a running server: %v", err)
		}
	}
	mustValue(os.Stat(s.path("postmaster.pid")))

	// A program that a crashed server had started is no server.
	program := exec.Command("sleep", "600")
	program.ExtraFiles = []*os.File{open}
	must(t, errors.Join(program.Start(), open.Close()))
	defer program.Wait()
	defer program.Process.Kill()
	must(t, PrepareStart(soon(t), r))
	if _, err := os.Stat(s.path("postmaster.pid")); err == nil {
		t.Error("postmaster.pid still names another process")
	}
	must(t, h.writeFile(s.path("postmaster.pid"), []byte("1\n")))
	must(t, r.Follow(soon(t), ""))
	s.checkFollows()
}
