package rejoin

import (
	"fmt"
	"os"
	"testing"
)

func TestSummariesOfDivergedWALAreRemoved(t *testing.T) {
	const branch = 0x1_0000A000
	j := &job{localServer: &localServer{Rejoin: &Rejoin{}, data: t.TempDir()}}
	must(t, j.removeDivergedSummaries(divergence{branch: branch})) // an old server has no such directory
	must(t, os.MkdirAll(j.path("pg_wal/summaries"), 0o700))
	path := func(end uint64) string {
		return j.path(fmt.Sprintf("pg_wal/summaries/%08X%016X%016X.summary", 1, 0x28, end))
	}
	kept := map[uint64]bool{0xF0000000: true, branch: true, branch + 8: false, 0x2_00000000: false}
	for end := range kept {
		must(t, os.WriteFile(path(end), nil, 0o600))
	}
	must(t, j.removeDivergedSummaries(divergence{branch: branch}))
	for end, want := range kept {
		if _, err := os.Stat(path(end)); (err == nil) != want {
			t.Errorf("the summary up to %X: %v", end, err)
		}
	}
}
