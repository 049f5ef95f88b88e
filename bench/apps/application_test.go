package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestInstall(t *testing.T) {
	parent := t.TempDir()
	marker := filepath.Join(parent, "parse", "marker")
	if err := (source{"parse", [][]string{{"false"}}}).install(t.Context(), parent); err == nil {
		t.Error("a failed command was not reported")
	}
	s := source{"parse", [][]string{{"cp", "package.json", "marker"}}}
	pgtest.Must(t, s.install(t.Context(), parent))
	pgtest.Must(t, os.Remove(marker))
	pgtest.Must(t, s.install(t.Context(), parent))
	if _, err := os.Stat(marker); err == nil {
		t.Error("the same source was installed twice")
	}

	pgtest.Must(t, os.Remove(filepath.Join(parent, "parse", "installed")))
	if err := s.install(t.Context(), parent); err == nil {
		t.Error("a directory without a stamp file was replaced")
	}
}
