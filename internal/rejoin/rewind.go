package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/lsn"
)

const autoConf = "postgresql.auto.conf"

// needsBackupError is a reason why only a base backup can make the server a follower. Any other
// error, such as a network failure or a full disk, ends the rejoin, which can then be repeated.
type needsBackupError struct{ error }

func (e needsBackupError) Unwrap() error { return e.error }

func cannotRewind(reason error) error { return needsBackupError{reason} }

func needsBackup(err error) bool { return errors.As(err, new(needsBackupError)) }

var errBacklogNotKept = errors.New("could not keep the WAL that is not archived")

// examineWAL compares the stopped server's WAL with the leader's, checks that the difference may be
// discarded, and keeps what the archive lacks.
func (j *job) examineWAL(ctx context.Context) (d divergence, err error) {
	if err := j.restoreWAL(math.MaxUint64); err != nil {
		return d, err
	}
	if d, err = j.findDivergenceAndGuard(ctx); d.last.end != 0 && (err == nil || needsBackup(err)) {
		if err := j.checkDivergedCommits(ctx, d); err != nil {
			return d, err
		}
		if err := j.keepUnarchivedWAL(ctx, d); err != nil {
			return d, fmt.Errorf("%w: %w", errBacklogNotKept, err)
		}
	} else if needsBackup(err) && j.HasUnarchivedWAL() {
		j.Log.Warn("the server's WAL cannot be read, so what it has not archived stays in the old data directory; take a new backup")
	}
	return d, err
}

// rewind turns the stopped server into a follower by reusing its data directory.
func (j *job) rewind(ctx context.Context) error {
	d, err := j.examineWAL(ctx)
	if err != nil {
		return err
	}
	for _, s := range slices.Concat(d.history, j.leader.history) {
		if s.overstated && s.id >= d.commonTimeline {
			return cannotRewind(fmt.Errorf("a history file overstates the end of timeline %d, as after a point-in-time recovery", s.id))
		}
	}
	if err := j.checkReplayAfterCrash(ctx, d); err != nil {
		return err
	}
	how := "no rewind required"
	method := d.chooseMethod()
	if (method != changeNothing || !d.control.isFollower()) && d.control.awaitsEndOfBackup() {
		return cannotRewind(errors.New("the server has not reached the end of its base backup"))
	}
	switch method {
	case changeNothing, truncateWAL:
		if method == truncateWAL {
			if err = j.keepDivergedWAL(ctx, d); err == nil {
				err = j.checkHintsBeforeTruncation(ctx, d)
			}
		}
		if err == nil {
			err = j.checkStillStopped()
		}
		if err == nil {
			err = j.markAllArchived(j.unshared) // pg_rewind removes those marks itself
		}
		if err == nil && method == truncateWAL { // first, because the next attempt would find no diverged WAL
			err = j.removeLogicalSlots()
		}
		if err == nil {
			j.mayHaveUniqueData = false
			err = j.truncateAtBranch(d)
		}
		if err == nil && j.wasLeader {
			err = j.removeLogicalSlots()
		}
		if err == nil {
			err = j.writeStandbyConfig(j.data)
		}
	case rewindDirectly, recoverAndRewind:
		how = "pg_rewind to " + d.branch.String()
		replay := j.newReplayCheck(d.branch)
		if err = j.prepareRewind(ctx, &d, method, replay); err == nil {
			err = j.runPgRewind(ctx, d, replay)
		}
	}
	if err != nil {
		return err
	}
	j.rewound = j.rewound || method != changeNothing
	next, err := j.firstNeededSegment(ctx)
	if err == nil {
		err = j.checkSegmentAvailable(ctx, next)
	}
	if !needsBackup(err) {
		j.leader.slotCreated = false // the server's configuration names the slot now
	}
	if err == nil {
		j.Log.Info("rewound the server", "data", j.Data, "how", how)
	}
	return err
}

