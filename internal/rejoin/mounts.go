package rejoin

import (
	"fmt"
	"os"
	"strings"
)

// checkForMounts fails if a volume in a data directory is not one of PostgreSQL's own directories. A rewind
// would empty it, and a base backup would move it away with the old directory. It may be a shared archive.
func checkForMounts(data string) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	if path := findMountAmongOwnFiles(string(table), data); path != "" {
		return fmt.Errorf("a rejoin would empty or move the volume at %s: mount it outside the data directory, and link to it if necessary", path)
	}
	return nil
}

var mountPathUnescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// findMountAmongOwnFiles searches a table in the format of proc_pid_mountinfo(5).
func findMountAmongOwnFiles(table, data string) string {
	for line := range strings.Lines(table) {
		fields := strings.Split(line, " ")
		if len(fields) < 5 {
			continue
		}
		path := mountPathUnescaper.Replace(fields[4])
		below, ok := strings.CutPrefix(path, data+"/")
		entry, deeper, _ := strings.Cut(below, "/")
		if ok && (isServerSpecificFile(entry) || deeper != "" && entry != "base" && entry != "pg_tblspc") {
			return path
		}
	}
	return ""
}
