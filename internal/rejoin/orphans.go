package rejoin

import (
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"
)

// A server creates a relation's file before it flushes the WAL about it, so a crash can leave a file that no
// record mentions. If the record that reserved its number is lost too, the new leader gives that number to another
// relation, and replay would take the old file for it. Only pg_rewind removes such a file.

// orphanRange is how many OIDs after the last reserved one are searched. It covers eight reservations, and is
// limited because the numbers beyond it may be in use since before a wraparound.
const orphanRange = 8 * 8192

// hasOrphanedFiles reports whether a relation's file has a number that the shared WAL has not reserved.
func (h *localServer) hasOrphanedFiles(nextOID uint32) bool {
	for _, pattern := range []string{"global/*", "base/*/*", "pg_tblspc/*/*/*/*"} {
		files, _ := fs.Glob(os.DirFS(h.data), pattern) // the pattern is valid
		for _, file := range files {
			name, _, _ := strings.Cut(path.Base(file), "_") // a fork follows the number
			if number, err := strconv.ParseUint(name, 10, 32); err == nil && uint32(number)-nextOID < orphanRange {
				return true
			}
		}
	}
	return false
}
