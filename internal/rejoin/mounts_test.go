package rejoin

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFindMountThatARewindEmpties(t *testing.T) {
	for mount, want := range map[string]string{
		`/a\040b/db/archive`: "/a b/db/archive", `/a\040b/db/pg_archive/x`: "/a b/db/pg_archive/x",
		`/a\040b/db/pg_wal/x`: "/a b/db/pg_wal/x", `/a\040b/db/base/5`: "",
		`/a\040b/db`: "", `/a\040b/db/pg_wal`: "", `/a\040b/db2/archive`: "",
	} {
		if got := findMount("1 0 0:1 / / rw\n2 1 0:2 / "+mount+" rw - tmpfs none rw\n", "/a b/db", isEmptiedByRewind); got != want {
			t.Errorf("%s: %q, want %q", mount, got, want)
		}
	}
}

func TestOperatorsFilesAreServerSpecific(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	for _, name := range []string{"pg_local.conf", "pg_xact"} {
		must(t, os.WriteFile(filepath.Join(from, name), nil, 0o600))
	}
	must(t, os.WriteFile(filepath.Join(to, "leader.conf"), nil, 0o600))
	must(t, os.Symlink("/missing", filepath.Join(from, "log")))
	must(t, (&localServer{Rejoin: &Rejoin{}}).copyServerSpecificFiles(from, to))
	if entries, _ := os.ReadDir(to); len(entries) != 2 || entries[0].Type() != os.ModeSymlink || entries[1].Name() != "pg_local.conf" {
		t.Errorf("copied %v", entries)
	}
}
