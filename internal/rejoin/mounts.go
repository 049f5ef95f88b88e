package rejoin

import (
	"fmt"
	"os"
	"strings"
)

// checkForMounts fails if harms is true for a volume inside a data directory. Such a volume may hold the
// server's WAL, or a shared archive.
func checkForMounts(data string, harms func(below string) bool) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	if path := findMount(string(table), data, harms); path != "" {
		return fmt.Errorf("a rejoin would empty or move the volume at %s: mount it outside the data directory", path)
	}
	return nil
}

// isEmptiedByRewind reports whether a path in a data directory is other than one of PostgreSQL's directories.
func isEmptiedByRewind(below string) bool {
	entry, deeper, _ := strings.Cut(below, "/")
	return isServerSpecificFile(entry) || deeper != "" && entry != "base" && entry != "pg_tblspc"
}

// isAnyPath is the rule for a base backup, where every volume moves and is removed with the old data directory.
func isAnyPath(string) bool { return true }

var mountPathUnescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// findMount searches a table in the format of proc_pid_mountinfo(5).
func findMount(table, data string, harms func(below string) bool) string {
	for line := range strings.Lines(table) {
		fields := strings.Split(line, " ")
		if len(fields) < 5 {
			continue
		}
		path := mountPathUnescaper.Replace(fields[4])
		if below, ok := strings.CutPrefix(path, data+"/"); ok && harms(below) {
			return path
		}
	}
	return ""
}
