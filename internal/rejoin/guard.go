package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// A rejoin can be killed at any moment, and anything may then try to start the server. The server
// must start as a follower with consistent data, or not at all. standby.signal ensures that, except
// in two steps. Each of them first makes a change that PostgreSQL refuses to start with.

// recoveryGuard is in postgresql.auto.conf during crash recovery in single-user mode, which does not
// allow standby.signal. A postmaster cannot start without its hba_file; single-user mode ignores it.
const recoveryGuard = "\nhba_file = '/lsnproxy rejoin was interrupted, run it again'\n"

// rewindGuard precedes the version in PG_VERSION while pg_rewind runs. pg_rewind replaces or removes
// every other file. PostgreSQL quotes the text when it refuses to start.
const rewindGuard = "0-lsnproxy-rejoin-was-interrupted-"

// otherWALGuard is a file in a former primary that may have other WAL than the leader under the same timeline and LSNs, now
// or later. As a follower it could stream by chance, and a later rejoin would see only the streamed WAL. PostgreSQL
// refuses to start beside a file of this name, whatever its options are.
const otherWALGuard = "recovery.conf"

const otherWALGuardText = `# lsnproxy rejoin has found that this server may have other WAL than the leader, so it must not start as a follower.
# To make it one, run lsnproxy rejoin again. To use its own data instead, see "Errors" in docs/rejoin.md.
`

// suspendedGuard is the name of otherWALGuard while recoveryGuard stands in for it. Single-user mode refuses the file too.
const suspendedGuard = OwnFilePrefix + "suspended"

// suspendedSignal is the name of standby.signal during that time. The agent's state in it must outlast a killed rejoin.
const suspendedSignal = OwnFilePrefix + "suspended-signal"

// findDivergenceAndGuard is like findDivergence, and writes otherWALGuard if the result calls for it.
func (j *job) findDivergenceAndGuard(ctx context.Context) (divergence, error) {
	d, err := j.findDivergence(ctx)
	if err == nil || needsBackup(err) {
		err = cmp.Or(j.compareBacklog(ctx, &d), err)
	}
	// A recorded leader that only cannot be compared must be able to start: the next failover may wait for it.
	uncompared := needsBackup(err) && j.LedTimeline == 0
	// Without an agent's record, nothing would notice that a start has skipped the server's WAL.
	maySkip := d.last.end > d.branch && d.control.checkpointTimeline < d.commonTimeline && j.readPromotionRecord().NoCheckpointOn == 0
	if j.wasLeader && (d.differs || uncompared || maySkip && !d.control.isFollower()) {
		err = cmp.Or(j.writeOtherWALGuard(), err)
	}
	return d, err
}

// writeOtherWALGuard leaves no guard in a server that someone has started, because its backups would not start.
func (h *localServer) writeOtherWALGuard() error {
	path := h.path(otherWALGuard)
	writeErr := os.WriteFile(path, []byte(otherWALGuardText), FileMode(h.data))
	if err := h.checkStillStopped(); err != nil {
		return errors.Join(err, os.RemoveAll(path))
	}
	if _, err := os.Stat(path); err != nil { // a full disk leaves the file empty, which also prevents a start
		return cmp.Or(writeErr, err)
	}
	return errors.Join(h.chown(path), h.sync(h.data))
}

