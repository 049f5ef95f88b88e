package rejoin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// A former leader that runs as a follower before its rejoin deletes its backlog at a restartpoint. The backlog
// cannot be archived yet, because the server may be a restored copy with WAL of its own. So copies wait in
// DATA.backlog, until a rejoin has compared the server with the leader, or the server leads again.

// backlogFile shows that DATA.backlog is from this data directory, and not from one that a restore has replaced.
const backlogFile = OwnFilePrefix + "backlog"

func (h *localServer) backlogDir() string { return h.data + ".backlog" }

// HasBacklogCopy reports whether copies from [Rejoin.CopyBacklog] are waiting. It runs no program.
func (r *Rejoin) HasBacklogCopy() bool {
	_, err := os.Stat(filepath.Join(r.Data, backlogFile))
	return err == nil
}

func (h *localServer) hasBacklogCopyOf(name string) bool {
	_, err := os.Stat(filepath.Join(h.backlogDir(), name))
	return err == nil && h.HasBacklogCopy()
}

// listWaitingFiles returns the paths of the copies, and then those of the files in pg_wal that are not archived, each oldest first.
func (j *job) listWaitingFiles() (paths []string) {
	if j.HasBacklogCopy() {
		copies, _ := os.ReadDir(j.backlogDir()) // keepCopiedBacklog reports that
		for _, c := range copies {
			paths = append(paths, filepath.Join(j.backlogDir(), c.Name()))
		}
	}
	files, _ := os.ReadDir(j.path("pg_wal")) // findDivergence has read it
	for _, f := range files {
		if !j.hasArchiveStatus(f.Name(), ".done") {
			paths = append(paths, j.path("pg_wal/"+f.Name()))
		}
	}
	return paths
}

