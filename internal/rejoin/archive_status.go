package rejoin

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// listReadyFiles returns the files in a WAL directory that wait for the archiver.
func listReadyFiles(walDir string) (names []string) {
	entries, _ := os.ReadDir(filepath.Join(walDir, "archive_status")) // missing if nothing was kept
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".ready"); ok {
			names = append(names, name)
		}
	}
	return names
}

// listUnmarkedSegments returns the segments that are marked neither as ready nor as archived. PostgreSQL
// does not flush the first mark, so a power cut can lose it.
func (j *job) listUnmarkedSegments() map[string]uint64 {
	segments, _ := listSegments(j.path("pg_wal"), j.segmentSize) // the rejoin fails on that later
	maps.DeleteFunc(segments, func(name string, _ uint64) bool { return !j.isUnmarked(name) })
	return segments
}

func (h *localServer) isUnmarked(name string) bool {
	return !h.hasArchiveStatus(name, ".ready") && !h.hasArchiveStatus(name, ".done")
}

func (h *localServer) hasArchiveStatus(name, suffix string) bool {
	_, err := os.Stat(h.path("pg_wal/archive_status/" + name + suffix))
	return err == nil
}

// markArchived keeps PostgreSQL from archiving a file. A second attempt would
// fail for ever with an archive_command that refuses to overwrite.
func (h *localServer) markArchived(name string) error {
	status := h.path("pg_wal/archive_status/" + name)
	return errors.Join(h.writeFile(status+".done", nil), os.RemoveAll(status+".ready"))
}

func (h *localServer) markAllArchived(names []string) (err error) {
	for _, name := range names {
		err = errors.Join(err, h.markArchived(name))
	}
	return err
}

// markReceived marks a file as a WAL receiver would.
func (j *job) markReceived(name string) error {
	if j.archiveMode == "always" {
		return j.markReady(name)
	}
	return j.markArchived(name)
}

func (h *localServer) markReady(name string) error {
	status := h.path("pg_wal/archive_status/" + name)
	return errors.Join(h.writeFile(status+".ready", nil), os.RemoveAll(status+".done"))
}

// markCopiedWAL marks the segments of a new base backup, which the leader archives. pg_basebackup may omit the last one.
func (h *localServer) markCopiedWAL() error {
	files, err := os.ReadDir(h.path("pg_wal"))
	for _, f := range files {
		if len(f.Name()) == pgops.SegmentNameLength && !h.hasArchiveStatus(f.Name(), ".done") {
			err = errors.Join(err, h.markArchived(f.Name()))
		}
	}
	return err
}

// MarkEarlierWAL is for the leader of the given timeline, once the earlier timelines' WAL is archived or kept. A WAL receiver
// does not mark the segment in which it is stopped. PostgreSQL would archive that again, with other bytes after its last record.
func (r *Rejoin) MarkEarlierWAL(ctx context.Context, timeline uint32) error {
	h, err := r.locateArchivingServer(ctx)
	if h == nil {
		return err
	}
	files, err := os.ReadDir(h.path("pg_wal"))
	for _, f := range files {
		if name := f.Name(); len(name) == pgops.SegmentNameLength && parseTimelineOfFile(name) < timeline && h.isUnmarked(name) {
			err = errors.Join(err, h.markArchived(name))
		}
	}
	return err
}

// markBranchSegment keeps PostgreSQL from archiving the old timeline's last segment, whose end a rejoin removes.
// The archive may have the whole segment, and the next timeline's first segment has the part that is still valid.
func (j *job) markBranchSegment(d divergence) error {
	if name, ok := j.findBranchSegment(d); ok {
		return j.markArchived(name)
	}
	return nil
}

// markRewoundWAL corrects the archive_status that pg_rewind has copied from the leader. With
// archive_mode on, all WAL counts as archived, because the leader archives its own files.
func (j *job) markRewoundWAL(d divergence) (err error) {
	for _, name := range j.leftToServer {
		err = errors.Join(err, j.markReady(name))
	}
	if j.archiveMode != "on" {
		return err
	}
	segments, err := listSegments(j.path("pg_wal"), j.segmentSize)
	names := listReadyFiles(j.path("pg_wal"))
	for name, n := range segments {
		if !j.hasArchiveStatus(name, ".done") && (n+1)*j.segmentSize <= uint64(d.branch) {
			names = append(names, name)
		}
	}
	return errors.Join(err, j.markAllArchived(names))
}
