package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestChangesOutsideBaseAreNoticed(t *testing.T) {
	remove := func(name string) func() error { return func() error { return os.RemoveAll(name) } }
	create := func(name string) func() error { return func() error { return os.WriteFile(name, nil, 0o600) } }
	for name, c := range map[string]struct {
		change  func() error
		noticed bool
	}{
		"nothing":                                      {func() error { return nil }, false},
		"a restore_command's output":                   {create("data/pg_wal/RECOVERYXLOG"), false},
		"a download's temporary file":                  {create("data/pg_wal/.RECOVERYXLOG.x"), false},
		"a segment that is compressed for the archive": {create("data/pg_wal/000000010000000000000002.gz"), false},
		"a failed download":                            {remove("data/pg_wal/1"), false},
		"a deleted WAL segment":                        {remove("data/pg_wal/000000010000000000000002"), true},
		"an overwritten WAL segment":                   {create("data/pg_wal/000000010000000000000002"), true},
		"a WAL segment":                                {create("data/pg_wal/000000010000000000000001"), true},
		"another version's table":                      {remove("space/PG_14_1/5/1"), false},
		"a table in a tablespace":                      {remove("space/PG_15_1/5/1"), true},
		"a database in a tablespace":                   {remove("space/PG_15_1/5"), true},
		"an empty tablespace":                          {remove("space/PG_15_1"), true},
		"a missing tablespace":                         {remove("space"), true},
		"a tablespace that is swapped":                 {func() error { return errors.Join(os.Rename("space", "old"), os.Rename("staged", "space")) }, true},
		"the link to a tablespace":                     {remove("data/pg_tblspc/16384"), true},
		"the status of a transaction":                  {remove("data/pg_xact/1"), true},
		"a multixact":                                  {remove("data/pg_multixact/members/1"), true},
		"a prepared transaction":                       {remove("data/pg_twophase/1"), true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for _, dir := range []string{
				"data/base/5", "data/global", "data/pg_wal", "data/pg_xact", "data/pg_multixact/members", "data/pg_twophase",
				"space/PG_14_1/5", "space/PG_15_1/5", "staged/PG_15_1/5",
			} {
				must(t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "1"), nil, 0o600)))
			}
			must(t, errors.Join(os.WriteFile("data/PG_VERSION", []byte("15\n"), 0o600), create("data/pg_wal/000000010000000000000002")(),
				os.Mkdir("data/pg_tblspc", 0o700), os.Symlink("../../space", "data/pg_tblspc/16384")))
			r := repairer{agent: &agent{Options: Options{Data: "data"}}, quietSince: time.Now()}
			for last := (time.Time{}); !last.After(r.quietSince); { // file times come from a coarse clock
				must(t, os.WriteFile("clock", []byte("tick"), 0o600))
				st, err := os.Stat("clock")
				must(t, err)
				last = st.ModTime()
			}
			if r.detectTampering() {
				t.Fatal("nothing has changed yet")
			}
			must(t, c.change())
			if name == "an overwritten WAL segment" || !c.noticed { // only the look before a start reads the times of files
				r.lastWrite = findLastWrite(r.Data)
			}
			if got := r.detectTampering(); got != c.noticed {
				t.Errorf("noticed: %t", got)
			}
			for _, r.situation.server.pid = range []int{1, 0, 0} {
				if r.detectTampering() {
					t.Error("the change counts although the server has run since")
				}
			}
		})
	}
}

// The agent's view of the postmaster can be older than its view of the directory.
func TestTablespaceThatVanishesAsTheServerStopsIsNoticed(t *testing.T) {
	data := t.TempDir()
	own := filepath.Join(data, "pg_tblspc/16384/PG_15_1")
	must(t, errors.Join(os.MkdirAll(own, 0o700), os.WriteFile(filepath.Join(data, "PG_VERSION"), []byte("15"), 0o600)))
	var k knownDirs
	k.update(data, 7)
	must(t, os.Remove(own))
	if k.update(data, 7); !k.update(data, 0) {
		t.Error("it is forgotten")
	}
}
