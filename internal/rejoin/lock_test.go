package rejoin

import (
	"os"
	"os/exec"
	"testing"
)

// Between fork and exec, a child process has a copy of every open file. This one keeps its copy.
func TestChildProcessDoesNotKeepALock(t *testing.T) {
	t.Parallel()
	r := &Rejoin{Data: t.TempDir()}
	lock := mustValue(lockDir(r.Data))
	child := exec.CommandContext(t.Context(), "sleep", "60")
	child.ExtraFiles = []*os.File{lock.dir}
	must(t, child.Start())
	t.Cleanup(func() { _ = child.Wait() }) // it has been killed
	if !r.IsBusy() {
		t.Error("the directory is not locked")
	}
	lock.release()
	if r.IsBusy() {
		t.Error("the directory is still locked")
	}
}
