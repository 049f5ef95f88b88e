package bench

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestInstalled(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if got := (Options{}).Installed(); slices.Contains(got, "pgdog") {
		t.Errorf("with nothing on PATH: %v", got)
	}
	pgtest.Must(t, os.WriteFile(filepath.Join(dir, "pgdog"), nil, 0o755))
	if got := (Options{}).Installed(); !slices.Contains(got, "pgdog") {
		t.Errorf("with PgDog on PATH: %v", got)
	}
	if got := (Options{Sockets: true}).Installed(); slices.Contains(got, "pgdog") {
		t.Errorf("with Unix sockets, which PgDog does not support: %v", got)
	}
}