// CopyBacklog is for the former leader of the given timeline. It copies the segments that are not archived to
// DATA.backlog, and returns how many it has added. It leaves the room that a rejoin needs, or returns ErrNoRoom.
func (r *Rejoin) CopyBacklog(ctx context.Context, timeline uint32) (added int, err error) {
	h, err := r.locateArchivingServer(ctx)
	if h == nil {
		return 0, err
	}
	err = r.withLock(func() error {
		names, err := h.listBacklog(ctx, timeline)
		if err != nil || len(names) == 0 {
			return err
		}
		if err := h.createBacklogDir(); err != nil {
			return err
		}
		reserved := minFreeSpace + findSize(h.path("pg_wal")+"/") // the slash follows a link
		for _, name := range names {
			from, to := h.path("pg_wal/"+name), filepath.Join(h.backlogDir(), name)
			if h.hasBacklogCopyOf(name) {
				continue
			}
			if free, _ := findFreeSpace(h.backlogDir()); ctx.Err() != nil || free < reserved+findSize(from) { // 0 if unknown
				return cmp.Or(ctx.Err(), ErrNoRoom)
			}
			err := h.copyFile(from, to)
			if _, gone := os.Stat(from); gone != nil { // the server may have reused the file during the copy
				err = os.RemoveAll(to)
			} else if err == nil {
				added++
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return added, err
}

// listBacklog returns the complete segments that the leader of the given timeline has not archived, oldest first.
func (h *localServer) listBacklog(ctx context.Context, timeline uint32) ([]string, error) {
	control, err := h.readControlData(ctx)
	if err != nil {
		return nil, err
	}
	history, err := readHistory(timeline, h.readWALFile)
	if err != nil {
		return nil, err
	}
	wal, closeWAL := (&job{localServer: h, walFormat: control.walFormat}).openLocalWAL(history)
	defer closeWAL()
	last, _ := wal.readToEnd(ctx, control.checkpoint, func(walRecord) {}) // if that is a later timeline's, only the marks count
	segments, err := listSegments(h.path("pg_wal"), control.segmentSize)
	maps.DeleteFunc(segments, func(name string, n uint64) bool {
		complete := h.hasArchiveStatus(name, ".ready") || history.hasSegmentBefore(name, n, control.segmentSize, last.end)
		return !complete || h.hasArchiveStatus(name, ".done")
	})
	return slices.Sorted(maps.Keys(segments)), cmp.Or(err, ctx.Err())
}

func (h *localServer) createBacklogDir() error {
	if _, err := os.Stat(h.backlogDir()); err == nil && !h.HasBacklogCopy() {
		aside := h.backlogDir() + "-" + time.Now().UTC().Format(timestampLayout)
		h.Log.Warn("keeping WAL from an earlier data directory", "directory", aside)
		if err := errors.Join(os.Rename(h.backlogDir(), aside), h.sync(filepath.Dir(h.data))); err != nil {
			return err
		}
	}
	if err := h.writeFile(h.path(backlogFile), nil); err != nil {
		return err
	}
	return errors.Join(h.mkdir(h.backlogDir()), h.sync(filepath.Dir(h.data)))
}

// KeepCopiedBacklog is for a server that leads again, on the given timeline. It keeps the segments that only
// DATA.backlog has for [Rejoin.ArchiveKeptWAL], and returns their names.
func (r *Rejoin) KeepCopiedBacklog(ctx context.Context, timeline uint32) (kept []string, err error) {
	if !r.HasBacklogCopy() {
		return nil, nil
	}
	h, err := r.locateServer(ctx)
	if err != nil {
		return nil, err
	}
	control, err := h.readControlData(ctx)
	if err != nil {
		return nil, err
	}
	history, err := readHistory(timeline, h.readWALFile)
	if err != nil {
		return nil, err
	}
	err = r.withLock(func() (err error) {
		kept, err = h.keepCopiedBacklog(ctx, divergence{control: control, history: history, branch: noEnd})
		return err
	})
	return kept, err
}

// keepCopiedBacklog moves the copies of deleted segments to DATA.unarchived, as far as the leader shares them.
// It removes DATA.backlog, unless that has other deleted segments, of which it may be the only copy.
func (h *localServer) keepCopiedBacklog(ctx context.Context, d divergence) (kept []string, err error) {
	if !h.HasBacklogCopy() {
		return nil, nil
	}
	copies, err := listSegments(h.backlogDir(), d.control.segmentSize)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(copies, func(name string, _ uint64) bool {
		_, missing := os.Stat(h.path("pg_wal/" + name))
		return missing == nil
	})
	kept = slices.DeleteFunc(slices.Sorted(maps.Keys(copies)), func(name string) bool {
		return !d.history.hasSegmentBefore(name, copies[name], d.control.segmentSize, d.branch)
	})
	// If the WAL differs, the search for the branch point has not seen these segments.
	if len(kept) > 0 && (d.differs || h.archiveContradictsCopy(ctx, kept[len(kept)-1])) {
		kept = nil
	}
	for _, name := range kept {
		link := func(_, to string) error { // the copy must stay until the file is marked as ready
			return errors.Join(os.RemoveAll(to), h.linkFile(filepath.Join(h.backlogDir(), name), to))
		}
		if err := h.keepForArchive(name, link); err != nil {
			return nil, err
		}
	}
	if len(kept) < len(copies) {
		h.Log.Warn("not archiving WAL that may differ from the leader's", "directory", h.backlogDir(), "files", len(copies)-len(kept))
	} else if err := errors.Join(os.RemoveAll(h.backlogDir()), h.sync(filepath.Dir(h.data))); err != nil {
		return nil, err
	}
	return kept, os.Remove(h.path(backlogFile))
}

// archiveContradictsCopy can reveal a restored copy of the leader that has streamed by chance, if the
// leader no longer has the WAL for compareBacklog.
func (h *localServer) archiveContradictsCopy(ctx context.Context, name string) bool {
	theirs, _ := h.sampleArchive(ctx, name, BriefArchiveCheck) // an unreachable archive shows nothing
	return differsFromArchived(filepath.Join(h.backlogDir(), name), theirs)
}
