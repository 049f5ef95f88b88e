package rejoin

import (
	"errors"
	"os"
	"strings"
)

// removeDivergedWAL removes the timelines that the leader does not share, and the WAL after the
// branch point. The server has replayed none of it, but would do so at startup. Even an incomplete
// record must go: the server would ask the leader for the rest of it forever.
func (j *job) removeDivergedWAL(d divergence) error {
	files, err := os.ReadDir(j.path("pg_wal"))
	if err != nil {
		return err
	}
	branchSegment := uint64(d.branch) / j.segmentSize
	for i := len(files) - 1; i >= 0; i-- { // newest first, so that an interruption leaves no gap
		name := files[i].Name()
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

// zeroFileFrom overwrites a WAL segment with zeros from the given offset to its end.
func (j *job) zeroFileFrom(path string, offset uint64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, j.segmentSize-offset), int64(offset))
	return errors.Join(err, f.Close(), j.sync(path))
}

// startNextTimeline gives a server whose WAL reaches the branch point the next timeline's first segment, as far as
// it is the same. PostgreSQL prefers that file to the old timeline's in the archive, which may have the incomplete record.
func (j *job) startNextTimeline(d divergence) error {
	last, ok := j.findBranchSegment(d)
	if !ok || !j.hasArchive || d.last.end < d.branch {
		return nil
	}
	next := j.leader.history.timelineAt(d.branch)
	// Without the history file the segment is ignored, and the archive may lack that file.
	if err := j.markReceived(historyFileName(next)); err != nil {
		return err
	}
	if err := j.writeFile(j.path("pg_wal/"+historyFileName(next)), cutHistoryAfter(j.leader.historyText, d.commonTimeline)); err != nil {
		return err
	}
	return j.copyFile(j.path("pg_wal/"+last), j.path("pg_wal/"+formatSegmentName(next, uint64(d.branch)/j.segmentSize, j.segmentSize)))
}
