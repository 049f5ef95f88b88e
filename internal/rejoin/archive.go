package rejoin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// A follower does not archive, unless archive_mode is always, and it deletes WAL that it had not
// archived as a leader. Nor does the new leader archive the WAL that it received. Such files are
// copied to DATA.unarchived, which has the layout of a data directory's pg_wal because some archive
// tools look at archive_status. ArchiveKeptWAL then runs the server's archive_command on them.

func (h *localServer) unarchivedDir() string { return filepath.Join(h.data+".unarchived", "pg_wal") }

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
	maps.DeleteFunc(segments, func(name string, _ uint64) bool {
		return j.hasArchiveStatus(name, ".ready") || j.hasArchiveStatus(name, ".done")
	})
	return segments
}

func (h *localServer) hasArchiveStatus(name, suffix string) bool {
	_, err := os.Stat(h.path("pg_wal/archive_status/" + name + suffix))
	return err == nil
}

// holdsUnarchivedWALAsFollower reports whether the server runs as a follower, and has WAL from its time
// as the leader that it will not archive.
func (h *localServer) holdsUnarchivedWALAsFollower(ctx context.Context) bool {
	if !h.isRunning() || len(listReadyFiles(h.path("pg_wal"))) == 0 {
		return false
	}
	mode, _ := h.readSetting(ctx, "archive_mode") // the caller has read both before
	control, err := h.readControlData(ctx)
	return mode == "on" && err == nil && control.isFollower()
}

