package failover

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// The log of a server is in files of one size, its segments, which are numbered. A file's
// name is its timeline and its number ("Write-Ahead Log" in the manual).

// errWALRemoved says that the leader has not kept what the server needs.
var errWALRemoved = errors.New("the leader has removed log that this server needs")

// parseSegmentSize is how many bytes of log are in a segment.
func parseSegmentSize(control map[string]string) (uint64, error) {
	size, err := strconv.ParseUint(control["Bytes per WAL segment"], 10, 32)
	if err != nil || size == 0 {
		return 0, errors.New("the control file does not tell the size of a log file")
	}
	return size, nil
}

// parseSegmentName is that of the file of log by a name.
func parseSegmentName(name string, size uint64) (number uint64, ok bool) {
	if len(name) != 24 {
		return 0, false
	}
	high, err := strconv.ParseUint(name[8:16], 16, 32)
	low, err2 := strconv.ParseUint(name[16:], 16, 32)
	return high*(1<<32/size) + low, err == nil && err2 == nil
}

// isSegmentInUse reports whether a file of log has been written to as the segment of that number. Those
// that are prepared for later hold zeros, or what they held as earlier ones. The position
// of a page is in its header (XLogPageHeaderData in PostgreSQL's xlog_internal.h).
func isSegmentInUse(path string, number, size uint64) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var header [16]byte
	_, err = io.ReadFull(f, header[:])
	return err == nil && binary.NativeEndian.Uint64(header[8:]) == number*size
}

// listSegments gives the numbers of the files of log in a folder, by name.
func listSegments(dir string, size uint64) (map[string]uint64, error) {
	files, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	all := make(map[string]uint64)
	for _, f := range files {
		if n, ok := parseSegmentName(f.Name(), size); ok && isSegmentInUse(filepath.Join(dir, f.Name()), n, size) {
			all[f.Name()] = n
		}
	}
	return all, err
}

// saveWAL keeps what pg_wal holds at the moment: a server that stops, or recovers from a
// crash, ends with a checkpoint and removes what is older, which pg_rewind has to read.
func (j *job) saveWAL() error {
	kept := filepath.Join(j.workDir(), "pg_wal")
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return err
	}
	if err := j.mkdir(kept); err != nil {
		return err
	}
	for name := range all {
		if err := linkFile(j.path("pg_wal/"+name), filepath.Join(kept, name)); err != nil && !errors.Is(err, os.ErrExist) && !errors.Is(err, os.ErrNotExist) {
			return err // it may have been removed meanwhile
		}
	}
	return nil
}

// restoreWAL puts back what is missing in pg_wal of the kept segments before a number.
func (j *job) restoreWAL(before uint64) error {
	kept := filepath.Join(j.workDir(), "pg_wal")
	all, err := listSegments(kept, j.segmentSize)
	if err != nil {
		return err
	}
	for name, n := range all {
		from, to := filepath.Join(kept, name), j.path("pg_wal/"+name)
		if _, err := os.Lstat(to); err == nil || n >= before {
			continue
		}
		// The server may go on to use the file under another name, as a later one.
		st, err := os.Stat(from)
		if err == nil && st.Sys().(*syscall.Stat_t).Nlink > 1 {
			err = copyFile(from, to)
		} else if err == nil {
			err = linkFile(from, to)
		}
		if err == nil {
			err = j.chown(to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var backupStartLine = regexp.MustCompile(`(?m)^START WAL LOCATION: ([0-9A-F]+/[0-9A-F]+) `)

// firstNeededSegment is the number of the segment that the server will ask its leader for first: the last
// one that it has itself without a gap, from where it begins to replay.
func (j *job) firstNeededSegment(ctx context.Context) (uint64, error) {
	control, err := j.readControlFile(ctx)
	if err != nil {
		return 0, err
	}
	from := control["Latest checkpoint's REDO location"]
	if label, err := os.ReadFile(j.path("backup_label")); err == nil {
		if m := backupStartLine.FindSubmatch(label); m != nil {
			from = string(m[1])
		}
	}
	at, err := lsn.Parse(from)
	if err != nil {
		return 0, fmt.Errorf("where replay begins: %w", err)
	}
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return 0, err
	}
	has := make(map[uint64]bool)
	for _, n := range all {
		has[n] = true
	}
	n := uint64(at) / j.segmentSize
	for has[n+1] && has[n] {
		n++
	}
	return n, nil
}

// checkSegmentAvailable reports whether the server will get the segment of a number. What the leader lacks
// may be in an archive, if the server has one to restore from.
func (j *job) checkSegmentAvailable(ctx context.Context, number uint64) error {
	if j.hasArchive {
		return nil
	}
	return j.leader.checkHasSegment(ctx, number, j.segmentSize)
}

// checkHasSegment reports whether the leader has a segment, or will write it yet: it removes the oldest first.
func (s *leaderConn) checkHasSegment(ctx context.Context, number, size uint64) error {
	names, err := s.listWALFiles(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if n, ok := parseSegmentName(name, size); ok && n <= number {
			return nil
		}
	}
	return errWALRemoved
}
