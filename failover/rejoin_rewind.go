package failover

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

// What pg_rewind says about the point where two servers have parted (its messages are not
// translated for us). Only servers on different timelines have.
var divergencePoint = regexp.MustCompile(`diverged at WAL location ([0-9A-F]+/[0-9A-F]+) `)

// rewind makes a stopped server a follower of what it has, if that is possible. Until it is
// certain that it is, nothing is changed.
func (j *job) rewind(ctx context.Context) error {
	if err := j.recoverFromCrash(ctx); err != nil {
		return fmt.Errorf("it does not recover from its crash: %w", err)
	}
	if err := j.restoreWAL(math.MaxUint64); err != nil {
		return err
	}
	target := "--target-pgdata=" + j.data
	dryRunArgs := []string{target, "--dry-run"}
	if j.hasArchive && (!j.hasExternalConfig() || j.major >= 15) {
		dryRunArgs = append(dryRunArgs, "--restore-target-wal") // into pg_wal, where it stays
		if j.hasExternalConfig() {
			dryRunArgs = append(dryRunArgs, "--config-file="+j.config)
		}
	}
	out, err := j.leader.runClient(ctx, "pg_rewind", "--source-server", dryRunArgs...)
	if err != nil {
		return err
	}
	split := uint64(math.MaxUint64) // the segment where they have parted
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
	j.Log.Info("rewound", "data", j.Data, "how", lastLine(out))
	return nil
}

// runPgRewind has pg_rewind do it.
func (j *job) runPgRewind(ctx context.Context, split uint64, args ...string) (string, error) {
	if err := j.checkSegmentAvailable(ctx, split); err != nil {
		return "", err
	}
	if err := j.saveWAL(); err != nil { // what was restored, too
		return "", err
	}
	if err := j.saveLocalFiles(); err != nil {
		return "", err
	}
	j.inconsistent = true
	if j.NoSync {
		args = append(args, "--no-sync")
	}
	out, err := j.leader.runClient(ctx, "pg_rewind", "--source-server", args...)
	if err != nil {
		return "", err
	}
	// It removes log that the leader does not have any more, and the replay begins with.
	if err := j.restoreWAL(split); err != nil {
		return "", err
	}
	own := filepath.Join(j.workDir(), "own")
	if err := j.copyLocalFiles(own, j.data); err != nil {
		return "", err
	}
	return out, os.RemoveAll(own)
}

// removeDivergedWAL removes log that was received and not replayed, from the segment on where the leader
// has gone another way. A server would replay it when it starts.
func (j *job) removeDivergedWAL(split uint64) error {
	all, err := listSegments(j.path("pg_wal"), j.segmentSize)
	if err != nil {
		return err
	}
	for name, n := range all {
		if n >= split {
			err = errors.Join(err, os.Remove(j.path("pg_wal/"+name)))
		}
	}
	return err
}

// writeStandbyConfig has the server of a data folder follow the leader when it is started.
func (j *job) writeStandbyConfig(data string) error {
	const name = "postgresql.auto.conf"
	conf, err := os.ReadFile(filepath.Join(data, name))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	text := standbyAutoConf(string(conf), j.upstream.String(), j.leader.slot)
	for _, line := range j.raisedSettings {
		text += line + "\n"
	}
	if err := j.writeFile(filepath.Join(data, name), []byte(text)); err != nil {
		return err
	}
	return j.writeFile(filepath.Join(data, "standby.signal"), nil)
}