// keepUnarchivedWAL takes over the stopped server's files that wait for the archiver, as far as the
// leader shares them. The others must not reach the archive, where their names may stand for the
// leader's WAL.
func (j *job) keepUnarchivedWAL(ctx context.Context, d divergence) error {
	if j.archiveMode == "off" {
		return nil
	}
	names := listReadyFiles(j.path("pg_wal"))
	for name, n := range j.unmarked {
		complete := (n+1)*j.segmentSize <= uint64(min(d.last.end, d.branch))
		if j.wasLeader && complete && name == d.history.segmentName(n, j.segmentSize) && !j.hasArchiveStatus(name, ".done") && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	command, err := j.readSetting(ctx, "archive_command")
	if err != nil {
		return err
	}
	for _, name := range names {
		n, isSegment := parseSegmentName(name[:min(len(name), pgops.SegmentNameLength)], j.segmentSize)
		if parseTimelineOfFile(name) <= d.commonTimeline && (!isSegment || (n+1)*j.segmentSize <= uint64(d.branch)) {
			if j.archiveMode == "always" && command == "" { // only the server can use its archive_library
				j.leftToServer = append(j.leftToServer, name)
				continue
			}
			if err := j.keepForArchive(name); err != nil && !errors.Is(err, os.ErrNotExist) {
				if archiveErr := j.archiveFile(ctx, j.path("pg_wal/"+name)); archiveErr != nil {
					return fmt.Errorf("could neither keep nor archive %s: %w; %w", name, err, archiveErr)
				}
			}
		}
		if err := j.markArchived(name); err != nil {
			return err
		}
	}
	// A restored copy of the leader lacks the end of the timeline.
	timeline := d.history.current()
	if j.wasLeader && slices.ContainsFunc(j.leader.history, func(s timelineSpan) bool { return s.id == timeline && s.end <= min(d.last.end, d.branch) }) {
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
	return timelines, len(listReadyFiles((&localServer{data: r.Data}).unarchivedDir())) > 0
}

// RecordFinishedTimeline adds a timeline to [Rejoin.FinishedTimelines].
func (r *Rejoin) RecordFinishedTimeline(timeline uint32) error {
	all, _ := r.FinishedTimelines()
	text, _ := json.Marshal(append(all[max(0, len(all)+1-maxFinishedTimelines):], timeline)) // numbers always encode
	h := &localServer{Rejoin: r, data: r.Data}
	return h.writeFile(h.path(finishedFile), text)
}

// markArchived keeps PostgreSQL from archiving a file of the stopped server. A second attempt would
// fail for ever with an archive_command that refuses to overwrite.
func (h *localServer) markArchived(name string) error {
	status := h.path("pg_wal/archive_status/" + name)
	return errors.Join(h.writeFile(status+".done", nil), os.RemoveAll(status+".ready"))
}

// markRewoundWAL corrects the archive_status that pg_rewind has copied from the leader. With
// archive_mode on, all WAL counts as archived, because the leader archives its own files.
func (j *job) markRewoundWAL(d divergence) (err error) {
	for _, name := range j.leftToServer {
		status := j.path("pg_wal/archive_status/" + name)
		err = errors.Join(err, j.writeFile(status+".ready", nil), os.RemoveAll(status+".done"))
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
	for _, name := range names {
		err = errors.Join(err, j.markArchived(name))
	}
	return err
}

// keepForArchive copies a file from pg_wal to DATA.unarchived. A link would not do, because the server
// reuses old segments.
func (h *localServer) keepForArchive(name string) error {
	status := filepath.Join(h.unarchivedDir(), "archive_status")
	to := filepath.Join(h.unarchivedDir(), name)
	if _, err := os.Stat(filepath.Join(status, name+".ready")); err == nil {
		return nil
	}
	err := errors.Join(h.mkdir(status), os.RemoveAll(to))
	if err == nil {
		err = copyFile(h.path("pg_wal/"+name), to)
	}
	if err == nil {
		err = errors.Join(h.chown(to), h.sync(to), h.sync(h.unarchivedDir()))
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(to))
	}
	return h.writeFile(filepath.Join(status, name+".ready"), nil)
}

// ErrArchiveGap means that WAL which the archive may lack is no longer on this server.
var ErrArchiveGap = errors.New("the WAL archive may have a gap: take a new base backup")

// NothingArchived stands for the last archived segment if none is known. It sorts before all names.
const NothingArchived = "0"

// KeepReceivedWAL is for the leader of the given timeline. It keeps the files of earlier timelines that
// follow lastArchived for [Rejoin.ArchiveKeptWAL], if takeOver allows that for their timeline.
func (r *Rejoin) KeepReceivedWAL(ctx context.Context, lastArchived string, timeline uint32, takeOver func(timeline uint32) bool) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	if mode, err := h.readSetting(ctx, "archive_mode"); err != nil || mode != "on" {
		return err
	}
	control, err := h.readControlData(ctx)
	if err != nil {
		return err
	}
	size := control.segmentSize
	history, err := readHistory(timeline, func(name string) ([]byte, error) { return os.ReadFile(h.path("pg_wal/" + name)) })
	if err != nil {
		return err
	}
	last, known := parseSegmentName(lastArchived, size)
	first, archivedTimeline := last+1, uint32(1)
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
	for _, name := range names {
		if h.hasArchiveStatus(name, ".ready") || !takeOver(parseTimelineOfFile(name)) {
			continue // PostgreSQL or a former leader archives it
		}
		if err := h.keepForArchive(name); errors.Is(err, os.ErrNotExist) {
			gone = append(gone, name)
		} else if err != nil {
			return err
		}
	}
	if len(gone) > 0 {
		return fmt.Errorf("%w; this server no longer has %s to %s", ErrArchiveGap, gone[0], gone[len(gone)-1])
	}
	return nil
}

// CheckArchive fails if the server's restore_command finds a timeline after the given one. A server in
// recovery would follow that timeline instead of the leader's.
func (r *Rejoin) CheckArchive(ctx context.Context, timeline uint32) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return nil // a start reports that
	}
	return h.checkArchive(ctx, timeline)
}

// ErrForeignTimeline means that the archive has a newer timeline than the leader's.
var ErrForeignTimeline = errors.New("a server in recovery would follow another timeline than the leader's")

func (h *localServer) checkArchive(ctx context.Context, timeline uint32) error {
	ctx, cancel := context.WithTimeout(ctx, archiveCheckTimeout)
	defer cancel()
	name := historyFileName(timeline + 1)
	path := h.path(fmt.Sprint(OwnFilePrefix, "history-", rand.Uint32()))
	defer func() { _ = os.Remove(path) }() // it usually does not exist
	if h.runArchiveCommand(ctx, "restore_command", path, name) != nil {
		return nil
	}
	if text, _ := os.ReadFile(path); len(text) == 0 { // some commands succeed for a missing file
		return nil
	}
	return fmt.Errorf("%w: the WAL archive has timeline %d; see \"A server was promoted by hand or restored\" in docs/disaster-recovery.md", ErrForeignTimeline, timeline+1)
}