// prepareRewind keeps the diverged WAL, and brings both servers into the state that pg_rewind needs.
// It updates d.nextOID if it has to restore WAL.
func (j *job) prepareRewind(ctx context.Context, d *divergence, method rewindMethod, replay *replayCheck) error {
	if d.control.minRecovery > d.last.end {
		return cannotRewind(errors.New("the server needs WAL from an earlier leader to become consistent"))
	}
	err := j.keepDivergedWAL(ctx, *d)
	useArchive := errors.Is(err, errNoRecord) && j.hasArchive && (!j.hasExternalConfig() || j.major >= 15)
	if err != nil && !useArchive {
		return err
	}
	if d.control.timeline() == j.leader.history.current() {
		return cannotRewind(fmt.Errorf("the server and the leader each started a timeline %d", d.control.timeline()))
	}
	if j.leader.checksums && !d.control.hasChecksums() { // pg_rewind copies the leader's control file
		return cannotRewind(errors.New("a rewind would make this server's pages count as corrupt, because they lack the leader's data checksums"))
	}
	if err := j.checkTablespacesAllowRewind(ctx, d.nextOID); err != nil {
		return err
	}
	if err := j.checkDivergedWAL(ctx, *d); err != nil {
		return err
	}
	if err := j.checkSegmentAvailable(ctx, uint64(d.branch)/j.segmentSize); err != nil {
		return err
	}
	if err := j.checkLeadersWAL(ctx, replay); err != nil {
		return err
	}
	if err := j.leader.ensureTimelineCheckpoint(ctx); err != nil {
		return err
	}
	if err := j.checkStillStopped(); err != nil {
		return err
	}
	if method == recoverAndRewind {
		if err := j.recoverFromCrash(ctx, d.control); err != nil {
			return err
		}
		// The recovery may have dropped a tablespace that the leader has.
		if err := j.checkTablespacesAllowRewind(ctx, d.nextOID); err != nil {
			return err
		}
	}
	if !useArchive {
		return nil
	}
	// A dry run restores the missing WAL, which stays in pg_wal.
	args := []string{"--target-pgdata=" + j.data, "--dry-run", "--restore-target-wal"}
	if j.hasExternalConfig() {
		args = append(args, "--config-file="+j.config)
	}
	if out, err := j.leader.runClientProgram(ctx, "pg_rewind", "--source-server", args...); err != nil {
		return classifyRewindFailure(out, err)
	}
	restored, err := j.findDivergenceAndGuard(ctx) // compares the restored WAL with the leader's
	if err != nil {
		return err
	}
	d.nextOID = restored.nextOID
	if err := j.checkDivergedCommits(ctx, *d); err != nil {
		return err
	}
	if err := j.keepDivergedWAL(ctx, *d); err != nil {
		return err
	}
	return j.checkDivergedWAL(ctx, *d)
}

// checkDivergedWAL asks for a base backup if pg_rewind would not undo all effects of the WAL that it discards.
func (j *job) checkDivergedWAL(ctx context.Context, d divergence) error {
	if err := j.checkDivergedMoves(ctx, d); err != nil {
		return err
	}
	return j.checkDivergedHints(ctx, d)
}

// checkTablespacesAllowRewind creates the tablespace directories that the server lacks, and fails if pg_rewind would harm other data.
func (j *job) checkTablespacesAllowRewind(ctx context.Context, nextOID uint32) error {
	if copyReason, err := j.prepareNewTablespaces(ctx); err != nil {
		return err
	} else if copyReason != nil {
		return cannotRewind(copyReason)
	}
	spaces, err := j.leader.listTablespaces(ctx, j.localServer, "")
	return cmp.Or(err, j.checkLinkedDirsAreOwn(), j.checkNewTablespacesAreFree(spaces), checkLeaderHasTablespaces(spaces), checkOrphanedTablespaces(spaces, nextOID))
}

// runPgRewind runs pg_rewind. It preserves the server's own configuration files, and its WAL before
// the segment in which the servers diverged.
func (j *job) runPgRewind(ctx context.Context, d divergence, replay *replayCheck) error {
	spaces, err := j.leader.listTablespaces(ctx, j.localServer, "")
	if err := errors.Join(err, ctx.Err(), j.checkRewindable(), j.saveWAL()); err != nil { // also saves the files restored from the archive
		return err
	}
	if err := j.beginRewind(); err != nil {
		return err
	}
	hidden, err := hideOrphans(j.listOrphanedFiles(d.nextOID)) // crash recovery may have added some
	if err != nil {
		return cannotRewind(err)
	}
	args := []string{"--target-pgdata=" + j.data, "--progress", "--no-ensure-shutdown"}
	if j.NoSync {
		args = append(args, "--no-sync")
	}
	report, free := j.Progress, sync.OnceFunc(hidden.freeSpace)
	j.Progress = func(copied, total uint64) { // the first report follows the point after which nothing is undone
		if free(); report != nil {
			report(copied, total)
		}
	}
	out, err := j.leader.runClientProgram(ctx, "pg_rewind", "--source-server", args...)
	if j.Progress = report; err == nil {
		err = checkRewoundTo(out, d.branch)
	}
	switch {
	case err == nil:
	case rewindChangedNothing(out, j.major) && hidden.putBack(j.sync) == nil:
		return errors.Join(classifyRewindFailure(out, err), j.endRewind(j.restoreStandbySignal))
	default:
		return cannotRewind(err)
	}
	if err := j.checkLinkedDirsSurvived(spaces); err != nil {
		return err
	}
	if err := j.checkReplayAfterRewind(ctx, replay); err != nil {
		return err
	}
	// pg_rewind removes WAL files that the leader no longer has, but replay may start in them.
	if err := j.restoreWAL(uint64(d.branch) / j.segmentSize); err != nil {
		return err
	}
	if err := errors.Join(j.removeDiscardedTimelines(), j.truncateBranchSegment(d), j.markRewoundWAL(d), j.markBranchSegment(d)); err != nil {
		return err
	}
	return j.endRewind(j.writeStandbyConfig)
}

