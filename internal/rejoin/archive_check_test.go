package rejoin

import (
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
