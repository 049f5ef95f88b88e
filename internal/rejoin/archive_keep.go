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
	if free, _ := findFreeSpace(filepath.Dir(j.data)); !j.wasLeader || free >= minFreeSpace+2*size { // 0 if unknown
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

// moveWALFile moves a file out of pg_wal, or copies it if that fails, as it does to another mount.
func (j *job) moveWALFile(from, to string) error {
	if err := os.RemoveAll(filepath.Join(j.savedWALDir(), filepath.Base(from))); err != nil { // restoreWAL would copy it back
		return err
	}
	if os.Rename(from, to) != nil {
		return j.copyFile(from, to)
	}
	return j.sync(filepath.Dir(from))
}