// archiveCheckTimeout keeps an unreachable archive from delaying a start.
const archiveCheckTimeout = 2 * time.Second

// ArchiveKeptWAL runs the server's archive_command on each file in DATA.unarchived, and removes those
// that the archive has afterwards. It runs no program if there is no such file.
func (r *Rejoin) ArchiveKeptWAL(ctx context.Context) error {
	data, err := resolveDataDir(r.Data)
	if err != nil {
		return err
	}
	dir := (&localServer{data: data}).unarchivedDir()
	names := listReadyFiles(dir)
	if len(names) == 0 {
		return nil
	}
	lock, err := lockDir(dir)
	if err != nil {
		return nil // another process is archiving them
	}
	defer lock.Close()
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	var failures []error
	for i := 0; i < len(names) && ctx.Err() == nil; i++ {
		name, rest := names[i], names[i+1:]
		if err := h.archiveFile(ctx, filepath.Join(dir, name)); err != nil {
			if failures = append(failures, err); len(failures) == maxArchiveFailures {
				break
			}
			rand.Shuffle(len(rest), func(a, b int) { rest[a], rest[b] = rest[b], rest[a] }) // so that each attempt reaches other files
		} else if err := errors.Join(os.RemoveAll(filepath.Join(dir, "archive_status", name+".ready")), os.RemoveAll(filepath.Join(dir, name))); err != nil {
			return err
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("%d WAL files in %s are not archived (if the archive has one, compare the two, and replace a shorter copy there before you delete it here): %w",
			len(listReadyFiles(dir)), dir, failures[0])
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	r.Log.Info("archived the WAL that a former leader had left", "files", len(names))
	for _, empty := range []string{filepath.Join(dir, "archive_status"), dir, filepath.Dir(dir)} {
		_ = os.Remove(empty) // fails if files have been added meanwhile
	}
	return nil
}

// maxArchiveFailures is how many files may fail before an attempt ends. Some may fail only because
// the archive has them already.
const maxArchiveFailures = 8

// archiveCommandGrace is how long archive_command may go on after this process was told to stop.
const archiveCommandGrace = 20 * time.Second

// archiveFile runs archive_command on a file. A command may refuse to overwrite, so a failure does not
// count if restore_command finds the same contents in the archive.
func (h *localServer) archiveFile(ctx context.Context, path string) error {
	ours, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // an operator has deleted it
	}
	// A command that is killed may leave a partial file in the archive.
	finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(archiveCommandGrace, cancel) })()
	if err = errors.Join(err, h.runArchiveCommand(finishing, "archive_command", path, filepath.Base(path))); err == nil {
		return nil
	}
	restored := path + ".restored"
	defer func() { _ = os.Remove(restored) }() // it may not exist
	if h.runArchiveCommand(ctx, "restore_command", restored, filepath.Base(path)) == nil {
		if theirs, _ := os.ReadFile(restored); len(ours) > 0 && bytes.Equal(ours, theirs) {
			return nil
		}
	}
	return err
}

// runArchiveCommand runs the command in the named setting as PostgreSQL would, in the data directory.
func (h *localServer) runArchiveCommand(ctx context.Context, setting, path, name string) error {
	command, err := h.readSetting(ctx, setting)
	if err != nil {
		return err
	}
	if command == "" || command == "(disabled)" {
		return fmt.Errorf("%s is not set", setting)
	}
	if path, err = filepath.Rel(h.data, path); err != nil { // commands may put a directory before %p
		return err
	}
	command = strings.NewReplacer("%%", "%", "%p", path, "%f", name).Replace(command)
	// In asynchronous mode, pgBackRest accepts only files in the data directory.
	env := slices.Concat([]string{"PGDATA=" + h.data}, h.Env, []string{"PGBACKREST_ARCHIVE_ASYNC=n"})
	if _, err := h.runProgramWithEnv(ctx, env, "/bin/sh", "-c", "cd "+shellQuote([]string{h.data})+" || exit\n"+command); err != nil {
		return fmt.Errorf("%s for %s: %w", setting, name, err)
	}
	return nil
}
