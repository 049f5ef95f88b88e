package rejoin

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestWALOfAnotherClusterIsNotArchived(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 0, map[string]string{"archive_mode": "on", "archive_command": "test %p = pg_wal/%f || touch ../offered-%f"})
	n := u.cluster.Nodes()[0]
	r := u.newRejoin(n, n)
	h, err := r.locateServer(soon(t))
	must(t, err)
	create := func(_, to string) error { return h.writeFile(to, nil) }
	for _, c := range []struct {
		system, name string
		keepsAnother bool
	}{{"7", "a", false}, {"8", "b", true}} {
		must(t, h.tryToKeepForArchive(c.name, c.system, create))
		if c.keepsAnother {
			must(t, h.keepForArchive("own", create))
		}
		must(t, r.ArchiveKeptWAL(soon(t)))
		if _, err := os.Stat(filepath.Join(h.data+".unarchived-"+c.system, "pg_wal", c.name)); err != nil {
			t.Errorf("the file is not set aside: %v", err)
		}
	}
	if offered, _ := filepath.Glob(h.path("../offered-*")); len(offered) != 1 || filepath.Base(offered[0]) != "offered-own" {
		t.Errorf("archived %v", offered)
	}
}

// A follower marks what it receives as archived while archive_mode is on.
func TestReceivedWALIsKeptAfterAChangeOfArchiveMode(t *testing.T) {
	t.Parallel()
	for _, running := range []string{"on", "always"} {
		t.Run(running, func(t *testing.T) {
			t.Parallel()
			u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "true"})
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			finishSegment := func() string {
				name := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
				u.insert(old, "more")
				u.awaitRows(next, old)
				return name
			}
			archived, want := finishSegment(), []string{finishSegment()}
			query(t, next, "ALTER SYSTEM SET archive_mode = always")
			if running == "always" {
				must(t, next.Stop(pgcluster.Fast))
				must(t, next.Start(soon(t)))
			}
			if last := finishSegment(); running == "on" { // otherwise the server archives it
				want = append(want, last)
			}
			u.promote(next)
			r := u.newRejoin(next, old)
			r.RunningArchiveMode = running
			must(t, r.KeepReceivedWAL(soon(t), archived, 2, map[string]bool{}, func(uint32) bool { return true }))
			if kept := listReadyFiles(next.DataDir() + ".unarchived/pg_wal"); !slices.Equal(kept, want) {
				t.Errorf("kept %v, want %v", kept, want)
			}
		})
	}
}
