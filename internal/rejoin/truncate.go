package rejoin

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// truncateAtBranch makes the WAL of a server that has replayed nothing beyond the branch point end there.
func (j *job) truncateAtBranch(d divergence) error {
	mayRestoreIt := j.hasArchive && j.mayHaveArchivedBranchSegment(d)
	if err := errors.Join(j.markBranchSegment(d), j.removeDivergedSummaries(d), j.removeDivergedWAL(d)); err != nil || !mayRestoreIt {
		return err
	}
	return j.startNextTimeline(d)
}

// removeDivergedWAL removes the timelines that the leader does not share, and the WAL after the
// branch point. The server has replayed none of it, but would do so at startup. Even an incomplete
// record must go: the server would ask the leader for the rest of it forever.
func (j *job) removeDivergedWAL(d divergence) error {
	files, err := os.ReadDir(j.path("pg_wal"))
	if err != nil {
		return err
	}
	branchSegment := uint64(d.branch) / j.segmentSize
	for _, file := range slices.Backward(files) { // newest first, so that an interruption leaves no gap
		name := file.Name()
		path := j.path("pg_wal/" + name)
		n, isSegment := parseSegmentName(name, j.segmentSize)
		switch {
		case !isSegment && !strings.HasSuffix(name, ".history"):
		case parseTimelineOfFile(name) > d.commonTimeline, isSegment && n > branchSegment:
			err = os.Remove(path)
		case isSegment && n == branchSegment:
			err = j.zeroFileFrom(path, uint64(d.branch)%j.segmentSize)
		}
		if err != nil {
			return err
		}
	}
	return j.sync(j.path("pg_wal"))
}

// summaryName matches the name of a WAL summary, and captures the LSN at which that ends.
var summaryName = regexp.MustCompile(`^[0-9A-F]{24}([0-9A-F]{16})\.summary$`)

// removeDivergedSummaries removes the summaries of WAL after the branch point. A truncation in one
// would hide earlier changes from incremental backups. The server summarizes the shared part again.
func (j *job) removeDivergedSummaries(d divergence) error {
	dir := j.path("pg_wal/summaries")
	files, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil // before PostgreSQL 17
	}
	for _, f := range files {
		if m := summaryName.FindStringSubmatch(f.Name()); m != nil && m[1] > fmt.Sprintf("%016X", uint64(d.branch)) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, f.Name())))
		}
	}
	return errors.Join(err, j.sync(dir))
}

// zeroFileFrom overwrites a WAL segment with zeros from the given offset to its end.
func (j *job) zeroFileFrom(path string, offset uint64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, j.segmentSize-offset), int64(offset))
	return errors.Join(err, f.Close(), j.sync(path))
}

// mayHaveArchivedBranchSegment reports whether the old timeline may have completed the segment in which the leader left it:
// the server has records after the branch point, such as a segment switch, or the last page of an incomplete one.
func (j *job) mayHaveArchivedBranchSegment(d divergence) bool {
	if _, ok := j.findBranchSegment(d); !ok || d.last.end < d.branch {
		return false
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	return d.last.end > d.branch || wal.loadPage((uint64(d.branch)/j.segmentSize+1)*j.segmentSize-j.pageSize) == nil
}

// startNextTimeline copies the shortened branch segment to the next timeline. PostgreSQL prefers that file to the
// old timeline's in the archive, from which it would restore the removed WAL again.
func (j *job) startNextTimeline(d divergence) error {
	history := j.leader.history
	next := history[slices.IndexFunc(history, func(s timelineSpan) bool { return s.id == d.commonTimeline })+1].id
	name := func(timeline uint32) string {
		return formatSegmentName(timeline, uint64(d.branch)/j.segmentSize, j.segmentSize)
	}
	// The copy must not be archived. With archive_mode always, the server marks the name again once it has the whole segment.
	if err := errors.Join(j.markArchived(name(next)), j.markReceived(historyFileName(next))); err != nil {
		return err
	}
	// Without the history file the copy is ignored, and the archive may lack that file.
	if err := j.writeFile(j.path("pg_wal/"+historyFileName(next)), cutHistoryAfter(j.leader.historyText, d.commonTimeline)); err != nil {
		return err
	}
	return j.copyFile(j.path("pg_wal/"+name(d.commonTimeline)), j.path("pg_wal/"+name(next)))
}