// rewoundTo matches the branch point in the output of pg_rewind.
var rewoundTo = regexp.MustCompile(`servers diverged at WAL location (\S+) `)

// checkRewoundTo checks that pg_rewind has undone all changes after the branch point. It finds that
// point in its own way, and reports success even if it began too late.
func checkRewoundTo(output string, branch lsn.LSN) error {
	if m := rewoundTo.FindStringSubmatch(output); m != nil && !strings.Contains(output, "no rewind required") {
		if at, err := lsn.Parse(m[1]); err == nil && at <= branch {
			return nil
		}
	}
	return fmt.Errorf("pg_rewind did not detect that the server has diverged at %v", branch)
}

// removeDiscardedTimelines removes the segments that pg_rewind leaves of timelines outside the leader's history.
// A later promotion can reuse such a number, and the server would then replay its own segment.
func (j *job) removeDiscardedTimelines() error {
	files, err := os.ReadDir(j.path("pg_wal"))
	for _, f := range files {
		isLeaders := func(s timelineSpan) bool { return s.id == parseTimelineOfFile(f.Name()) }
		if _, isSegment := parseSegmentName(f.Name(), j.segmentSize); isSegment && !slices.ContainsFunc(j.leader.history, isLeaders) {
			err = errors.Join(err, os.Remove(j.path("pg_wal/"+f.Name())))
		}
	}
	return errors.Join(err, j.sync(j.path("pg_wal")))
}

// truncateBranchSegment removes the discarded WAL that pg_rewind leaves in the old timeline's last segment.
// The server would replay it if it could not get the leader's version of that segment at once.
func (j *job) truncateBranchSegment(d divergence) error {
	name, ok := j.findBranchSegment(d)
	if !ok {
		return nil
	}
	return j.zeroFileFrom(j.path("pg_wal/"+name), uint64(d.branch)%j.segmentSize)
}

// findBranchSegment returns the server's segment in which the leader left the common timeline, if there is one.
func (j *job) findBranchSegment(d divergence) (name string, ok bool) {
	if !slices.ContainsFunc(j.leader.history, func(s timelineSpan) bool { return s.id == d.commonTimeline && s.end == d.branch }) {
		return "", false // the leader has gone on with that timeline, so the segment is its own
	}
	name = formatSegmentName(d.commonTimeline, uint64(d.branch)/j.segmentSize, j.segmentSize)
	_, err := os.Stat(j.path("pg_wal/" + name))
	return name, !errors.Is(err, os.ErrNotExist)
}

// rewindChangedNothing reports whether the output of pg_rewind --progress shows that it ended before
// its first write. The known versions announce the amount to copy before they write.
func rewindChangedNothing(output string, major int) bool {
	return major <= 18 && !strings.Contains(output, "need to copy")
}

// sourceFailure matches the errors of pg_rewind that concern its connection to the leader.
var sourceFailure = regexp.MustCompile(`(?m)(error|fatal): .*(connect|query|could not (fetch|clear|prepare)|(from|to) server)`)

// unreadableOnSource matches the leader's error, in any language, for a directory such as root's lost+found.
var unreadableOnSource = regexp.MustCompile(`could not fetch file list: \S+:  `)

// classifyRewindFailure decides whether a pg_rewind that changed nothing is worth repeating.
func classifyRewindFailure(output string, err error) error {
	if sourceFailure.MatchString(output) && (!unreadableOnSource.MatchString(output) || strings.Contains(output, "server closed the connection")) {
		return err
	}
	return cannotRewind(err)
}

// writeStandbyConfig writes postgresql.auto.conf and standby.signal in the given data directory, so
// that the server follows the leader when it starts.
func (j *job) writeStandbyConfig(data string) error {
	conf, err := os.ReadFile(filepath.Join(data, autoConf))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	text := buildStandbyAutoConf(string(conf), j.upstream.String(), j.leader.slot)
	for _, line := range j.raisedSettings {
		text += line + "\n"
	}
	if err := j.writeFile(filepath.Join(data, autoConf), []byte(text)); err != nil {
		return err
	}
	if err := errors.Join(j.markRejoined(data), os.RemoveAll(filepath.Join(data, "recovery.signal"))); err != nil {
		return err
	}
	if err := j.writeFile(filepath.Join(data, "standby.signal"), nil); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(data, otherWALGuard))
}
