package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestEmptyTablespaceIsLeftToAnOperator(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	theirs, ours := filepath.Join(s.leader.DataDir(), "../space"), s.path("../space")
	for _, dir := range []string{theirs, ours} {
		s.chown(os.Mkdir(dir, 0o700), mustValue(filepath.Rel(s.node.DataDir(), dir)))
	}
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	must(t, os.Symlink(ours, s.path("pg_tblspc/"+query(t, s.leader, "SELECT oid FROM pg_tablespace WHERE spcname = 'space'"))))
	r := s.newRejoin()
	r.MayDiscard = func(DivergedCommit) bool { return true }
	query(t, s.leader, "CREATE TEMP TABLE brief TABLESPACE space AS SELECT 1")
	must(t, r.CheckSource(soon(t))) // a reboot may empty a tablespace for temporary files
	query(t, s.leader, "CREATE TABLE spacious TABLESPACE space AS SELECT generate_series(1, 1000)")
	for _, err := range []error{r.CheckSource(soon(t)), r.Run(soon(t))} {
		if !errors.Is(err, ErrMissingVolume) {
			t.Errorf("without the volume: %v", err)
		}
	}
	r.MayDiscard = nil
	must(t, r.Run(soon(t)))
	if _, err := os.Stat(s.path(query(t, s.leader, "SELECT pg_relation_filepath('spacious')"))); err != nil {
		t.Errorf("the operator's rejoin has not copied the table: %v", err)
	}
}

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
		if err := checkArchiveDirs(strings.ReplaceAll(c.command, "DIR", dir), root); (err != nil) != c.hidden {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDirectoryThatDiffersForTheServer(t *testing.T) {
	h, root := &localServer{Rejoin: &Rejoin{}, data: t.TempDir()}, t.TempDir()
	must(t, errors.Join(os.Mkdir(h.path("pg_wal"), 0o700), os.MkdirAll(root+h.path("pg_wal"), 0o700)))
	for serverRoot, differs := range map[string]bool{root: true, "/": false, "": false} {
		if err := h.checkSharesDirs(serverRoot); (err != nil) != differs {
			t.Errorf("with the root %q: %v", serverRoot, err)
		}
	}
	h.Data = h.data
	if err := h.KeepLedWAL(soon(t)); !errors.Is(err, ErrMissingVolume) {
		t.Errorf("an empty pg_wal passes for an empty backlog: %v", err)
	}
}
