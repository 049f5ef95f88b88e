package rejoin

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestCopyOfADataDirLeavesTheRunningServersTablespace(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	n, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, n)
	u.promote(leader)
	location, parent := n.DataDir()+"-space", n.DataDir()+"-elsewhere"
	must(t, n.Command("mkdir", location, parent).Run())
	query(t, n, "CREATE TABLESPACE space LOCATION '"+location+"'")
	must(t, n.Stop(pgcluster.Fast))
	r := u.newRejoin(n, leader)
	r.Data = parent + "/data"
	must(t, n.Command("cp", "-a", n.DataDir(), r.Data).Run())
	j := &job{localServer: mustValue(r.findDataDir()), leader: new(leaderConn)}
	if dirs := mustValue(j.listUnsharedDirs(r.Data)); len(dirs) != 1 {
		t.Errorf("while no server runs, the copy alone uses %v", dirs)
	}

	must(t, n.Start(soon(t)))
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "is also used by the server that runs in "+n.DataDir()) {
		t.Errorf("the rejoin of the copy: %v", err)
	}
	if must(t, j.removeOldDataDir(r.Data)); !j.holdsServerData(location) {
		t.Error("the tablespace was removed with the copy")
	}
	if !(&leaderConn{sameHost: true, tablespaceDirs: []string{location + "/"}}).hasLocalTablespaceIn(location) {
		t.Error("a trailing slash hides the leader's tablespace")
	}
}

func TestDataDirThatHoldsARunningServersWALIsLeftAlone(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 0, nil)
	n := u.cluster.Nodes()[0]
	r := u.newRejoin(n, n)
	r.Data += "-original"
	must(t, errors.Join(n.Stop(pgcluster.Fast), n.Command("cp", "-a", n.DataDir(), r.Data).Run()))
	must(t, errors.Join(os.RemoveAll(n.DataDir()+"/pg_wal"), os.Symlink(r.Data+"/pg_wal", n.DataDir()+"/pg_wal"), n.Start(soon(t))))
	if err := r.Clone(soon(t), CloneOptions{Replace: true}); err == nil || !strings.Contains(err.Error(), "pg_wal is also used") {
		t.Error(err)
	}
}

func TestAbsoluteLinkIsResolvedInTheOtherServersRoot(t *testing.T) {
	if _, err := unix.Openat2(-1, "", new(unix.OpenHow)); errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
		t.Skip("openat2 is not available")
	}
	root, volume := t.TempDir(), t.TempDir()
	must(t, errors.Join(os.MkdirAll(root+volume, 0o700), os.Symlink(volume, root+"/alias")))
	if u := (usedDir{info: mustValue(statInRoot(root, "/alias"))}); u.isAt(volume) || !u.isAt(root+volume) {
		t.Error("the link leads out of that root")
	}
}

// Only the rejoin's crash recovery removes the follower's link, after which pg_rewind would link it to the leader's directory.
func TestLostDropOfATablespaceLeavesTheLeadersDirectoryAlone(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"allow_in_place_tablespaces": "on"})
	old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, old, "CREATE TABLESPACE space LOCATION ''")
	link := "/pg_tblspc/" + query(t, old, "SELECT oid::text FROM pg_tablespace WHERE spcname = 'space'")
	u.insert(old, "after the tablespace")
	for _, s := range []*pgcluster.Node{leader, n} {
		u.awaitRows(s, old)
		must(t, errors.Join(os.Rename(s.DataDir()+link, s.DataDir()+"-space"), os.Symlink(s.DataDir()+"-space", s.DataDir()+link)))
	}
	query(t, old, "CHECKPOINT")
	u.insert(old, "after the checkpoint")
	u.awaitRows(leader, old)
	u.awaitRows(n, old)
	query(t, n, "CHECKPOINT") // or else recovery would repeat the creation
	must(t, n.PauseReplay(soon(t)))
	u.promote(leader)
	query(t, old, "DROP TABLESPACE space")
	u.awaitReceipt(n, old)
	if err := u.newRejoin(n, leader).Run(soon(t)); err == nil || !strings.Contains(err.Error(), "in use by the leader") {
		t.Errorf("got %v", err)
	}
}
