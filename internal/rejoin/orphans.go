package rejoin

import (
	"context"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"
)

// A server creates a relation's file before it flushes the WAL about it, so a crash can leave a file that no
// record mentions. If the record that reserved its number is lost too, the new leader gives that number to another
// relation, and replay would take the old file for it. After an OID wraparound, a valid file looks the same. So
// such files are removed only as part of a rewind, which copies those that the leader has.

// orphanRange is how many OIDs after the last reserved one are searched: eight reservations.
const orphanRange = 8 * 8192

// findOrphanedFiles returns the relations' files with a number that the server's WAL has not reserved.
func (h *localServer) findOrphanedFiles(ctx context.Context, wal *walReader, c controlData) (orphans []string, err error) {
	next, from := c.nextOID, c.redo                 // a checkpoint takes its value at the redo point
	if _, err := wal.readRecord(from); err != nil { // after a rewind, that WAL may be only in the archive
		from = c.checkpoint
	}
	_, err = wal.readToEnd(ctx, from, func(r walRecord) {
		if oid, ok := r.nextOID(h.major); ok {
			next = oid
		}
	})
	if err != nil {
		return nil, err
	}
	tablespaces := "pg_tblspc/*/PG_" + strconv.Itoa(h.major) + "_*/*/*" // a cluster of another version may share the directory
	for _, pattern := range []string{"global/*", "base/*/*", tablespaces} {
		files, _ := fs.Glob(os.DirFS(h.data), pattern) // the pattern is valid
		for _, file := range files {
			name, _, _ := strings.Cut(path.Base(file), ".") // a segment number
			name, _, _ = strings.Cut(name, "_")             // a fork
			if number, err := strconv.ParseUint(name, 10, 32); err == nil && uint32(number)-next < orphanRange {
				orphans = append(orphans, h.path(file))
			}
		}
	}
	return orphans, nil
}
