package rejoin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// keepForArchive copies or moves a file from pg_wal to DATA.unarchived. A link would not do, because the
// server reuses old segments.
func (h *localServer) keepForArchive(name string, transfer func(from, to string) error) error {
	if err := h.tryToKeepForArchive(name, transfer); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return h.tryToKeepForArchive(name, transfer) // ArchiveKeptWAL may have removed the empty directories meanwhile
}

func (h *localServer) tryToKeepForArchive(name string, transfer func(from, to string) error) error {
	status := filepath.Join(h.unarchivedDir(), "archive_status")
	to := filepath.Join(h.unarchivedDir(), name)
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
	if err == nil { // the directories may be new
		err = errors.Join(h.sync(h.unarchivedDir()), h.sync(filepath.Dir(h.unarchivedDir())), h.sync(filepath.Dir(h.data)))
	}
	if err != nil {
		return err
	}
	return h.writeFile(filepath.Join(status, name+".ready"), nil)
}

// findFirstSegmentToCopy returns the segment before which a stopped server's backlog is moved instead of
// copied. That happens only if copies would leave too little space for the rewind, because the server may lead
// again and have a follower that needs those segments. A follower may need them for its logical slots.
func (j *job) findFirstSegmentToCopy(ctx context.Context, d divergence, backlog []string) uint64 {
	var size uint64
	for _, name := range backlog {
		size += findSize(j.path("pg_wal/" + name))
	}
	free, _ := findFreeSpace(filepath.Dir(j.data)) // 0 if unknown
	if size == 0 || free >= minFreeSpace+2*size || !j.wasLeader || !j.canLinkToWorkDir(j.path("pg_wal")) {
		return 0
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

// removeArchivedSegments removes the segments before the given one that do not wait for the archiver. PostgreSQL
// assumes that pg_wal has no hole: its WAL summarizer would stop at one, and then block a promotion.
func (j *job) removeArchivedSegments(before uint64) error {
	segments, err := listSegments(j.path("pg_wal"), j.segmentSize)
	for name, n := range segments {
		if n < before && !j.hasArchiveStatus(name, ".ready") {
			err = errors.Join(err, j.forgetSavedWAL(name), os.Remove(j.path("pg_wal/"+name)), os.RemoveAll(j.path("pg_wal/archive_status/"+name+".done")))
		}
	}
	return err
}

// forgetSavedWAL keeps restoreWAL from putting a segment back.
func (j *job) forgetSavedWAL(name string) error {
	return os.RemoveAll(filepath.Join(j.savedWALDir(), name))
}

// moveWALFile moves a file out of pg_wal, or copies it if that fails, as it does to another mount.
func (j *job) moveWALFile(from, to string) error {
	if err := j.forgetSavedWAL(filepath.Base(from)); err != nil {
		return err
	}
	if os.Rename(from, to) != nil {
		return j.copyFile(from, to)
	}
	return j.sync(filepath.Dir(from))
}
