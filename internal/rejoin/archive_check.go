package rejoin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// ErrForeignWAL means that restore_command finds WAL that the leader did not write. PostgreSQL prefers
// that to the files in pg_wal, and overwrites them.
var ErrForeignWAL = errors.New("a server in recovery would replay other WAL than the leader's")

const foreignWALSection = `"The WAL archive has another server's WAL" in docs/disaster-recovery.md`

// BriefArchiveCheck is a limit for CheckArchive that keeps an unreachable archive from delaying a start.
const BriefArchiveCheck = 2 * time.Second

// CheckArchive returns ErrForeignWAL if the server's restore_command finds a timeline after the given one.
// If the server is or was the leader of that timeline, it also does so if the archive has other contents
// for its newest WAL. Any other error means that restore_command timed out or cannot run, so nothing is known.
func (r *Rejoin) CheckArchive(ctx context.Context, timeline uint32, isLeader bool, limit time.Duration) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return nil // a start reports that
	}
	if err = h.checkArchivedTimeline(ctx, timeline, limit); isLeader && !errors.Is(err, ErrForeignWAL) {
		return cmp.Or(h.checkArchivedSegments(ctx, timeline, limit), err)
	}
	return err
}

func (h *localServer) checkArchivedTimeline(ctx context.Context, timeline uint32, limit time.Duration) error {
	if history, err := h.sampleArchive(ctx, historyFileName(timeline+1), limit); len(history) == 0 {
		return err
	}
	return fmt.Errorf("%w: the WAL archive has timeline %d; see %s", ErrForeignWAL, timeline+1, foreignWALSection)
}

// checkArchivedSegments compares the segment that the server is writing, and the next one that it will
// archive. A copy of the server that shares its timeline and its archive can get there first.
func (h *localServer) checkArchivedSegments(ctx context.Context, timeline uint32, limit time.Duration) (unknown error) {
	control, err := h.readControlData(ctx)
	if err != nil {
		return nil // a start reports that
	}
	segments, _ := listSegments(h.path("pg_wal"), control.segmentSize) // likewise
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(segments)), func(name string) bool {
		return !strings.HasPrefix(name, fmt.Sprintf("%08X", timeline)) || h.hasArchiveStatus(name, ".done")
	})
	waiting := slices.IndexFunc(names, func(name string) bool { return h.hasArchiveStatus(name, ".ready") })
	for i, name := range names {
		if i != waiting && i != len(names)-1 {
			continue
		}
		theirs, err := h.sampleArchive(ctx, name, limit)
		unknown = cmp.Or(unknown, err)
		if differsFromArchived(h.path("pg_wal/"+name), theirs) {
			return fmt.Errorf("%w: restore_command finds other contents for %s; see %s", ErrForeignWAL, name, foreignWALSection)
		}
	}
	return unknown
}

// differsFromArchived allows for an archive that has only the beginning of the segment: from the archiver, or from pg_receivewal.
func differsFromArchived(path string, archived []byte) bool {
	if archived = bytes.TrimRight(archived, "\x00"); len(archived) == 0 {
		return false
	}
	ours, err := os.ReadFile(path)
	return err == nil && !bytes.HasPrefix(ours, archived)
}

// maxRestoreExitCode is the highest exit code that PostgreSQL takes for a missing file.
const maxRestoreExitCode = 125

func (h *localServer) sampleArchive(ctx context.Context, name string, limit time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	temporary := fmt.Sprintf("%sarchived-%08x", OwnFilePrefix, rand.Uint32())
	contents, err := h.readFromArchive(ctx, name, h.path(temporary))
	if len(contents) == 0 && ctx.Err() != nil {
		return nil, fmt.Errorf("restore_command did not finish within %v for %s", limit, name)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && (exit.ExitCode() > maxRestoreExitCode || !exit.Exited()) {
		return nil, fmt.Errorf("a follower shuts down when its restore_command is killed or exits with a code above %d: %w", maxRestoreExitCode, err)
	}
	if free, err := findFreeSpace(h.data); len(contents) == 0 && err == nil && free < minFreeSpace { // it fails as for a missing file
		return nil, fmt.Errorf("restore_command cannot be tested while only %d MB are free in %s", free>>20, h.data)
	}
	return contents, nil
}
