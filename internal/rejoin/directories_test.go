package rejoin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestSharedTablespaceDirectoryIsKept(t *testing.T) {
	root := t.TempDir()
	space := filepath.Join(root, "rejoined-20260102T030405")
	own, other := filepath.Join(space, "PG_15_202209061"), filepath.Join(space, "PG_18_202506291")
	dataDir := func(name string) string {
		dir := filepath.Join(root, name)
		must(t, errors.Join(os.MkdirAll(dir+"/pg_tblspc", 0o700), os.Symlink(space+"/", dir+"/pg_tblspc/1"), os.WriteFile(dir+"/PG_VERSION", []byte("15\n"), 0o600)))
		return dir
	}
	exists := func(path string) bool { _, err := os.Stat(path); return err == nil }
	j := &job{localServer: &localServer{data: dataDir("data"), major: 15}, leader: &leaderConn{}}
	must(t, errors.Join(os.MkdirAll(own, 0o700), j.checkLinkedDirsAreOwn(), os.Mkdir(other, 0o700)))
	if err := j.checkLinkedDirsAreOwn(); !needsBackup(err) {
		t.Errorf("a rewind beside another version: %v", err)
	}
	if paths := j.listBulkyPaths(); len(paths) != 2 || paths[1] != own {
		t.Errorf("room would be made in %v", paths)
	}
	if next := timestampedBackupDir(j.listSymlinkedDirs(j.data)[0], "1"); filepath.Dir(next) != root {
		t.Errorf("the next copy would be made in %s", next)
	}
	must(t, os.RemoveAll(j.path("pg_tblspc")))
	older, newer := dataDir("data.1"), dataDir("data.2")
	if must(t, j.removeOldDataDir(older)); !exists(own) {
		t.Error("the kept directory has lost its tablespace")
	}
	if must(t, j.removeOldDataDir(newer)); exists(own) || !exists(other) {
		t.Errorf("the tablespace has %v", mustValue(os.ReadDir(space)))
	}
}

func TestUnreadableDirectoryOnTheLeaderNeedsABaseBackup(t *testing.T) {
	for reason, want := range map[string]bool{
		`ERROR:  could not open directory "pg_wal/lost+found/": Permission denied`:          true,
		`FEHLER:  konnte Verzeichnis »pg_wal/lost+found/« nicht öffnen: Keine Berechtigung`: true,
		"FATAL:  terminating connection\nserver closed the connection unexpectedly":         false,
		"server closed the connection unexpectedly":                                         false,
	} {
		if got := needsBackup(classifyRewindFailure("pg_rewind: error: could not fetch file list: "+reason, errors.New(reason))); got != want {
			t.Errorf("%s: %v", reason, got)
		}
	}
}

func TestAnotherRejoinsDirectoryIsNotUsed(t *testing.T) {
	j := &job{localServer: &localServer{data: t.TempDir()}}
	fresh, taken := j.path("new/rejoined"), t.TempDir()
	must(t, os.Chmod(j.data, 0o750))
	if created, err := j.createNewDirs([]string{fresh, fresh, taken}); !errors.Is(err, os.ErrExist) || !strings.Contains(err.Error(), taken) || len(created) != 1 || created[0] != fresh {
		t.Errorf("created %v: %v", created, err)
	}
	if mode := mustValue(os.Stat(fresh)).Mode().Perm(); mode != 0o750 {
		t.Errorf("with group access, the new directory has mode %o", mode)
	}
}

func TestOverlappingDirectoriesAreNotRewound(t *testing.T) {
	for second, overlaps := range map[string]bool{
		"first": true, "alias": true, "first/inner": true, ".": true, "parent": true, "first2": false,
		"first/moved": true, "alias/moved/below": true, "chain": true, "parent/data/inner": true, "disk": false,
	} {
		root := t.TempDir()
		j := &job{localServer: &localServer{data: root + "/parent/data"}}
		must(t, errors.Join(os.MkdirAll(j.path("pg_tblspc"), 0o700), os.Mkdir(root+"/first", 0o700), os.Symlink("first", root+"/alias")))
		must(t, errors.Join(os.Mkdir(root+"/disk", 0o700), os.Symlink("../disk", root+"/first/moved"), os.Symlink("alias/moved", root+"/chain")))
		must(t, errors.Join(os.MkdirAll(root+"/"+second, 0o700), os.Symlink(root+"/first", j.path("pg_wal")), os.Symlink(root+"/"+second, j.path("pg_tblspc/1"))))
		if err := j.checkLinkedDirsAreOwn(); needsBackup(err) != overlaps {
			t.Errorf("%s: %v", second, err)
		}
	}
}

