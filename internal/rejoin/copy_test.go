package rejoin

import (
	"os"
	"path/filepath"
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
