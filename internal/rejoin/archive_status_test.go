package rejoin

import (
	"os"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestUnmarkedSegmentsOfEarlierTimelinesAreNotArchivedAgain(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	const received, waiting, own = "0000000100000001000000F0", "0000000100000001000000F1", "0000000200000001000000F2"
	for _, name := range []string{received, waiting, own, "archive_status/" + waiting + ".ready"} {
		must(t, s.node.WriteFile("pg_wal/"+name, nil))
	}
	for _, mode := range []string{"always", "on"} {
		s.appendLines("postgresql.auto.conf", "archive_mode = "+mode)
		must(t, s.newRejoin().MarkEarlierWAL(soon(t), 2))
		for _, name := range []string{received, waiting, own} {
			if _, err := os.Stat(s.path("pg_wal/archive_status/" + name + ".done")); (err == nil) != (mode == "on" && name == received) {
				t.Errorf("%s, %s: %v", mode, name, err)
			}
		}
	}
}
