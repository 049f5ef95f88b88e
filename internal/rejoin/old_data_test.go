package rejoin

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestKeptDataDirFreesTheLocationsOfItsTablespaces(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	location := old.DataDir() + "-space"
	must(t, old.Command("mkdir", "-p", location+"/PG_9.6_1").Run()) // another version's directory rules out a rewind
	query(t, old, "CREATE TABLESPACE space LOCATION '"+location+"'")
	query(t, old, "CREATE TABLE lost TABLESPACE space AS SELECT 1 AS k")
	file := query(t, old, "SELECT pg_relation_filepath('lost')")
	must(t, old.Stop(pgcluster.Fast))

	r := u.newRejoin(old, leader)
	u.rejoin(r, old, leader, "keeping the old data directory")
	if left := mustValue(filepath.Glob(location + "/PG_*")); len(left) != 1 || filepath.Base(left[0]) != "PG_9.6_1" {
		t.Errorf("the location has %v", left)
	}
	kept := mustValue(filepath.Glob(old.DataDir() + ".*" + oldDataDirMark))[0]
	if st, err := os.Stat(filepath.Join(kept, file)); err != nil || st.Size() == 0 {
		t.Errorf("the kept directory has lost its table: %v", err)
	}

	j := &job{localServer: mustValue(r.findDataDir()), leader: new(leaderConn)}
	must(t, j.removeOldDataDir(kept))
	if left := mustValue(os.ReadDir(location)); len(left) != 1 {
		t.Errorf("after the kept directory is removed, the location has %v", left)
	}
}

func TestMovedTablespaceLeavesTheTablespaceMap(t *testing.T) {
	j := &job{localServer: &localServer{Rejoin: new(Rejoin), data: t.TempDir()}}
	must(t, os.WriteFile(j.path("tablespace_map"), []byte("1 /a\n12 /b\n"), 0o600))
	must(t, j.removeFromTablespaceMap(j.data, "1"))
	if got := string(mustValue(os.ReadFile(j.path("tablespace_map")))); got != "12 /b\n" {
		t.Errorf("the map has %q", got)
	}
}

func TestKeptDataDirIsRemovedOnlyIfThatMakesRoom(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	kept, tooMuch := n.DataDir()+".20200101T000000Z", 2*int64(mustValue(findFreeSpace(n.DataDir())))
	must(t, errors.Join(leader.WriteFile("base/1/sparse", nil), os.Truncate(leader.DataDir()+"/base/1/sparse", tooMuch)))
	must(t, errors.Join(os.Mkdir(kept, 0o700), os.WriteFile(kept+"/sparse", nil, 0o600)))
	r := u.newRejoin(n, leader)
	r.KeepAll, r.Keep = false, 1
	if err := r.Clone(soon(t), CloneOptions{Replace: true}); err == nil || !strings.Contains(err.Error(), "disk space") || !n.Running() {
		t.Fatalf("want a refusal before the server is stopped: %v", err)
	}
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		for _, size := range []int64{0, tooMuch} {
			must(t, os.Truncate(kept+"/sparse", size))
			err := j.makeRoom(ctx, false, nil) // a sparse file frees nothing
			if _, statErr := os.Stat(kept); err == nil || (statErr == nil) != (size == 0) {
				t.Errorf("with %d bytes: %v; %v", size, err, statErr)
			}
		}
		must(t, os.Rename(j.data, kept))
		if surplus := mustValue(j.listSurplusDataDirs(0)); len(surplus) > 0 {
			t.Errorf("a server runs in %v", surplus)
		}
		return os.Rename(kept, j.data)
	}))
}

