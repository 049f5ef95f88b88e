package rejoin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// A follower does not archive, unless archive_mode is always, and it deletes WAL that it had not
// archived as a leader. Nor does the new leader archive the WAL that it received. Such files are
// kept in DATA.unarchived, which has the layout of a data directory's pg_wal because some archive
// tools look at archive_status. ArchiveKeptWAL then runs the server's archive_command on them.

// unarchivedDir is named after the system identifier, because another cluster may use the same path before or afterwards.
func (h *localServer) unarchivedDir() string {
	return filepath.Join(h.data+".unarchived", strconv.FormatUint(readSystemID(h.data), 10), "pg_wal")
}

// locateArchivingServer returns nil unless the server archives only as the leader, with archive_mode on.
func (r *Rejoin) locateArchivingServer(ctx context.Context) (*localServer, error) {
	h, err := r.locateServer(ctx)
	if err != nil {
		return nil, err
	}
	if mode, err := h.findArchiveMode(ctx); err != nil || mode != "on" {
		return nil, err
	}
	return h, nil
}

// findArchiveMode returns the server's archive_mode. While a change waits for a restart, "on" counts if either value is that.
func (h *localServer) findArchiveMode(ctx context.Context) (string, error) {
	if h.RunningArchiveMode == "on" {
		return "on", nil
	}
	return h.readSetting(ctx, "archive_mode")
}

// wasArchivedInThisRun reports whether a server with archive_mode always has archived a file since its latest start.
// Before that, the mode may have been on, with which a follower marks what it receives as archived.
func (h *localServer) wasArchivedInThisRun(name string) bool {
	mark, err := os.Stat(h.path("pg_wal/archive_status/" + name + ".done"))
	start, startErr := os.Stat(h.path("postmaster.opts"))
	return err == nil && startErr == nil && mark.ModTime().After(start.ModTime())
}

// holdsUnarchivedWALAsFollower reports whether the server runs as a follower, and has WAL from its time
// as the leader that it will not archive.
func (h *localServer) holdsUnarchivedWALAsFollower(ctx context.Context) bool {
	if !h.isRunning() || !h.HasUnarchivedWAL() {
		return false
	}
	mode, _ := h.readSetting(ctx, "archive_mode") // the caller has read both before
	control, err := h.readControlData(ctx)
	return mode == "on" && err == nil && control.isFollower()
}

// KeepLedWAL is for a former leader whose successor has all its WAL. It keeps the files that wait for the
// archiver for [Rejoin.ArchiveKeptWAL], or returns ErrNoRoom. With archive_mode always, it leaves them to the server.
func (r *Rejoin) KeepLedWAL(ctx context.Context) error {
	wal := filepath.Join(r.Data, "pg_wal")
	if files, _ := os.ReadDir(wal); len(files) == 0 { // the caller would take that for an empty backlog
		return newMissingVolumeError(wal)
	}
	if !r.HasUnarchivedWAL() {
		return nil
	}
	h, err := r.locateArchivingServer(ctx)
	if h == nil {
		return err
	}
	return r.withLock(func() error {
		waiting := len(listReadyFiles(h.unarchivedDir()))
		for i, name := range listReadyFiles(h.path("pg_wal")) {
			file, err := os.Stat(h.path("pg_wal/" + name))
			if err != nil {
				continue // the server has deleted it
			}
			if free, _ := findFreeSpace(filepath.Dir(h.data)); ctx.Err() != nil || !hasRoomForCopy(waiting+i, free, uint64(file.Size())) { // 0 if unknown
				return cmp.Or(ctx.Err(), ErrNoRoom)
			}
			if err := h.keepForArchive(name, h.copyFile); err != nil {
				return err
			}
			if err := h.markArchived(name); err != nil {
				return err
			}
			if h.hasBacklogCopyOf(name) {
				_ = os.Remove(filepath.Join(h.backlogDir(), name)) // otherwise it is offered to the archive twice
			}
		}
		return nil
	})
}

