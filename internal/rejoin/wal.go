package rejoin

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// WAL is stored in numbered segment files of equal size. A file's name encodes its timeline and its
// segment number ("Write-Ahead Log" in the manual).

// errWALRemoved means that the leader no longer has WAL that the server needs.
var errWALRemoved = cannotRewind(errors.New("the leader has removed WAL that this server needs"))

// parseSegmentName returns the segment number that a WAL file name encodes.
func parseSegmentName(name string, size uint64) (number uint64, ok bool) {
	if len(name) != pgops.SegmentNameLength {
		return 0, false
	}
	high, err := strconv.ParseUint(name[8:16], 16, 32)
	low, err2 := strconv.ParseUint(name[16:], 16, 32)
	return high*(1<<32/size) + low, err == nil && err2 == nil
}

// isSegmentInUse reports whether a WAL file has been written as the segment with the given number.
// Preallocated and recycled files hold zeros or an older segment. The test uses the page address in
// the first page header (XLogPageHeaderData in PostgreSQL's xlog_internal.h).
func isSegmentInUse(path string, number, size uint64) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var header [16]byte
	_, err = io.ReadFull(f, header[:])
	return err == nil && hasPageAddress(header[:], number*size)
}

func hasPageAddress(page []byte, address uint64) bool {
	return len(page) >= 16 && binary.NativeEndian.Uint64(page[8:]) == address
}

// listSegments maps the names of the written WAL files in dir to their segment numbers.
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

func (h *localServer) readWALFile(name string) ([]byte, error) {
	return os.ReadFile(h.path("pg_wal/" + name))
}

func (h *localServer) savedWALDir() string { return filepath.Join(h.workDir(), "pg_wal") }

// saveWAL links the current WAL files into the work directory. A shutdown ends with a checkpoint
// that removes older WAL, which pg_rewind may need to read.
func (j *job) saveWAL() error {
	kept := j.savedWALDir()
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return err
	}
	if err := j.mkdir(kept); err != nil {
		return err
	}
	for name := range all {
		if err := j.linkFile(j.path("pg_wal/"+name), filepath.Join(kept, name)); err != nil && !errors.Is(err, os.ErrExist) && !errors.Is(err, os.ErrNotExist) {
			return err // a file that was removed meanwhile is not an error
		}
	}
	return nil
}

// restoreWAL puts the saved WAL segments that precede the given segment number back into pg_wal, if
// they are missing there.
func (j *job) restoreWAL(endSegment uint64) error {
	kept := j.savedWALDir()
	all, err := listSegments(kept, j.segmentSize)
	if err != nil {
		return err
	}
	for name, n := range all {
		from, to := filepath.Join(kept, name), j.path("pg_wal/"+name)
		if _, err := os.Lstat(to); err == nil || n >= endSegment {
			continue
		}
		// Its archive status was removed with it. keepUnarchivedWAL decides about those that had none.
		if _, unmarked := j.unmarked[name]; j.archiveMode != "off" && !(unmarked && j.wasLeader) {
			mark := j.markArchived
			if j.hasBacklogCopyOf(name) {
				mark = j.markReady
			}
			if err := mark(name); err != nil {
				return err
			}
		}
		// If the file has other hard links, copy it, because the server may have recycled it as a
		// later segment.
		st, err := os.Stat(from)
		if err == nil && st.Sys().(*syscall.Stat_t).Nlink > 1 {
			err = j.copyFile(from, to)
		} else if err == nil {
			err = j.linkFile(from, to)
		}
		if err == nil {
			err = errors.Join(j.sync(to), j.sync(filepath.Dir(to)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// firstNeededSegment returns the number of the first WAL segment that the server will request from
// the leader. The server replays its local segments from the redo location up to the first gap, and
// requests the last segment before that gap.
func (j *job) firstNeededSegment(ctx context.Context) (uint64, error) {
	control, err := j.readControlData(ctx)
	if err != nil {
		return 0, err
	}
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return 0, err
	}
	has := make(map[uint64]bool)
	for _, n := range all {
		has[n] = true
	}
	n := uint64(control.redo) / j.segmentSize
	for has[n+1] && has[n] {
		n++
	}
	return n, nil
}

// checkSegmentAvailable returns errWALRemoved if the leader no longer has the given segment. A
// server with a restore_command is assumed to find the segment in the archive.
func (j *job) checkSegmentAvailable(ctx context.Context, number uint64) error {
	if j.hasArchive {
		return nil
	}
	return j.leader.checkHasSegment(ctx, number, j.segmentSize)
}

// checkHasSegment returns errWALRemoved unless the leader has the given segment or has yet to write
// it. PostgreSQL removes the oldest segments first.
func (s *leaderConn) checkHasSegment(ctx context.Context, number, size uint64) error {
	names, err := s.listWALFiles(ctx)
	if err == nil && !hasSegmentUpTo(names, number, size) {
		return errWALRemoved
	}
	return err
}

func hasSegmentUpTo(names []string, number, size uint64) bool {
	for _, name := range names {
		if n, ok := parseSegmentName(name, size); ok && n <= number {
			return true
		}
	}
	return false
}

// lacksWALFrom is for a server that has failed to stream. It reports whether the leader cannot send the given segment or the next.
func (s *leaderConn) lacksWALFrom(ctx context.Context, number, size uint64) bool {
	names, err := s.listWALFiles(ctx)
	return err == nil && (!hasSegmentUpTo(names, number, size) || s.history.lacksBranchSegment(names, number, size))
}
