package rejoin

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestCloneRefusesADirectoryInsideAnotherServers(t *testing.T) {
	root := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(root, "db1/pg_tblspc"), 0o700))
	must(t, os.WriteFile(filepath.Join(root, "db1/PG_VERSION"), nil, 0o600))
	must(t, os.Symlink("db1/pg_tblspc", filepath.Join(root, "link")))
	must(t, os.Symlink(t.TempDir(), filepath.Join(root, "db1/pg_wal")))
	for dir, refused := range map[string]bool{"db1/a/b": true, "db1/pg_wal/a": true, "db1/pg_tblspc": true, "link": true, "link/a": true, "db2": false, "db1/../db2/a": false} {
		if err := checkNotInDataDir(root + "/" + dir); (err != nil) != refused {
			t.Errorf("%s: %v", dir, err)
		}
	}
	inner := filepath.Join(root, "db1/inner")
	err := (&Rejoin{Data: inner}).Clone(t.Context(), CloneOptions{Name: "db2"})
	if _, missing := os.Stat(inner); err == nil || !strings.Contains(err.Error(), "inside the data directory") || missing == nil {
		t.Errorf("%v; the directory: %v", err, missing)
	}
}

func TestCloneNamesADanglingLink(t *testing.T) {
	link := filepath.Join(t.TempDir(), "data")
	must(t, os.Symlink("missing", link))
	err := (&Rejoin{Data: link}).Clone(t.Context(), CloneOptions{Name: "db4"})
	if err == nil || !strings.Contains(err.Error(), "is a symbolic link to missing") {
		t.Errorf("got %v", err)
	}
}

func TestFailureReasonNamesAWrongSetting(t *testing.T) {
	const output = `LOG:  unrecognized configuration parameter "shared_bufers" in file "x" line 3
FATAL:  configuration file "x" contains errors
`
	if got := failureReason(output); !strings.Contains(got, "shared_bufers") || strings.Contains(got, "\n") {
		t.Error(got)
	}
}

func TestReplacedDirectoryMayBeTheWorkingDirectory(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	t.Chdir(s.node.DataDir())
	r := s.newRejoin()
	r.Data, r.Config, r.Keep = ".", "postgresql.conf", -1
	r.Command = func(program string, args ...string) *exec.Cmd {
		cmd := s.node.Command(program, args...)
		cmd.Dir = ""
		return cmd
	}
	must(t, r.Clone(soon(t), CloneOptions{Replace: true}))
	s.checkFollows()
	must(t, r.ArchiveKeptWAL(soon(t)))
}

func TestRelativePathsAreResolvedAsByTheKernel(t *testing.T) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	must(t, os.MkdirAll(root+"/volume/db1", 0o700))
	must(t, os.Symlink("volume/db1", root+"/link"))
	t.Chdir(root + "/link")
	for path, want := range map[string]string{
		"": "", ".": root + "/volume/db1", "..": root + "/volume", "../db2": root + "/volume/db2", "..db": root + "/volume/db1/..db",
		"../../link/../db2/": root + "/volume/db2", root + "/link/../db2": root + "/volume/db2", root + "/link": root + "/link",
	} {
		r := &Rejoin{Data: path, Config: path, Bin: path}
		if r.setDefaults(); r.Data != want || r.Config != want || r.Bin != want {
			t.Errorf("%q: data %q, configuration %q, programs %q", path, r.Data, r.Config, r.Bin)
		}
	}
}

func TestNewServerKeepsFilesThatWereAddedDuringTheCopy(t *testing.T) {
	j := &job{localServer: &localServer{Rejoin: &Rejoin{NoSync: true}, data: t.TempDir()}}
	for _, dir := range []string{"global", "conf.d", copyDirInside + "/conf.d", copyDirInside + "/global", copyDirInside + "/base"} {
		must(t, os.MkdirAll(j.path(dir), 0o700))
	}
	for _, file := range []string{"server.key", "conf.d/own", copyDirInside + "/conf.d/copied", copyDirInside + "/PG_VERSION"} {
		must(t, os.WriteFile(j.path(file), nil, 0o600))
	}
	must(t, j.moveCopyIntoPlace(j.path(copyDirInside)))
	for _, name := range []string{"server.key", "conf.d/own", "conf.d/copied", "PG_VERSION", "base"} {
		mustValue(os.Stat(j.path(name)))
	}
}

