package rejoin

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// A base backup omits symbolic links, other than pg_wal and the tablespaces, and only the leader's warnings say so.

var (
	// skippedFile matches such a warning, if the leader's messages are in English.
	skippedFile = regexp.MustCompile(`skipping special file ".*"`)
	// dataPath matches a path that holds relations or the state of transactions.
	dataPath = regexp.MustCompile(`((?:\./(?:base|global|pg_xact|pg_multixact|pg_commit_ts|pg_twophase|pg_logical)|PG_\d+_\d+)` +
		`(?:/(?:[0-9A-F][\w.]*|offsets|members|snapshots|mappings|pg_control|pg_filenode\.map|PG_VERSION))*)(?:[^\w./-]|$)`)
)

// withWarnings returns a connection string with which the leader sends warnings, whatever its client_min_messages is.
func withWarnings(c pgops.Conninfo) pgops.Conninfo {
	options := cmp.Or(c.Get("options"), os.Getenv("PGOPTIONS")) + " --client_min_messages=warning"
	return c.With("options", strings.TrimSpace(options))
}

// checkSkippedFiles reads the output of a pg_basebackup that has succeeded. It fails if the copy lacks data, and
// otherwise returns the warnings about other files.
func checkSkippedFiles(output string, backup fs.FS) (warnings []string, err error) {
	for line := range strings.Lines(output) {
		// A warning in another language may be about a file that was copied, such as one that ends in a partial page.
		if m := dataPath.FindStringSubmatch(line); m != nil && (skippedFile.MatchString(line) || !hasDataPath(backup, m[1])) {
			return nil, fmt.Errorf("the base backup lacks data that is behind a symbolic link on the leader; "+
				"move that data back and use a tablespace instead, or delete a link that is no longer used: %s", strings.TrimSpace(line))
		}
	}
	// The leader repeats each warning if it has first estimated the size.
	warnings = slices.Compact(slices.Sorted(slices.Values(skippedFile.FindAllString(output, -1))))
	isAgentsLink := func(warning string) bool { return strings.Contains(warning, `"./standby.signal"`) }
	return slices.DeleteFunc(warnings, isAgentsLink), nil
}

// hasDataPath reports whether a match of dataPath exists in the backup's data directory, or in one of its tablespaces.
func hasDataPath(backup fs.FS, path string) bool {
	pattern, inDataDir := strings.CutPrefix(path, "./")
	if !inDataDir {
		pattern = "pg_tblspc/*/" + path
	}
	found, _ := fs.Glob(backup, pattern) // the pattern is valid
	return len(found) > 0
}
