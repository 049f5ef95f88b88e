package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// keptWAL describes diverged WAL that holds commits which the leader lacks.
type keptWAL struct {
	divergence
	checkpoint walRecord // the last checkpoint before the branch point
	commits    int
	lastCommit walRecord
}

// keepDivergedWAL copies the WAL from the last common checkpoint onward into a new directory under
// DATA.diverged, unless nothing was committed after the branch point. It never changes or removes
// an earlier copy.
func (j *job) keepDivergedWAL(ctx context.Context, d divergence) error {
	if d.last.end == d.branch {
		return nil
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	k := keptWAL{divergence: d}
	last, err := wal.readToEnd(ctx, d.branch, func(r walRecord) {
		if r.isCommit() {
			k.commits, k.lastCommit = k.commits+1, r
		}
	})
	if err == nil && last.end < d.last.end {
		err = errNoRecord
	}
	if err != nil {
		return explainMissingWAL(err, "some point after the branch point")
	}
	if k.checkpoint, err = wal.findCheckpointBefore(ctx, d.branch); err == nil {
		_, err = wal.readRecord(k.checkpoint.redo())
	}
	if err != nil || k.commits == 0 {
		return explainMissingWAL(err, "the last common checkpoint")
	}
	// The name depends only on the lost commits, so that a repeated attempt makes no second copy.
	dir := filepath.Join(j.data+".diverged", fmt.Sprintf("timeline-%d-lsn-%s-%08x",
		d.history.current(), strings.ReplaceAll(d.branch.String(), "/", "-"), k.lastCommit.checksum))
	if _, err = os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		err = j.writeKeptWAL(ctx, dir, k)
	}
	if err != nil {
		return fmt.Errorf("could not keep the diverged WAL: %w", err)
	}
	j.Log.Warn("keeping WAL with commits that the leader does not have", "directory", dir, "commits", k.commits,
		"timeline", d.history.current(), "branch_lsn", d.branch.String(), "end_lsn", d.last.end.String())
	return nil
}

// writeKeptWAL creates dir, which appears only when it is complete and on disk. The files are
// copied, not linked, because pg_rewind and the server overwrite WAL files in place.
func (j *job) writeKeptWAL(ctx context.Context, dir string, k keptWAL) error {
	next := filepath.Join(filepath.Dir(dir), "incomplete")
	if err := errors.Join(os.RemoveAll(next), j.mkdir(next)); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(next) }() // frees the space after a failure
	var names []string
	for n := uint64(k.checkpoint.redo()) / j.segmentSize; n <= uint64(k.last.end-1)/j.segmentSize; n++ {
		names = append(names, k.history.segmentName(n, j.segmentSize))
	}
	for _, t := range k.history {
		if _, err := os.Stat(j.path("pg_wal/" + historyFileName(t.id))); err == nil {
			names = append(names, historyFileName(t.id))
		}
	}
	for _, name := range names {
		if err := errors.Join(ctx.Err(), j.copyFile(j.path("pg_wal/"+name), filepath.Join(next, name))); err != nil {
			return err
		}
	}
	leaderTimeline, leaderLimits := j.LeaderTimeline, map[string]int(nil)
	if j.leader != nil {
		leaderTimeline, leaderLimits = j.leader.history.current(), j.leader.limits
	}
	for name, text := range map[string]string{
		"summary.txt":     k.formatSummary(leaderTimeline, time.Now()),
		"backup_label":    k.formatBackupLabel(),
		"postgresql.conf": k.formatConfig(leaderLimits),
	} {
		if err := j.writeFile(filepath.Join(next, name), []byte(text)); err != nil {
			return err
		}
	}
	if err := os.Rename(next, dir); err != nil {
		return err
	}
	return errors.Join(j.sync(filepath.Dir(dir)), j.sync(filepath.Dir(j.data)))
}

func (k keptWAL) formatSummary(leaderTimeline uint32, now time.Time) string {
	return fmt.Sprintf("timeline: %d\nbranch_lsn: %s\nend_lsn: %s\ncommits: %d\nleader_timeline: %d\nsaved_at: %s\n",
		k.history.current(), k.branch, k.last.end, k.commits, leaderTimeline, now.UTC().Format(time.RFC3339))
}

// formatBackupLabel returns a backup_label that makes a copy of the leader replay the kept WAL.
func (k keptWAL) formatBackupLabel() string {
	redo := k.checkpoint.redo()
	size := k.control.segmentSize
	start := history{{id: k.history.timelineAt(k.checkpoint.start)}}
	return fmt.Sprintf("START WAL LOCATION: %s (file %s)\nCHECKPOINT LOCATION: %s\n", redo, start.segmentName(uint64(redo)/size, size), k.checkpoint.start)
}

// formatConfig returns the configuration of a private server that replays the kept WAL.
func (k keptWAL) formatConfig(leaderLimits map[string]int) string {
	text := fmt.Sprintf("recovery_target_timeline = '%d'\nlisten_addresses = ''\nport = 5499\nunix_socket_permissions = 0700\n", k.history.current())
	for _, l := range pgops.StandbyLimits {
		var ours int
		_, _ = fmt.Sscan(k.control.fields[l.ControlField], &ours) // if it is missing, the leader's value applies
		text += fmt.Sprintf("%s = %d\n", l.Name, max(ours, leaderLimits[l.Name]))
	}
	return text
}