func TestCloneDuringManySubtransactionsSucceeds(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	batch, err := pgx.Connect(t.Context(), s.leader.URL("postgres"))
	must(t, err)
	defer batch.Close(context.Background())
	_, err = batch.Exec(t.Context(), `BEGIN; CREATE TABLE batch (k int);
 DO $$BEGIN FOR i IN 1..100 LOOP BEGIN INSERT INTO batch VALUES (i); EXCEPTION WHEN unique_violation THEN END; END LOOP; END$$`)
	must(t, err)
	r := s.newRejoin()
	r.Timeout = 10 * time.Second
	must(t, r.Clone(soon(t), CloneOptions{Replace: true}))
	if got := tryQuery(s.node, "SELECT 1"); !strings.Contains(got, "57P03") || !strings.Contains(s.log.String(), "accepts no connections yet") {
		t.Errorf("the server answers %q, or the warning is missing", got)
	}
	_, err = batch.Exec(t.Context(), "COMMIT; CHECKPOINT")
	must(t, err)
	s.checkFollows()
}

func TestFindExternalConfig(t *testing.T) {
	for _, c := range []struct {
		setting, options string
		want             bool
	}{
		{"", "postgres", false},
		{"", `postgres "-D" "data"`, false},
		{"", `postgres "-D" "/data/"`, false},
		{"", `postgres "-D" "/etc/db"`, true},
		{"", `postgres "-D" "/data" "-c" "config_file=/etc/db/postgresql.conf"`, true},
		{"/etc/db/postgresql.conf", "postgres", true},
		{"/data/postgresql.conf", "postgres", false},
	} {
		if got := findExternalConfig(c.setting, c.options, "1\n/data\n2\n"); (got != "") != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestCloneDoesNotTakeAFileThatTheLeaderDoesNotUse(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, n.Stop(pgcluster.Fast))
	must(t, leader.WriteFile("postmaster.opts", []byte(`postgres "-c" "config_file=/etc/none/postgresql.conf"`)))
	r, o := u.newRejoin(n, leader), CloneOptions{Name: "new", NoStart: true}
	r.Data = n.DataDir() + "-new"
	must(t, os.Mkdir(r.Data, 0o700))
	must(t, (&localServer{data: n.DataDir()}).chown(r.Data))
	if err := r.Clone(soon(t), o); err == nil || !strings.Contains(err.Error(), "has no configuration file") {
		t.Fatalf("without a file of its own: %v", err)
	}
	r.Config = n.DataDir() + ".conf"
	must(t, os.WriteFile(r.Config, nil, 0o644))
	must(t, r.Clone(soon(t), o))
	if path := r.Data + "/postgresql.conf"; exists(path) || !exists(path+".unused") {
		t.Error("a later rejoin would take the unused file")
	}
	h := &localServer{Rejoin: r, data: r.Data}
	must(t, os.WriteFile(r.Config, []byte("include '"+r.Data+"/postgresql.conf'"), 0o644))
	if !h.includesDefaultConfig() {
		t.Error("an included file would be renamed")
	}
}

// After a move by data_directory, -D names the former directory, whose files the leader goes on using.
func TestCloneTellsALinkToTheDataDirectoryFromACopy(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 0, nil)
	leader := u.cluster.Nodes()[0]
	data := leader.DataDir()
	original := mustValue(os.ReadFile(data + "/postgresql.conf"))
	conf := fmt.Appendf(nil, "%s\ndata_directory = '%s'\n", original, data)
	must(t, leader.WriteFile("postgresql.conf", conf))
	must(t, os.Symlink(data, data+"-link"))
	must(t, os.Mkdir(data+"-copy", 0o755))
	must(t, os.WriteFile(data+"-copy/postgresql.conf", conf, 0o644))
	must(t, os.WriteFile(data+"-copy/postmaster.pid", []byte("1\n"+data+"\n"), 0o644))
	r := u.newRejoin(leader, leader)
	r.Data = data + "-new"
	must(t, os.Mkdir(r.Data, 0o700))
	must(t, (&localServer{data: data}).chown(r.Data))
	clone := func(dir string) error {
		must(t, leader.WriteFile("postmaster.opts", []byte(`postgres "-D" "`+data+dir+`"`)))
		return r.Clone(soon(t), CloneOptions{Name: "new", NoStart: true})
	}
	refuses := func(what string, err error) {
		if err == nil || !strings.Contains(err.Error(), "has no configuration file") {
			t.Fatalf("%s: %v", what, err)
		}
	}
	refuses("a link that the role may not follow", clone("-link"))
	query(t, leader, "GRANT pg_read_server_files TO rewind")
	refuses("a copy", clone("-copy"))
	must(t, leader.WriteFile("postgresql.conf", original)) // the clone is on the same host, in another directory
	must(t, clone("-link"))
}
