package rejoin

import (
	"path/filepath"
	"testing"
	"time"
)

// On a full disk, restore_command fails as it does for a file that the archive lacks.
func TestFailedRestoreOnAFullDiskProvesNothing(t *testing.T) {
	for data, isFull := range map[string]bool{"/proc": true, t.TempDir(): false} { // /proc has no free blocks
		h := &localServer{Rejoin: &Rejoin{Bin: t.TempDir()}, data: data}
		if _, err := h.sampleArchive(soon(t), historyFileName(2), time.Minute); (err != nil) != isFull {
			t.Errorf("in %s: %v", data, err)
		}
	}
}

func TestSampleOfTheArchiveLeavesNoFile(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 0, map[string]string{"restore_command": "touch ran; cat ../archive/%f >%p.tmp && mv %p.tmp %p"})
	n := u.cluster.Nodes()[0]
	h := mustValue(u.newRejoin(n, n).locateServer(soon(t)))
	_, err := h.sampleArchive(soon(t), historyFileName(2), time.Minute)
	must(t, err)
	if left := mustValue(filepath.Glob(h.path(OwnFilePrefix + "*"))); len(left) > 0 || !exists(h.path("ran")) {
		t.Errorf("the command has not run, or has left %v", left)
	}
}
