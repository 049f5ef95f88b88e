package rejoin

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// replaceLeaderWithBacklog returns a former leader that has diverged, an archived segment, and two later ones
// that are not archived: one from before the last common checkpoint, and one from after it.
func replaceLeaderWithBacklog(t *testing.T, stop pgcluster.Mode) (u *unattended, archived, before, after string) {
	t.Helper()
	u = newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false", "wal_keep_size": "0"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, old, "SELECT pg_create_physical_replication_slot('stopped', true)")
	archived = query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "earlier")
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
	status := filepath.Join(old.DataDir(), "pg_wal/archive_status", archived)
	must(t, os.Rename(status+".ready", status+".done"))
	return u, archived, before, after
}

func TestBacklogIsMovedIfSpaceIsShort(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		takenOver    string
		stop         pgcluster.Mode
		short, moved bool
	}{
		"crash":                {"1", pgcluster.Immediate, true, true},
		"shutdown":             {"1", pgcluster.Fast, true, true},
		"enough space":         {"1", pgcluster.Immediate, false, false},
		"unfinished take-over": {"0", pgcluster.Immediate, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, archived, before, after := replaceLeaderWithBacklog(t, c.stop)
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			h := localServer{data: old.DataDir()}
			must(t, old.WriteFile(ArchiveRecordFile, []byte(`{"complete":"0","taken_over":`+c.takenOver+"}")))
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

			r := u.newRejoin(old, next)
			r.Command = func(program string, args ...string) *exec.Cmd {
				if filepath.Base(program) == "pg_rewind" && len(args) > 1 {
					if _, err := h.readWALFile(archived); (err != nil) != c.moved || (len(listSlots(h.data)) == 0) != c.moved {
						t.Errorf("the slots are %v, and the archived segment before the backlog: %v", listSlots(h.data), err)
					}
				}
				return old.Command(program, args...)
			}
			u.rejoin(r, old, next, "pg_rewind to")
			for segment, wantMoved := range map[string]bool{before: c.moved, after: false} {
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
	pgtest.Long(t)
	t.Parallel()
	for name, deleted := range map[string]bool{"deleted by an operator": true, "moved by an interrupted rejoin": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, _, segment, _ := replaceLeaderWithBacklog(t, pgcluster.Immediate)
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			h := localServer{data: old.DataDir()}
			to := filepath.Join(h.unarchivedDir(), segment)
			must(t, errors.Join(os.MkdirAll(h.unarchivedDir(), 0o700), os.Rename(h.path("pg_wal/"+segment), to)))
			if deleted {
				must(t, os.Remove(to))
			}
			r := u.newRejoin(old, next)
			r.LedTimeline = 1
			must(t, os.WriteFile(h.data+".diverged", nil, 0o600))
			if r.Run(soon(t)) == nil {
				t.Fatal("the first attempt should have failed to keep the diverged WAL")
			}
			must(t, errors.Join(os.Remove(h.data+".diverged"), r.Run(soon(t))))
			finished, _ := r.FinishedTimelines()
			if kept := slices.Contains(listReadyFiles(h.unarchivedDir()), segment); kept == deleted || slices.Contains(finished, 1) == deleted {
				t.Errorf("kept: %v, finished timelines: %v", kept, finished)
			}
		})
	}
}

func TestMovedSegmentThatCannotBeMarkedIsFoundAgain(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, _, segment, _ := replaceLeaderWithBacklog(t, pgcluster.Immediate)
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	h := localServer{data: old.DataDir()}
	to, mark := filepath.Join(h.unarchivedDir(), segment), filepath.Join(h.unarchivedDir(), "archive_status", segment+".ready")
	must(t, errors.Join(os.MkdirAll(filepath.Dir(mark), 0o700), os.Rename(h.path("pg_wal/"+segment), to)))
	obstacle := mark + ".new" // see writeFile
	must(t, os.MkdirAll(obstacle+"/not-empty", 0o700))
	if u.newRejoin(old, next).Run(soon(t)) == nil {
		t.Fatal("the rejoin has ignored the failure")
	}
	must(t, errors.Join(os.RemoveAll(obstacle), u.newRejoin(old, next).Run(soon(t))))
	if !slices.Contains(listReadyFiles(h.unarchivedDir()), segment) {
		t.Errorf("%s does not wait for the archive", segment)
	}
}

func TestReplacingAServerNeedsItsBacklogKept(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "false"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, old, "SELECT pg_switch_wal()")
	u.insert(old, "later")
	u.awaitRows(next, old)
	must(t, old.Stop(pgcluster.Immediate))
	u.promote(next)
	must(t, os.WriteFile(old.DataDir()+".unarchived", nil, 0o600)) // no directory can be made there

	if err := u.newRejoin(old, next).Clone(soon(t), CloneOptions{Replace: true}); !errors.Is(err, errBacklogNotKept) {
		t.Fatalf("got %v, and the log:\n%s", err, &u.log)
	}
	must(t, os.Remove(old.DataDir()+".unarchived"))
	must(t, u.newRejoin(old, next).Clone(soon(t), CloneOptions{Replace: true, NoStart: true}))
	if len(listReadyFiles((&localServer{data: old.DataDir()}).unarchivedDir())) == 0 {
		t.Error("the backlog is gone")
	}
}

func TestRejoinKeepsTheBranchSegmentOutOfTheArchive(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, stoppedByHand := range []bool{false, true} {
		u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "touch ../../archived-%f"})
		old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		u.insert(old, "last")
		u.awaitRows(next, old)
		u.promote(next)
		r, segment := u.newRejoin(old, next), query(t, old, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		eventually(t, "there is no backlog", func() bool { return !r.HasUnarchivedWAL() })
		if stoppedByHand {
			must(t, old.Stop(pgcluster.Fast))
		}
		u.rejoin(r, old, next, "pg_rewind")
		must(t, r.ArchiveKeptWAL(soon(t)))
		if _, err := os.Stat(old.DataDir() + "/../../archived-" + segment); (err == nil) != stoppedByHand {
			t.Errorf("stopped by hand: %v; %s in the archive: %v", stoppedByHand, segment, err)
		}
	}
}

func TestRefusedDuplicatesDoNotHoldUpNewerWAL(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "test %f -ge 1200"})
	r := u.newRejoin(u.cluster.Nodes()[1], u.cluster.Nodes()[0])
	dir := (&localServer{data: r.Data}).unarchivedDir()
	must(t, os.MkdirAll(dir+"/archive_status", 0o777))
	for n := 1000; n < 1205; n++ {
		must(t, errors.Join(os.WriteFile(fmt.Sprintf("%s/%d", dir, n), nil, 0o666), os.WriteFile(fmt.Sprintf("%s/archive_status/%d.ready", dir, n), nil, 0o666)))
	}
	if err := r.ArchiveKeptWAL(soon(t)); err == nil || len(listReadyFiles(dir)) != 200 {
		t.Errorf("%d files are left after one attempt: %v", len(listReadyFiles(dir)), err)
	}
}