func TestAgentDeletesDataOnlyIfSpaceIsShortAndAnotherFollowerStreams(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 2, nil)
	leader, n, other := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, leader, "GRANT pg_monitor TO rewind")
	u.insert(leader, "first")
	u.awaitRows(other, leader)
	must(t, n.Stop(pgcluster.Fast))
	r := u.newRejoin(n, leader)
	r.DeleteRedundant = true
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		j.mayHaveUniqueData = false // as the comparison would find
		if _, _, err := j.checkRoom(ctx, true, nil); err == nil || !strings.Contains(err.Error(), "mount point") {
			t.Errorf("on a mount point: %v", err)
		}
		size := 2 * int64(mustValue(findFreeSpace(n.DataDir())))
		must(t, errors.Join(leader.WriteFile("base/1/sparse", nil), os.Truncate(leader.DataDir()+"/base/1/sparse", size)))
		must(t, errors.Join(n.WriteFile("base/1/sparse", nil), os.Truncate(n.DataDir()+"/base/1/sparse", 2*size)))
		if _, mayDelete, err := j.checkRoom(ctx, false, nil); !mayDelete || err != nil {
			t.Errorf("beside another follower: %v, %v", mayDelete, err)
		}
		must(t, other.Stop(pgcluster.Fast))
		eventually(t, "no follower streams", func() bool { return tryQuery(leader, "SELECT count(*) FROM pg_stat_replication") == "0" })
		if _, mayDelete, err := j.checkRoom(ctx, false, nil); mayDelete || err == nil {
			t.Errorf("without one: %v, %v", mayDelete, err)
		}
		return nil
	}))
}

// The message must not suggest that nothing is left to save.
func TestServerThatNeedsNoRewindIsReportedUnchanged(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, n.Stop(pgcluster.Fast))
	must(t, u.newRejoin(n, leader).withJob(soon(t), func(j *job, ctx context.Context) error {
		must(t, j.rewind(ctx))
		if err := j.addServerStateToError(errors.New("no room")); !strings.Contains(err.Error(), "is unchanged") {
			t.Error(err)
		}
		return nil
	}))
}

func TestRequestedCopyRemovesNoEarlierDataDir(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	earlier := n.DataDir() + ".20200101T000000Z"
	must(t, os.Mkdir(earlier, 0o700))
	r := u.newRejoin(n, leader)
	for _, keep := range []int{1, -1} {
		r.KeepAll, r.Keep = false, keep
		must(t, r.Clone(soon(t), CloneOptions{Replace: true}))
		if _, err := os.Stat(earlier); (err == nil) != (keep > 0) {
			t.Errorf("with Keep %d: %v", keep, err)
		}
	}
}

func TestKeptDataDirIsTheNewestWhateverItsName(t *testing.T) {
	j := &job{localServer: &localServer{Rejoin: new(Rejoin), data: t.TempDir() + "/data"}}
	j.keptDir = j.data + ".20200101T000000Z"
	later := j.data + ".20990101T000000Z"
	must(t, errors.Join(os.Mkdir(j.keptDir, 0o700), os.Mkdir(later, 0o700)))
	if surplus := mustValue(j.listSurplusDataDirs(1)); len(surplus) != 1 || surplus[0] != later {
		t.Errorf("the surplus is %q", surplus)
	}
}

func TestCopyThatNeverStartedDisplacesNoDataDir(t *testing.T) {
	for _, started := range []bool{false, true} {
		j := &job{localServer: &localServer{Rejoin: &Rejoin{Keep: 1, Log: slog.New(slog.DiscardHandler)}, data: t.TempDir() + "/data"}, mayHaveUniqueData: true}
		earlier, replaced := j.data+".20200101T000000Z", j.data+".20200102T000000Z"
		must(t, errors.Join(os.Mkdir(j.data, 0o700), os.Mkdir(earlier, 0o700), os.Mkdir(replaced, 0o700)))
		if !started {
			must(t, os.WriteFile(replaced+"/backup_label", nil, 0o600))
		}
		must(t, j.disposeOfOldDataDir(replaced, "20200102T000000"))
		if _, err := os.Stat(earlier); (err != nil) != started {
			t.Errorf("started = %t: %v", started, err)
		}
	}
}