// keepUnarchivedWAL takes over the stopped server's files that wait for the archiver, as far as the
// leader shares them. The others must not reach the archive, where their names may stand for the
// leader's WAL.
func (j *job) keepUnarchivedWAL(ctx context.Context, d divergence) error {
	if j.archiveMode == "off" {
		return nil
	}
	if d.mayBeCopy {
		d.branch = min(d.branch, d.history[len(d.history)-1].begin)
	}
	if _, err := j.keepCopiedBacklog(ctx, d); err != nil {
		return err
	}
	for name, n := range j.unmarked {
		if j.wasLeader && d.history.hasSegmentBefore(name, n, j.segmentSize, min(d.last.end, d.branch)) && !j.hasArchiveStatus(name, ".done") {
			if err := j.markReady(name); err != nil {
				return err
			}
		}
	}
	command, err := j.readCommand(ctx, "archive_command")
	if err != nil {
		return err
	}
	leaveToServer := j.archiveMode == "always" && command == "" // only the server can use its archive_library
	if !leaveToServer {
		if err := j.moveBacklog(j.findFirstSegmentToCopy(ctx, d)); errors.Is(err, errStarted) {
			return err
		} else if err != nil {
			j.Log.Warn("could not move the WAL that is not archived", "error", err)
		}
	}
	complete := true
	for _, name := range listReadyFiles(j.path("pg_wal")) {
		n, isSegment := parseSegmentName(name[:min(len(name), pgops.SegmentNameLength)], j.segmentSize)
		if parseTimelineOfFile(name) > d.commonTimeline || isSegment && (n+1)*j.segmentSize > uint64(d.branch) {
			j.unshared = append(j.unshared, name) // if the rejoin fails and the server is made the leader, it must archive them
			continue
		}
		if leaveToServer {
			j.leftToServer = append(j.leftToServer, name)
			continue
		}
		if err := j.keepForArchive(name, j.copyFile); errors.Is(err, os.ErrNotExist) {
			complete = false // someone has deleted it, but the leader may have received it
			continue         // its mark tells a later attempt
		} else if err != nil {
			if _, gone := os.Stat(j.path("pg_wal/" + name)); gone != nil {
				return err // the next attempt finds the moved file by its mark in pg_wal
			}
			if archiveErr := j.archiveFile(ctx, j.path("pg_wal/"+name)); archiveErr != nil {
				return fmt.Errorf("could neither keep nor archive %s: %w; %w", name, err, archiveErr)
			}
		}
		if err := j.markArchived(name); err != nil {
			return err
		}
	}
	// A restored copy of the leader lacks the end of the timeline.
	timeline := d.history.current()
	if complete && timeline == j.LedTimeline && slices.ContainsFunc(j.leader.history, func(s timelineSpan) bool { return s.id == timeline && s.end <= min(d.last.end, d.branch) }) {
		return j.RecordFinishedTimeline(timeline)
	}
	return nil
}

// finishedFile lists the latest timelines that the server has led, and whose WAL it has archived or
// kept in DATA.unarchived.
const finishedFile = OwnFilePrefix + "finished"

const maxFinishedTimelines = 32

// FinishedTimelines returns the timelines whose WAL the server has archived as their leader. If kept
// is set, some of that WAL still waits for [Rejoin.ArchiveKeptWAL]. Data must be a resolved path.
func (r *Rejoin) FinishedTimelines() (timelines []uint32, kept bool) {
	_ = json.Unmarshal(ReadOwnFile(r.Data, finishedFile), &timelines) // without the list, the leader archives that WAL
	if _, missing := os.Stat(r.Data + ".unarchived"); missing == nil && readSystemID(r.Data) == 0 {
		return nil, false // what is kept cannot be found, so the leader must archive it
	}
	return timelines, len(listReadyFiles((&localServer{data: r.Data}).unarchivedDir())) > 0
}

// RecordFinishedTimeline adds a timeline to [Rejoin.FinishedTimelines], unless it is 0.
func (r *Rejoin) RecordFinishedTimeline(timeline uint32) error {
	all, _ := r.FinishedTimelines()
	if timeline == 0 || slices.Contains(all, timeline) {
		return nil
	}
	text, _ := json.Marshal(append(all[max(0, len(all)+1-maxFinishedTimelines):], timeline)) // numbers always encode
	h := &localServer{Rejoin: r, data: r.Data}
	return h.writeFile(h.path(finishedFile), text)
}

// ForgetFinishedTimelines empties [Rejoin.FinishedTimelines].
func (r *Rejoin) ForgetFinishedTimelines() error {
	return os.RemoveAll(filepath.Join(r.Data, finishedFile))
}

// ArchiveRecordFile is where the agent records how far the archive is complete.
const ArchiveRecordFile = OwnFilePrefix + "archive"

// ArchiveRecord is the contents of ArchiveRecordFile.
type ArchiveRecord struct {
	Complete string `json:"complete"` // the archive has all WAL up to this segment
	// TakenOver is the latest timeline as whose leader the server has kept the earlier WAL for archiving.
	TakenOver uint32 `json:"taken_over"`
}