func (h *localServer) renameIfPresent(from, to string) error {
	if err := os.Rename(h.path(from), h.path(to)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// restoreStandbySignal writes standby.signal as it was before the rejoin. The agent stores its state
// in that file. The result is a regular file, because pg_rewind fails on the agent's link.
func (h *localServer) restoreStandbySignal(data string) error {
	return h.writeFile(filepath.Join(data, "standby.signal"), h.standbySignal)
}

// recoverFromCrash replays all WAL and shuts down cleanly, without accepting connections.
func (h *localServer) recoverFromCrash(ctx context.Context, c controlData) error {
	conf, err := os.ReadFile(h.path(autoConf))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := h.writeFile(h.path(autoConf), append(conf, recoveryGuard...)); err != nil {
		return err
	}
	err = errors.Join(h.renameIfPresent(otherWALGuard, suspendedGuard), os.RemoveAll(h.path("recovery.signal")), h.renameIfPresent("standby.signal", suspendedSignal))
	if err != nil {
		return errors.Join(err, h.removeRecoveryGuard())
	}
	args := append([]string{"--single", "-D", h.startDir}, h.serverArgs(h.options...)...)
	_, err = h.runProgram(ctx, "postgres", append(args,
		"-c", "wal_keep_size=1000000000", // the checkpoints must not remove WAL that pg_rewind reads
		"-c", "wal_log_hints="+c.fields["wal_log_hints setting"], // pg_rewind must see how the WAL was written
		"template1")...)
	if err != nil {
		err = cannotRewind(fmt.Errorf("crash recovery failed: %w", err))
	}
	return errors.Join(err, h.removeRecoveryGuard())
}

// removeRecoveryGuard replaces recoveryGuard, if it is present, with the files that it stands in for.
func (h *localServer) removeRecoveryGuard() error {
	conf, _ := os.ReadFile(h.path(autoConf)) // the file is optional
	if !strings.Contains(string(conf), recoveryGuard) {
		return nil
	}
	if err := errors.Join(h.renameIfPresent(suspendedGuard, otherWALGuard), h.renameIfPresent(suspendedSignal, "standby.signal")); err != nil {
		return err
	}
	_, err := os.Stat(h.path("standby.signal"))
	if err != nil { // an earlier release deleted the file
		err = h.restoreStandbySignal(h.data)
	}
	if err := errors.Join(err, h.sync(h.data)); err != nil {
		return err
	}
	return h.writeFile(h.path(autoConf), []byte(strings.ReplaceAll(string(conf), recoveryGuard, "")))
}

// beginRewind marks the data directory as inconsistent, and moves the server's own files out of
// pg_rewind's reach.
func (j *job) beginRewind() error {
	mark := func() error {
		if err := j.checkStillStopped(); err != nil {
			return err
		}
		j.inconsistent = true
		return j.writeRewindGuard(j.data)
	}
	if _, err := os.Stat(j.savedFilesDir()); err == nil {
		return mark() // an interrupted attempt has saved them
	}
	return j.saveServerSpecificFiles(mark)
}

// endRewind undoes beginRewind. The data files must be consistent again. The given function
// configures the data directory before the server is allowed to start.
func (j *job) endRewind(configure func(data string) error) error {
	if err := j.copyServerSpecificFiles(j.savedFilesDir(), j.data); err != nil {
		return err
	}
	if err := configure(j.data); err != nil {
		return err
	}
	return j.removeRewindGuard()
}

func (j *job) writeRewindGuard(data string) error {
	return j.writeFile(filepath.Join(data, "PG_VERSION"), []byte(rewindGuard+strconv.Itoa(j.major)+"\n"))
}

// removeRewindGuard first discards the saved files, so that a rejoin never leaves them without the guard.
func (j *job) removeRewindGuard() error {
	if err := j.discardSavedFiles(); err != nil {
		return err
	}
	if err := j.writeFile(j.path("PG_VERSION"), []byte(strconv.Itoa(j.major)+"\n")); err != nil {
		return err
	}
	j.inconsistent = false
	return nil
}

// isInterrupted reports whether a rewind or a base backup may have left the data directory inconsistent. If someone
// has replaced rewindGuard since, it also returns an error: only that person knows whether the directory was rebuilt.
func (h *localServer) isInterrupted() (bool, error) {
	if version, _ := os.ReadFile(h.path("PG_VERSION")); strings.HasPrefix(string(version), rewindGuard) {
		return true, nil
	}
	_, err := os.Stat(h.savedFilesDir())
	switch {
	case errors.Is(err, os.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}
	return true, fmt.Errorf("%[1]s is left from an interrupted rewind: if %[2]s has been rebuilt since, move %[1]s away; otherwise put %[3]s before the number in PG_VERSION",
		h.workDir(), h.data, rewindGuard)
}

// ForgetInterruptedRewind is for a server that accepts connections. No such server has rewindGuard, so files
// that a rewind has saved are from a data directory that has been rebuilt since.
func (r *Rejoin) ForgetInterruptedRewind() error {
	h, err := r.findDataDir()
	if err != nil {
		return err
	}
	if interrupted, err := h.isInterrupted(); !interrupted {
		return err
	}
	return r.withLock(func() error {
		if !h.isRunning() {
			return nil
		}
		return h.setAsideSavedFiles()
	})
}

// setAsideSavedFiles clears the work directory of what an interrupted rewind has saved. The configuration
// files are kept, because they may be the only copy.
func (h *localServer) setAsideSavedFiles() error {
	if _, err := os.Stat(h.savedFilesDir()); err != nil {
		return nil
	}
	if err := os.RemoveAll(h.savedWALDir()); err != nil {
		return err
	}
	aside := h.data + ".config-" + time.Now().UTC().Format(timestampLayout)
	h.Log.Warn("keeping the configuration files that an interrupted rewind has left", "directory", aside)
	return os.Rename(h.savedFilesDir(), aside)
}
