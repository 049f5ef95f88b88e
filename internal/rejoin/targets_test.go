package rejoin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCommentOutTargets(t *testing.T) {
	dir := t.TempDir()
	// ^ marks each character that must become a comment sign.
	files := map[string]string{
		"postgresql.conf":  "^recovery_target_time = 'a'\n#include 'unused'\nINCLUDE_DIR = 'conf d' # more\n^ Recovery_Target_Time 'b'\r\nrecovery_target_timeline = latest\nrecovery_target_xid = ''\nrecovery_target_action = pause\ninclude_if_exists none\n",
		"conf d/a.conf":    "work_mem = 1MB\ninclude '../loop'\ninclude '" + dir + "/absolute'\n^recovery_target_time='c'",
		"conf d/a.conf.in": "recovery_target_time = 'd'\n",
		"loop":             "^recovery_target_time = 'e'\ninclude loop\n",
		"absolute":         "^recovery_target_time = 'f'\n",
		"unused":           "recovery_target_time = 'g'\n",
	}
	must(t, os.Mkdir(filepath.Join(dir, "conf d"), 0o700))
	for name, text := range files {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(text, "^", "")), 0o600))
	}
	h := &localServer{Rejoin: new(Rejoin), data: dir, config: filepath.Join(dir, "postgresql.conf")}
	h.setDefaults()
	must(t, h.commentOutTargets())
	for name, text := range files {
		want := strings.NewReplacer("^r", "#", "^ ", "#").Replace(text)
		if got := string(mustValue(os.ReadFile(filepath.Join(dir, name)))); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}