// ReadArchiveRecord returns the record in a data directory, which is empty until an agent has written it.
func ReadArchiveRecord(data string) (r ArchiveRecord) {
	_ = json.Unmarshal(ReadOwnFile(data, ArchiveRecordFile), &r)
	return r
}

// resetArchiveRecords removes from a new base backup what the old directory knew of WAL that the leader
// may yet write. A leader that was restored uses those segment names and timelines again.
func (j *job) resetArchiveRecords(newDir string) error {
	timelines, _ := (&Rejoin{Data: newDir}).FinishedTimelines()
	text, _ := json.Marshal(slices.DeleteFunc(timelines, func(t uint32) bool { return t >= j.leader.history.current() })) // numbers always encode
	return errors.Join(os.RemoveAll(filepath.Join(newDir, ArchiveRecordFile)), j.writeFile(filepath.Join(newDir, finishedFile), text))
}

// ErrArchiveGap means that WAL which the archive may lack is no longer on this server.
var ErrArchiveGap = errors.New("the WAL archive may have a gap: take a new base backup")

// NothingArchived stands for the last archived segment if none is known. It sorts before all names.
const NothingArchived = "0"

// ErrNoRoom means that more WAL can be kept only after some has been archived.
var ErrNoRoom = errors.New("there is no room for more copies of WAL")

// hasRoomForCopy reports whether a running leader can afford another copy beside those that are waiting.
// They may take half of its spare space. One is always allowed, so that the archiving advances.
func hasRoomForCopy(waiting int, free, segmentSize uint64) bool {
	return waiting == 0 || free >= minFreeSpace+uint64(waiting+2)*segmentSize
}

// KeepReceivedWAL is for the leader of the given timeline. It keeps the files of earlier timelines that
// follow lastArchived for [Rejoin.ArchiveKeptWAL], if takeOver allows that for their timeline. It skips
// the files in kept, and adds to it.
func (r *Rejoin) KeepReceivedWAL(ctx context.Context, lastArchived string, timeline uint32, kept map[string]bool, takeOver func(timeline uint32) bool) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	mode, err := h.findArchiveMode(ctx)
	if err != nil || mode == "off" {
		return err
	}
	usesLibrary := false
	if mode == "always" {
		command, err := h.readCommand(ctx, "archive_command")
		if err != nil {
			return err
		}
		usesLibrary = command == ""
	}
	control, err := h.readControlData(ctx)
	if err != nil {
		return err
	}
	size := control.segmentSize
	history, err := readHistory(timeline, h.readWALFile)
	if err != nil {
		return err
	}
	first, known := history.findSegmentAfter(lastArchived, size)
	archivedTimeline := uint32(1)
	if known {
		archivedTimeline = parseTimelineOfFile(lastArchived)
	} else { // begin with the oldest segment that is here
		segments, err := listSegments(h.path("pg_wal"), size)
		if err != nil || len(segments) == 0 {
			return err
		}
		first = slices.Min(slices.Collect(maps.Values(segments)))
	}
	var names, gone []string
	for _, s := range history[:len(history)-1] {
		if s.id > archivedTimeline {
			names = append(names, historyFileName(s.id))
		}
	}
	for n := first; n < uint64(history[len(history)-1].begin)/size; n++ {
		names = append(names, history.segmentName(n, size))
	}
	waiting := len(listReadyFiles(h.unarchivedDir()))
	for _, name := range names {
		if kept[name] || h.hasArchiveStatus(name, ".ready") || mode == "always" && h.wasArchivedInThisRun(name) || !takeOver(parseTimelineOfFile(name)) {
			continue // this agent, PostgreSQL or a former leader archives it
		}
		if _, missing := os.Stat(h.path("pg_wal/" + name)); missing == nil && usesLibrary {
			if err := h.markReady(name); err != nil { // only the server can call its archive_library
				return err
			}
			kept[name] = true
			continue
		}
		if free, _ := findFreeSpace(filepath.Dir(h.data)); !hasRoomForCopy(waiting, free, size) { // 0 if unknown
			return ErrNoRoom
		}
		switch err := h.keepForArchive(name, h.copyFile); {
		case errors.Is(err, os.ErrNotExist):
			gone = append(gone, name)
		case err != nil:
			return err
		default:
			kept[name] = true
			waiting++
			if h.isUnmarked(name) { // see MarkEarlierWAL
				_ = h.markArchived(name) // otherwise it is offered to the archive twice
			}
		}
	}
	if known && len(gone) > 0 { // otherwise they are history files from before the server was copied
		return fmt.Errorf("%w; this server no longer has %s to %s", ErrArchiveGap, gone[0], gone[len(gone)-1])
	}
	return nil
}
