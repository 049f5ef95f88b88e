package rejoin

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A former leader follows its successor before its rejoin, and a restartpoint deletes its backlog.
func TestCopiedBacklogOutlastsARestartpoint(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct{ noCopy, killedRejoin, leadsAgain, restored, contradicted, kept bool }{
		"rejoin":                      {kept: true},
		"after a killed rejoin":       {killedRejoin: true, kept: true},
		"promotion":                   {leadsAgain: true, kept: true},
		"control without a copy":      {noCopy: true},
		"copy of another directory":   {restored: true},
		"other contents are archived": {contradicted: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false", "wal_keep_size": "0"})
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			h, r := localServer{data: old.DataDir()}, u.newRejoin(old, next)
			marked := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
			u.insert(old, "second")
			unmarked := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
			u.insert(old, "third")
			u.awaitRows(next, old)
			must(t, old.Stop(pgcluster.Fast))
			must(t, os.Remove(h.path("pg_wal/archive_status/"+unmarked+".ready"))) // as after a power cut
			u.promote(next)
			contents := map[string][]byte{marked: mustValue(h.readWALFile(marked)), unmarked: mustValue(h.readWALFile(unmarked))}
			if c.killedRejoin {
				server := mustValue(r.locateServer(soon(t)))
				must(t, (&job{localServer: server, walFormat: mustValue(server.readControlData(soon(t))).walFormat}).saveWAL())
			}
			if !c.noCopy {
				mustValue(r.CopyBacklog(soon(t), 1))
			}
			if early := listReadyFiles(h.unarchivedDir()); len(early) > 0 {
				t.Fatalf("%v would be archived without a comparison", early)
			}

			conf := append(mustValue(os.ReadFile(h.path(autoConf))), formatSetting("primary_conninfo", next.URL("postgres"))...)
			must(t, errors.Join(old.WriteFile(autoConf, conf), old.WriteFile("standby.signal", nil), old.Start(soon(t))))
			query(t, old, "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots")
			query(t, next, "CHECKPOINT")
			u.insert(next, "after the checkpoint")
			u.awaitRows(old, next)
			query(t, old, "CHECKPOINT")
			if c.restored {
				must(t, os.Remove(h.path(backlogFile)))
			}
			if c.contradicted {
				must(t, old.Set(soon(t), "restore_command", "case %f in 000000010*) echo other >%p;; *) false;; esac"))
			}

			if c.leadsAgain {
				u.promote(old)
				mustValue(r.KeepCopiedBacklog(soon(t), 3))
			} else {
				must(t, r.Run(soon(t)))
			}
			for segment, want := range contents {
				got, _ := os.ReadFile(filepath.Join(h.unarchivedDir(), segment))
				if ready := slices.Contains(listReadyFiles(h.unarchivedDir()), segment); ready != c.kept || bytes.Equal(got, want) != c.kept {
					t.Errorf("%s waits for the archive: %v, with %d bytes", segment, ready, len(got))
				}
			}
			if _, err := os.Stat(h.backlogDir()); r.HasBacklogCopy() || (err == nil) != (c.restored || c.contradicted) {
				t.Errorf("the copies still count: %v; their directory: %v", r.HasBacklogCopy(), err)
			}
		})
	}
}

func TestOnlyCompleteAndSharedSegmentsOfABacklogAreKept(t *testing.T) {
	t.Parallel()
	u, archived, before, after := replaceLeaderWithBacklog(t, pgcluster.Immediate)
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	r := u.newRejoin(old, next)
	h := mustValue(r.locateServer(soon(t)))
	control := mustValue(h.readControlData(soon(t)))
	must(t, errors.Join(h.mkdir(h.backlogDir()), os.WriteFile(filepath.Join(h.backlogDir(), before), []byte("from an earlier directory"), 0o600)))

	mustValue(r.CopyBacklog(soon(t), 1))
	copies := mustValue(listSegments(h.backlogDir(), control.segmentSize))
	if names := slices.Sorted(maps.Keys(copies)); !slices.Contains(names, before) || slices.Contains(names, archived) || slices.Max(names) != after {
		t.Fatalf("copied %v, want %s and %s, and nothing later", names, before, after)
	}
	if aside := mustValue(filepath.Glob(h.backlogDir() + "-*/" + before)); len(aside) != 1 {
		t.Errorf("the earlier copies are in %v", aside)
	}
	must(t, errors.Join(os.Remove(h.path("pg_wal/"+before)), os.Remove(h.path("pg_wal/"+after))))

	for _, c := range []struct {
		branch  lsn.LSN
		differs bool
		want    []string
	}{
		{0, true, nil},
		{control.checkpoint, true, nil},
		{0, false, nil},
		{control.checkpoint, false, []string{before}},
	} {
		must(t, old.WriteFile(backlogFile, nil))
		d := divergence{control: control, history: history{{id: 1, end: noEnd}}, branch: c.branch, differs: c.differs}
		if kept := mustValue(h.keepCopiedBacklog(soon(t), d)); !slices.Equal(kept, c.want) || r.HasBacklogCopy() {
			t.Errorf("%+v: kept %v; the copies still count: %v", c, kept, r.HasBacklogCopy())
		}
		if _, err := os.Stat(filepath.Join(h.backlogDir(), after)); err != nil {
			t.Fatalf("%+v: the only copy of a segment is gone: %v", c, err)
		}
	}
}

// One changed byte stands for the WAL of a restored copy that has streamed by chance.
func TestBacklogOfAServerThatHasFollowedIsCompared(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	h := localServer{data: old.DataDir()}
	segment := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "in a segment that is the same")
	query(t, old, "SELECT pg_switch_wal()")
	must(t, old.Stop(pgcluster.Fast))
	u.promote(next)
	conf := append(mustValue(os.ReadFile(h.path(autoConf))), formatSetting("primary_conninfo", next.URL("postgres"))...)
	must(t, errors.Join(old.WriteFile(autoConf, conf), old.WriteFile("standby.signal", []byte("{}")), old.Start(soon(t))))
	u.insert(next, "later")
	u.awaitRows(old, next)

	r := u.newRejoin(old, next)
	r.MayDiscard = func(DivergedCommit) bool { return true }
	contents := mustValue(h.readWALFile(segment))
	must(t, os.Remove(h.path("pg_wal/archive_status/"+segment+".ready"))) // the copy has run with archive_mode off
	for _, want := range []error{ErrRefused, nil} {
		contents[5<<20+100] ^= 1
		must(t, old.WriteFile("pg_wal/"+segment, contents))
		err := r.Run(soon(t))
		if kept := slices.Contains(listReadyFiles(h.unarchivedDir()), segment); !errors.Is(err, want) || kept != (want == nil) {
			t.Fatalf("got %v, want %v; the segment is kept: %v", err, want, kept)
		}
	}
}
