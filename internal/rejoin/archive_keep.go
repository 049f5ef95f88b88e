package rejoin

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// keepForArchive copies or moves a file from pg_wal to DATA.unarchived. A link would not do, because the
// server reuses old segments.
func (h *localServer) keepForArchive(name string, transfer func(from, to string) error) error {
	if readSystemID(h.data) == 0 {
		return errors.New("the data directory has no readable control file")
	}
	if err := h.tryToKeepForArchive(name, transfer); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return h.tryToKeepForArchive(name, transfer) // ArchiveKeptWAL may have removed the empty directories meanwhile
}

func (h *localServer) tryToKeepForArchive(name string, transfer func(from, to string) error) error {
	walDir := h.unarchivedDir()
	status, to := filepath.Join(walDir, "archive_status"), filepath.Join(walDir, name)
	if _, err := os.Stat(filepath.Join(status, name+".ready")); err == nil {
		return nil
	}
	err := h.mkdir(status)
	if err == nil {
		err = transfer(h.path("pg_wal/"+name), to)
	}
	if errors.Is(err, os.ErrNotExist) {
		_, err = os.Stat(to) // an interrupted attempt may have moved it
	}
	for _, dir := range []string{walDir, filepath.Dir(walDir), h.data + ".unarchived", filepath.Dir(h.data)} {
		if err == nil { // the directories may be new
			err = h.sync(dir)
		}
	}
	if err != nil {
		return err
	}
	return h.writeFile(filepath.Join(status, name+".ready"), nil)
}

// findFirstSegmentToCopy returns the segment before which a stopped server's backlog is moved instead of
// copied. That happens only if copies would leave too little space for the rewind, because the server may lead
// again and have a follower that needs those segments. A follower may need them for its logical slots.
func (j *job) findFirstSegmentToCopy(ctx context.Context, d divergence) uint64 {
	var size uint64
	for _, name := range listReadyFiles(j.path("pg_wal")) {
		size += findSize(j.path("pg_wal/" + name))
	}
	free, _ := findFreeSpace(filepath.Dir(j.data)) // 0 if unknown
	if size == 0 || free >= minFreeSpace+2*size || !j.wasLeader || !j.canLinkToWorkDir(j.path("pg_wal")) {
		return 0
	}
	if r := ReadArchiveRecord(j.data); r.Complete != "" && r.TakenOver != d.history.current() {
		return 0 // the WAL that it received is marked as archived, but the archive may lack it
	}
	redo := d.control.redo
	if d.control.checkpoint >= d.branch {
		wal, closeWAL := j.openLocalWAL(d.history)
		defer closeWAL()
		common, err := wal.findCheckpointBefore(ctx, d.branch)
		if err != nil {
			return 0
		}
		redo = common.redo()
	}
	return uint64(redo) / j.segmentSize
}

// moveBacklog takes the segments before the given one out of pg_wal, and keeps those that wait for the archiver.
//
// PostgreSQL assumes that a slot's WAL exists, so the slots go first, as in a rewind. It also assumes that pg_wal
// has no hole, so the oldest segments go first: the WAL summarizer would stop at one, and block a promotion.
func (j *job) moveBacklog(before uint64) error {
	if before == 0 {
		return nil
	}
	segments, err := listSegments(j.path("pg_wal"), j.segmentSize)
	maps.DeleteFunc(segments, func(_ string, n uint64) bool { return n >= before })
	if err != nil || len(segments) == 0 {
		return err
	}
	if err := j.checkStillStopped(); err != nil {
		return err
	}
	if err := j.removeSlots(listSlots(j.data)); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(segments)) {
		err := os.RemoveAll(filepath.Join(j.savedWALDir(), name)) // restoreWAL would put it back
		if err == nil && j.hasArchiveStatus(name, ".ready") {
			err = j.keepForArchive(name, os.Rename)
		}
		for _, file := range []string{name, "archive_status/" + name + ".ready", "archive_status/" + name + ".done"} {
			if err == nil {
				err = os.RemoveAll(j.path("pg_wal/" + file))
			}
		}
		if err != nil {
			return err
		}
	}
	return j.sync(j.path("pg_wal"))
}
