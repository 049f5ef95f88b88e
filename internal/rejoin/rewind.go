package rejoin

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// divergencePoint matches the LSN at which pg_rewind says that the servers diverged. pg_rewind runs
// with LC_ALL=C, and prints this line only for servers on different timelines.
var divergencePoint = regexp.MustCompile(`diverged at WAL location ([0-9A-F]+/[0-9A-F]+) `)

// rewind turns the stopped server into a follower by reusing its data directory. It does a dry run
// first and rewrites data files only if that succeeds.
func (j *job) rewind(ctx context.Context) error {
	if err := j.recoverFromCrash(ctx); err != nil {
		return fmt.Errorf("crash recovery failed: %w", err)
	}
	if err := j.restoreWAL(math.MaxUint64); err != nil {
		return err
	}
	target := "--target-pgdata=" + j.data
	dryRunArgs := []string{target, "--dry-run"}
	if j.hasArchive && (!j.hasExternalConfig() || j.major >= 15) {
		dryRunArgs = append(dryRunArgs, "--restore-target-wal") // restored files stay in pg_wal
		if j.hasExternalConfig() {
			dryRunArgs = append(dryRunArgs, "--config-file="+j.config)
		}
	}
	out, err := j.leader.runClientProgram(ctx, "pg_rewind", "--source-server", dryRunArgs...)
	if err != nil {
		return err
	}
	split := uint64(math.MaxUint64) // the segment in which the servers diverged
	if m := divergencePoint.FindStringSubmatch(out); m != nil {
		at, err := lsn.Parse(m[1])
		if err != nil {
			return err
		}
		split = uint64(at) / j.segmentSize
	}
	if strings.Contains(out, "no rewind required") {
		j.mayHaveUniqueData = false
		err = j.removeDivergedWAL(split)
	} else {
		out, err = j.runPgRewind(ctx, split, target)
	}
	if err != nil {
		return err
	}
	next, err := j.firstNeededSegment(ctx)
	if err == nil {
		err = j.checkSegmentAvailable(ctx, next)
	}
	if err == nil {
		err = j.writeStandbyConfig(j.data)
	}
	if err != nil {
		return err
	}
	j.inconsistent = false
	j.Log.Info("rewound the server", "data", j.Data, "how", lastLine(out))
	return nil
}

// runPgRewind runs pg_rewind. It preserves the server's own configuration files, and its WAL before
// the given segment, in which the servers diverged.
func (j *job) runPgRewind(ctx context.Context, divergedSegment uint64, args ...string) (string, error) {
	if err := j.checkSegmentAvailable(ctx, divergedSegment); err != nil {
		return "", err
	}
	if err := j.saveWAL(); err != nil { // also saves the files restored from the archive
		return "", err
	}
	if err := j.saveServerSpecificFiles(); err != nil {
		return "", err
	}
	j.inconsistent = true
	if j.NoSync {
		args = append(args, "--no-sync")
	}
	out, err := j.leader.runClientProgram(ctx, "pg_rewind", "--source-server", args...)
	if err != nil {
		return "", err
	}
	// pg_rewind removes WAL files that the leader no longer has, but replay may start in them.
	if err := j.restoreWAL(divergedSegment); err != nil {
		return "", err
	}
	own := filepath.Join(j.workDir(), "own")
	if err := j.copyServerSpecificFiles(own, j.data); err != nil {
		return "", err
	}
	return out, os.RemoveAll(own)
}

// removeDivergedWAL removes the WAL files from the given segment number onward. They may hold
// records that were received but not replayed and that the leader does not have. The server would
// replay those at startup.
func (j *job) removeDivergedWAL(divergedSegment uint64) error {
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return err
	}
	for name, n := range all {
		if n >= divergedSegment {
			err = errors.Join(err, os.Remove(j.path("pg_wal/"+name)))
		}
	}
	return err
}

// writeStandbyConfig writes postgresql.auto.conf and standby.signal in the given data directory, so
// that the server follows the leader when it starts.
func (j *job) writeStandbyConfig(data string) error {
	const name = "postgresql.auto.conf"
	conf, err := os.ReadFile(filepath.Join(data, name))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	text := buildStandbyAutoConf(string(conf), j.upstream.String(), j.leader.slot)
	for _, line := range j.raisedSettings {
		text += line + "\n"
	}
	if err := j.writeFile(filepath.Join(data, name), []byte(text)); err != nil {
		return err
	}
	return j.writeFile(filepath.Join(data, "standby.signal"), nil)
}
