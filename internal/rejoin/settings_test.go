package rejoin

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// newConfiguredServer returns a directory with only configuration files, which is enough for postgres -C.
// A text that begins with "->" makes a symbolic link.
func newConfiguredServer(t *testing.T, u *unattended, files map[string]string, options ...string) *localServer {
	t.Helper()
	n := u.cluster.Nodes()[0]
	h := mustValue(u.newRejoin(n, n).findDataDir())
	dir := mustValue(os.MkdirTemp(h.data, "config"))
	must(t, h.chown(dir))
	all := map[string]string{"postgresql.conf": "", autoConf: ""}
	maps.Copy(all, files)
	for name, text := range all {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if target, isLink := strings.CutPrefix(text, "->"); isLink {
			must(t, os.Symlink(target, path))
		} else {
			must(t, os.WriteFile(path, []byte(text), 0o644))
		}
	}
	h.data, h.startDir, h.config, h.options = dir, dir, filepath.Join(dir, "postgresql.conf"), options
	return h
}

func TestReadSettingAgreesWithPostgreSQL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 0, nil)
	h := newConfiguredServer(t, u, nil)
	for name, value := range settingDefaults {
		if name == "archive_library" && h.major < 15 || name == "promote_trigger_file" && h.major >= 16 {
			continue
		}
		if got := mustValue(h.askServerForSetting(soon(t), name)); got != value {
			t.Errorf("the default of %s is %q, not %q", name, got, value)
		}
	}

	const main, set = "postgresql.conf", "restore_command = 'x'\n"
	type files = map[string]string
	for name, c := range map[string]struct {
		files   files
		options []string
		unnamed bool
	}{
		"comment":            {files: files{main: " #" + set + "include_dir 'd' # more\n", "d/a.conf": "work_mem = 1MB", "d/b.old": set}, unnamed: true},
		"other case":         {files: files{main: "\tRestore_Command 'x'\r\n"}},
		"ALTER SYSTEM":       {files: files{autoConf: set}},
		"option":             {options: []string{"-c", "restore_command=x"}},
		"long option":        {options: []string{"--RESTORE-command=x"}},
		"nested":             {files: files{main: "INCLUDE_DIR = d\n", "d/a.conf": "include_if_exists b", "d/b": set}},
		"no separator":       {files: files{main: "include'a'", "a": set}},
		"quote in a name":    {files: files{main: "include 'a''b'", "a": "", "a'b": set}},
		"escape in a name":   {files: files{main: `include 'a\142'`, `a\142`: "", "ab": set}},
		"linked file":        {files: files{main: "include_dir d", "d/a.conf": "->../b", "b": set}},
		"include in the end": {files: files{autoConf: "include a", "a": set}},
	} {
		h := newConfiguredServer(t, u, c.files, c.options...)
		want := mustValue(h.askServerForSetting(soon(t), "restore_command"))
		if (want == "") != c.unnamed {
			t.Errorf("%s: PostgreSQL has %q", name, want)
		}
		if c.unnamed {
			h.Bin = t.TempDir() // no program may be needed
		}
		if got, err := h.readSetting(soon(t), "restore_command"); got != want || err != nil {
			t.Errorf("%s: got %q and error %v, want %q", name, got, err, want)
		}
	}

	loop := "include_dir .\n"
	for name, broken := range map[string]files{
		"missing file": {main: "include a"},
		"loop":         {main: "include_dir d", "d/a.conf": loop, "d/b.conf": loop, "d/c.conf": loop, "d/d.conf": loop},
	} {
		if h := newConfiguredServer(t, u, broken); !h.mayBeSet("restore_command") {
			t.Errorf("%s: the configuration counts as read", name)
		}
	}
}