func TestNewTablespaceIsNotLinkedToOtherData(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	theirs, ours := filepath.Join(s.leader.DataDir(), "../space"), s.path("../space")
	s.chown(os.Mkdir(theirs, 0o700), mustValue(filepath.Rel(s.node.DataDir(), theirs)))
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	r := s.newRejoin()
	r.TablespaceMapping = []string{theirs + "=" + ours}
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		for entry, taken := range map[string]bool{"notes": false, "PG_9.6_201608131": false, mustValue(os.ReadDir(theirs))[0].Name(): true} {
			must(t, errors.Join(os.RemoveAll(ours), os.MkdirAll(filepath.Join(ours, entry), 0o700)))
			if err := j.checkNewTablespacesAreFree(mustValue(j.leader.listTablespaces(ctx, j.localServer, ""))); needsBackup(err) != taken || (err != nil) != taken {
				t.Errorf("beside %s: %v", entry, err)
			}
		}
		return nil
	}))
}

func TestCopyIntoTheDataDirNeedsItsOwnFiles(t *testing.T) {
	h := &localServer{data: t.TempDir(), major: 15}
	must(t, errors.Join(os.Mkdir(h.path("wal"), 0o700), os.Symlink("wal", h.path("pg_wal"))))
	must(t, h.checkDestinations(nil, true))
	if h.checkDestinations(nil, false) == nil {
		t.Error("the WAL would be copied into a directory that is then replaced")
	}
	if h.checkDestinations([]tablespace{{localDir: h.path("pg_wal/space")}}, true) == nil {
		t.Error("the tablespace would be reached through a link that is then replaced")
	}
	if err := h.checkLinkedDirsSurvived(nil); !needsBackup(err) {
		t.Errorf("with an empty WAL directory: %v", err)
	}
	must(t, errors.Join(os.Mkdir(h.path("wal/archive_status"), 0o700), h.checkLinkedDirsSurvived(nil)))
}

func TestTablespaceThatTheLeaderHasLostIsKept(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	theirs, ours := filepath.Join(s.leader.DataDir(), "../space"), t.TempDir()
	s.chown(os.Mkdir(theirs, 0o700), mustValue(filepath.Rel(s.node.DataDir(), theirs)))
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	must(t, os.Symlink(ours, s.path("pg_tblspc/"+query(t, s.leader, "SELECT oid::text FROM pg_tablespace WHERE spcname = 'space'"))))
	version := mustValue(os.ReadDir(theirs))[0].Name()
	must(t, s.newRejoin().withJob(soon(t), func(j *job, ctx context.Context) error {
		list := func() []tablespace { return mustValue(j.leader.listTablespaces(ctx, j.localServer, "")) }
		if j.checkLinkedDirsSurvived(list()) == nil {
			t.Error("a rewind may empty a tablespace that the leader has")
		}
		must(t, os.Rename(filepath.Join(theirs, version), filepath.Join(theirs, "PG_10_201707211")))
		must(t, errors.Join(j.checkLinkedDirsSurvived(list()), checkLeaderHasTablespaces(list()))) // as for temp_tablespaces on a scratch disk
		must(t, errors.Join(os.MkdirAll(ours+"/"+version+"/5", 0o700), os.WriteFile(ours+"/"+version+"/5/16400", nil, 0o600)))
		if err := checkLeaderHasTablespaces(list()); !needsBackup(err) {
			t.Errorf("with the only copy of a table: %v", err)
		}
		return nil
	}))
}
