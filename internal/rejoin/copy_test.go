package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestCopyAppearsOnlyWhenComplete(t *testing.T) {
	h := &localServer{Rejoin: &Rejoin{}, data: t.TempDir()}
	from, to := filepath.Join(t.TempDir(), "from"), h.path("to")
	must(t, os.WriteFile(from, []byte("text"), 0o600))
	must(t, os.WriteFile(to+".lsnproxy-new", []byte("left by a killed copy"), 0o600))
	must(t, h.copyFile(from, to))
	if h.copyFile(filepath.Dir(from), to) == nil { // it opens, but cannot be read
		t.Error("a failed copy was not reported")
	}
	if text, files := mustValue(os.ReadFile(to)), mustValue(os.ReadDir(h.data)); string(text) != "text" || len(files) != 1 {
		t.Errorf("the copy holds %q, in %v", text, files)
	}
}

func TestFailureToSaveFilesLeavesTheDirectoryUnchanged(t *testing.T) {
	h := &localServer{Rejoin: &Rejoin{}, data: t.TempDir()}
	must(t, os.WriteFile(h.workDir(), nil, 0o600)) // nothing can be saved there
	if j := (&job{localServer: h}); j.beginRewind() == nil || j.inconsistent || len(mustValue(os.ReadDir(h.data))) != 0 {
		t.Error("the rewind has begun")
	}
}

func TestFilesAreKeptOnAnotherMount(t *testing.T) {
	h := &localServer{Rejoin: &Rejoin{}, data: t.TempDir()}
	other, err := os.MkdirTemp("/dev/shm", "rejoin")
	if err != nil {
		t.Skipf("no second mount: %v", err)
	}
	defer os.RemoveAll(other)
	if !h.canLinkToWorkDir(h.data) {
		t.Error("a directory on the same mount would be copied")
	}
	if errors.Is(os.Link(other+"/.", h.path("probe")), syscall.EPERM) {
		t.Skip("no second mount")
	}
	if h.canLinkToWorkDir(other) {
		t.Error("a directory on another mount would be linked")
	}
	for name, kind := range map[string]uint32{"file": syscall.S_IFREG, "pipe": syscall.S_IFIFO, "socket": syscall.S_IFSOCK} {
		from := filepath.Join(other, name)
		must(t, syscall.Mknod(from, kind|0o600, 0))
		must(t, h.linkFile(from, h.path(name)))
		if got, want := mustValue(os.Stat(h.path(name))).Mode(), mustValue(os.Stat(from)).Mode(); got != want {
			t.Errorf("the %s is kept as %v, want %v", name, got, want)
		}
	}
}

func TestServerGetsNoSettingsOfTheLeader(t *testing.T) {
	own, backup := t.TempDir(), t.TempDir()
	must(t, os.WriteFile(filepath.Join(backup, autoConf), []byte("port = 5442\n"), 0o600))
	must(t, (&localServer{Rejoin: &Rejoin{NoSync: true}, data: own}).copyServerSpecificFiles(own, backup))
	if _, err := os.Stat(filepath.Join(backup, autoConf)); !os.IsNotExist(err) {
		t.Errorf("the leader's file remains: %v", err)
	}
}
