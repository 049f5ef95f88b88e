package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestArchiveThatOnlyTheServerSees(t *testing.T) {
	const first, second = "000000010000000000000001", "000000010000000000000002"
	for name, c := range map[string]struct {
		command      string
		theirs, ours []string
		hidden       bool
	}{
		"no volume":             {"test ! -e DIR/%f && cp %p DIR/%f", []string{first, second}, nil, true},
		"compressed and quoted": {"gzip <%p >'DIR/%f.gz'", []string{first + ".gz", second + ".gz"}, nil, true},
		"behind a link":         {"cp %p /link/%f", []string{first, second}, nil, true},
		"shared":                {"cp %p DIR/%f", []string{first, second}, []string{first, second}, false},
		"names with a prefix":   {"cp %p DIR/wal_%f", []string{"wal_" + first, "wal_" + second}, nil, true},
		"an old copy":           {"cp %p DIR/%f", []string{first, second, "000000010000000000000003"}, []string{first}, true},
		"temporary files":       {"gzip <%p >DIR/%f.gz && upload DIR/%f.gz", []string{first, first + ".gz", "other"}, nil, false},
		"on another host":       {"scp %p backup:DIR/%f", []string{first, second}, nil, false},
	} {
		dir, root := t.TempDir(), t.TempDir()
		must(t, os.Symlink(dir, root+"/link"))
		for parent, names := range map[string][]string{dir: c.ours, root + dir: c.theirs} {
			must(t, os.MkdirAll(parent, 0o700))
			for _, name := range names {
				must(t, os.WriteFile(filepath.Join(parent, name), nil, 0o600))
			}
		}
		h := &localServer{Rejoin: &Rejoin{NoSync: true}, data: t.TempDir()}
		for _, serverRoot := range []string{root, ""} { // the server runs, and then has stopped
			if err := h.checkSeesArchive(strings.ReplaceAll(c.command, "DIR", dir), serverRoot); (err != nil) != c.hidden {
				t.Errorf("%s, with the root %q: %v", name, serverRoot, err)
			}
		}
	}
}

func TestDirectoryThatDiffersForTheServer(t *testing.T) {
	h, root := &localServer{Rejoin: &Rejoin{NoSync: true}, data: t.TempDir()}, t.TempDir()
	wal := h.path("pg_wal")
	must(t, errors.Join(os.Mkdir(wal, 0o700), os.MkdirAll(root+wal, 0o700)))
	for i, step := range []struct {
		serverRoot string
		differs    bool
	}{{"", false}, {root, true}, {"", true}, {"/", false}, {"", false}, {root, true}} {
		if err := h.checkSharesDirs(step.serverRoot); (err != nil) != step.differs {
			t.Errorf("step %d: %v", i, err)
		}
	}
	must(t, errors.Join(os.Remove(wal), os.Symlink(root+wal, wal)))
	if err := h.checkSharesDirs(""); err != nil {
		t.Errorf("with the server's directory: %v", err)
	}
}

func TestServerWithAnotherDirectoryIsLeftAlone(t *testing.T) {
	pgtest.Long(t)
	s, root := newTestServer(t, pgcluster.Options{}), t.TempDir()
	r := s.newRejoin()
	h := mustValue(r.findDataDir())
	must(t, os.MkdirAll(root+h.path("pg_wal"), 0o700))
	if h.checkSharesDirs(root) == nil {
		t.Fatal("the directories pass for one")
	}
	for _, err := range []error{r.Run(soon(t)), r.Start(soon(t), ""), r.CheckHost(soon(t))} {
		if err == nil || !strings.Contains(err.Error(), "the server has another directory") {
			t.Fatalf("after the finding: %v", err)
		}
	}
	must(t, os.Remove(mustValue(filepath.Glob(h.path(OwnFilePrefix + "unshared-*")))[0]))
	must(t, r.Run(soon(t)))
}

func TestServerIsNotStartedWithoutItsArchive(t *testing.T) {
	pgtest.Long(t)
	s, root := newTestServer(t, pgcluster.Options{}), t.TempDir()
	const command = "cp %p /archive/%f"
	s.appendLines("postgresql.auto.conf", "archive_mode = on", "archive_command = '"+command+"'")
	must(t, os.Mkdir(root+"/archive", 0o700))
	for _, name := range []string{"000000010000000000000001", "000000010000000000000002"} {
		must(t, os.WriteFile(root+"/archive/"+name, nil, 0o600))
	}
	r := s.newRejoin()
	for _, err := range []error{mustValue(r.findDataDir()).checkSeesArchive(command, root), r.Start(soon(t), ""), r.Follow(soon(t), "")} {
		if err == nil || !strings.Contains(err.Error(), "only the server sees the archive") {
			t.Fatal(err)
		}
	}
	must(t, r.Run(soon(t))) // the server's own container has the archive
}
