package rejoin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A server creates a relation's file before it flushes the WAL about it, so a crash can leave a file that no
// record mentions. If the record that reserved its number is lost too, the new leader gives that number to another
// relation, and replay would take the old file for it. After an OID wraparound, a valid file looks the same. So
// such files are removed only as part of a rewind, which copies those that the leader has.

// orphanRange is how many OIDs after the last reserved one are searched: eight reservations.
const orphanRange = 8 * 8192

// findNextOID returns the first OID that the server's WAL before the branch point has not reserved.
func (h *localServer) findNextOID(ctx context.Context, wal *walReader, c controlData, branch lsn.LSN) (uint32, error) {
	next, from, checkpoint := c.nextOID, c.redo, c.checkpoint // a checkpoint takes its value at the redo point
	if checkpoint >= branch {
		if shared, err := wal.findCheckpointBefore(ctx, branch); err == nil {
			next, from, checkpoint = shared.checkpointOID(h.major), shared.redo(), shared.start
		}
	}
	_, err := wal.readToEnd(ctx, wal.chooseStart(from, checkpoint), func(r walRecord) {
		if oid, ok := r.nextOID(h.major); ok && r.end <= branch {
			next = oid
		}
	})
	return next, err
}

// isUnreserved reports whether name is an OID at or soon after next, which is 0 if the server has no WAL at the branch point.
func isUnreserved(name string, next uint32) bool {
	number, err := strconv.ParseUint(name, 10, 32)
	return err == nil && next != 0 && uint32(number)-next < orphanRange
}

// checkOrphanedTablespaces asks for a base backup if the leader has reused a lost tablespace's OID at another path.
// Replay would link the server to that path, which prepareNewTablespaces has neither created nor checked.
func checkOrphanedTablespaces(spaces []tablespace, next uint32) error {
	for _, t := range spaces {
		if t.localDir != t.location && isUnreserved(path.Base(t.link), next) {
			return cannotRewind(fmt.Errorf("the leader's tablespace %s has the OID of the lost one in %s", t.location, t.localDir))
		}
	}
	return nil
}

// listOrphanedFiles returns the files with an unreserved number, or in a database with such an OID. The files of a
// copied database keep their numbers, and no record may mention their blocks.
func (h *localServer) listOrphanedFiles(next uint32) (orphans []string) {
	tablespaces := "pg_tblspc/*/PG_" + strconv.Itoa(h.major) + "_*/*/*" // a cluster of another version may share the directory
	for _, pattern := range []string{"global/*", "base/*/*", tablespaces} {
		files, _ := fs.Glob(os.DirFS(h.data), pattern) // the pattern is valid
		for _, file := range files {
			name, _, _ := strings.Cut(path.Base(file), ".") // a segment number
			name, _, _ = strings.Cut(name, "_")             // a fork
			if isUnreserved(name, next) || isUnreserved(path.Base(path.Dir(file)), next) {
				orphans = append(orphans, h.path(file))
			}
		}
	}
	return orphans
}

// hiddenFiles are files to whose names hiddenSuffix was added.
type hiddenFiles []string

const hiddenSuffix = ".orphan"

// hideOrphans renames the files, so that pg_rewind removes them. It would otherwise keep the blocks that no WAL
// mentions. They may be valid or hold diverged commits, so they are needed until pg_rewind begins to write.
func hideOrphans(files []string) (hiddenFiles, error) {
	for _, file := range files {
		if err := os.Rename(file, file+hiddenSuffix); err != nil {
			return nil, err
		}
	}
	return files, nil
}

func (hidden hiddenFiles) putBack(syncDir func(string) error) (err error) {
	for _, file := range hidden {
		err = errors.Join(err, os.Rename(file+hiddenSuffix, file), syncDir(path.Dir(file)))
	}
	return err
}

// freeSpace empties the files, because pg_rewind removes them only after it has copied the leader's.
func (hidden hiddenFiles) freeSpace() {
	for _, file := range hidden {
		_ = os.Truncate(file+hiddenSuffix, 0) // pg_rewind may have removed it
	}
}
