package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func listKeptFiles(n *pgcluster.Node) []string {
	return listReadyFiles((&localServer{data: n.DataDir()}).unarchivedDir())
}

// Another cluster uses the data directory's path for a while.
func TestKeptWALIsArchivedOnlyByItsCluster(t *testing.T) {
	t.Parallel()
	settings := map[string]string{"archive_mode": "on", "archive_command": "touch ../offered-%f"}
	u := newUnattended(t, 0, settings)
	n := u.cluster.Nodes()[0]
	must(t, n.Stop(pgcluster.Fast))
	r := u.newRejoin(n, n)
	h, err := r.locateServer(soon(t))
	must(t, err)
	must(t, h.keepForArchive("kept", func(_, to string) error { return h.writeFile(to, nil) }))
	own, err := os.ReadFile(h.path("global/pg_control"))
	must(t, err)
	must(t, errors.Join(r.RecordFinishedTimeline(1), os.Remove(h.path("global/pg_control"))))
	if timelines, _ := r.FinishedTimelines(); timelines != nil {
		t.Errorf("without a control file, the server answers for timelines %v", timelines)
	}
	other := slices.Clone(own)
	other[0]++
	for i, control := range [][]byte{other, own} {
		must(t, h.writeFile(h.path("global/pg_control"), control))
		must(t, r.ArchiveKeptWAL(soon(t)))
		if offered, _ := filepath.Glob(h.path("../offered-kept")); len(offered) != i {
			t.Errorf("with control file %d: archived %v", i, offered)
		}
	}
	if _, err := os.Stat(h.data + ".unarchived"); err == nil {
		t.Error("the empty directory remains")
	}
}

// A follower marks what it receives as archived while archive_mode is on.
func TestReceivedWALIsKeptAfterAChangeOfArchiveMode(t *testing.T) {
	pgtest.Long(t)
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
			if own := finishSegment(); running == "on" { // otherwise the server archives it
				want = append(want, own)
			}
			unmarked := finishSegment() // as if the WAL receiver had been stopped in its padding
			want = append(want, unmarked)
			u.promote(next)
			status := filepath.Join(next.DataDir(), "pg_wal/archive_status", unmarked)
			for begun := time.Now(); os.Remove(status+".done") != nil && time.Since(begun) < time.Minute; {
				pgtest.Pause(begun)
			}
			r := u.newRejoin(next, old)
			r.RunningArchiveMode = running
			must(t, r.KeepReceivedWAL(soon(t), archived, 2, map[string]bool{}, func(uint32) bool { return true }))
			if kept := listKeptFiles(next); !slices.Equal(kept, want) {
				t.Errorf("kept %v, want %v", kept, want)
			}
			if running == "always" {
				if mustValue(r.locateServer(soon(t))).major < 15 {
					query(t, next, "ALTER SYSTEM SET archive_command = ''")
				} else { // the archive_command that is left over does not count
					query(t, next, "ALTER SYSTEM SET archive_library = basic_archive")
				}
				must(t, next.Stop(pgcluster.Fast))
				must(t, r.KeepReceivedWAL(soon(t), archived, 2, map[string]bool{}, func(uint32) bool { return true }))
				if ready := listReadyFiles(next.DataDir() + "/pg_wal"); !slices.Contains(ready, want[0]) {
					t.Errorf("%s is not given to the server, only %v", want[0], ready)
				}
			}
			must(t, errors.Join(os.RemoveAll(next.DataDir()+".unarchived"), os.Remove(filepath.Join(next.DataDir(), "pg_wal", want[0]))))
			status = filepath.Join(next.DataDir(), "pg_wal/archive_status", want[0])
			must(t, errors.Join(os.RemoveAll(status+".done"), os.RemoveAll(status+".ready")))
			if err := r.KeepReceivedWAL(soon(t), archived, 2, map[string]bool{}, func(uint32) bool { return true }); !errors.Is(err, ErrArchiveGap) {
				t.Errorf("without the segment: %v", err)
			}
		})
	}
}
