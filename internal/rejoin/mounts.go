package rejoin

import (
	"fmt"
	"os"
	"strings"
)

// checkForMounts fails if a volume is mounted among the server-specific files of a data directory. A rewind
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
		if below, ok := strings.CutPrefix(path, data+"/"); ok && isServerSpecificFile(strings.Split(below, "/")[0]) {
			return path
		}
	}
	return ""
}
