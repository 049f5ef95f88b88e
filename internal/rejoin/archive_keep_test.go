package rejoin

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// replaceLeaderWithBacklog returns a former leader that has diverged, and two of the segments that it has not
// archived: one from before the last common checkpoint, and one from after it.
func replaceLeaderWithBacklog(t *testing.T, stop pgcluster.Mode) (u *unattended, before, after string) {
	t.Helper()
	u = newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false", "wal_keep_size": "0"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	before = query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	query(t, old, "CHECKPOINT")
	after = query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "later")
	u.awaitRows(next, old)
	query(t, next, "CHECKPOINT")
	u.promote(next)
	u.insert(old, "alone")
	if stop == pgcluster.Fast { // the rewind must then search for the common checkpoint
		query(t, old, "SELECT pg_switch_wal()")
	}
	must(t, old.Stop(stop))
	return u, before, after
}

func TestBacklogIsMovedIfSpaceIsShort(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		stop  pgcluster.Mode
		short bool
	}{"crash": {pgcluster.Immediate, true}, "shutdown": {pgcluster.Fast, true}, "enough space": {pgcluster.Immediate, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, before, after := replaceLeaderWithBacklog(t, c.stop)
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			h := localServer{data: old.DataDir()}
			if c.short { // a sparse file of another timeline counts toward the backlog, but is not kept
				filler, free := "pg_wal/000000FF0000000000000000.partial", mustValue(findFreeSpace(h.data))
				must(t, errors.Join(old.WriteFile(filler, nil), os.Truncate(h.path(filler), int64(free)),
					old.WriteFile("pg_wal/archive_status/"+filepath.Base(filler)+".ready", nil)))
			}
			files, contents := map[string]os.FileInfo{}, map[string][]byte{}
			for _, segment := range []string{before, after} {
				f := mustValue(os.Open(h.path("pg_wal/" + segment))) // so that no new file gets its inode
				defer f.Close()
				files[segment], contents[segment] = mustValue(f.Stat()), mustValue(h.readWALFile(segment))
			}

			u.rejoin(u.newRejoin(old, next), old, next, "pg_rewind to")
			for segment, wantMoved := range map[string]bool{before: c.short, after: false} {
				kept := filepath.Join(h.unarchivedDir(), segment)
				if !slices.Contains(listReadyFiles(h.unarchivedDir()), segment) || !bytes.Equal(mustValue(os.ReadFile(kept)), contents[segment]) {
					t.Errorf("%s is not kept", segment)
				}
				if moved := os.SameFile(mustValue(os.Stat(kept)), files[segment]); moved != wantMoved {
					t.Errorf("%s was moved: %v", segment, moved)
				}
			}
		})
	}
}

func TestSegmentThatHasLeftPgWAL(t *testing.T) {
	t.Parallel()
	for name, deleted := range map[string]bool{"deleted by an operator": true, "moved by an interrupted rejoin": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, segment, _ := replaceLeaderWithBacklog(t, pgcluster.Immediate)
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			h := localServer{data: old.DataDir()}
			to := filepath.Join(h.unarchivedDir(), segment)
			must(t, errors.Join(os.MkdirAll(h.unarchivedDir(), 0o700), os.Rename(h.path("pg_wal/"+segment), to)))
			if deleted {
				must(t, os.Remove(to))
			}
			r := u.newRejoin(old, next)
			r.LedTimeline = 1
			must(t, r.Run(soon(t)))
			finished, _ := r.FinishedTimelines()
			if kept := slices.Contains(listReadyFiles(h.unarchivedDir()), segment); kept == deleted || slices.Contains(finished, 1) == deleted {
				t.Errorf("kept: %v, finished timelines: %v", kept, finished)
			}
		})
	}
}
