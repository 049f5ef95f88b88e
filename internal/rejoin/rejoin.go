package rejoin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// Rejoin holds the options for turning a former leader, or a follower that has diverged or fallen
// too far behind, into a follower of the current leader. It works on files, so it must run on the
// server's host as the server's operating system user.
//
// The server keeps its own configuration, whichever file holds it: name, port, listen addresses,
// certificates, replication slot and tablespace locations. Only the data comes from the leader.
type Rejoin struct {
	Data   string // the server's data directory
	Source string // connection string of the leader, for pg_rewind and for replication
	Bin    string // directory of PostgreSQL's programs
	Slot   string // replication slot to stream from; "" means the server's primary_slot_name, if any
	Log    *slog.Logger

	// Config is the server's configuration file. If it is empty, Rejoin tries the file that the
	// server last ran with, then the data directory, then Debian's location.
	Config string

	// Unattended means that no operator has asked for this work. If the configuration file of the last start is
	// missing or invalid, the data directory is then not assumed to have been moved or copied from beside it.
	// The zero value assumes that, because programs that use failover.Rejoin rely on it.
	Unattended bool

	// TablespaceMapping holds OLD=NEW pairs for tablespaces that the leader has and this server
	// lacks. The tablespace at OLD on the leader is created at NEW on this host.
	TablespaceMapping []string

	// Keep is how many old data directories to keep after base backups have replaced them. Zero
	// means one, and a negative value means none.
	Keep int

	// KeepAll overrides Keep: no old data directory is ever removed. A base backup that would need
	// its disk space is refused.
	KeepAll bool

	// DeleteRedundant lets a base backup delete a follower that has only fallen behind, even with KeepAll,
	// after the copy if its WAL was compared, and before it if space is short and another follower streams from the leader.
	DeleteRedundant bool

	// MayDiscard, if not nil, is asked about each commit that the leader lacks. Unless it allows all of
	// them, the rejoin ends with ErrRefused before it changes any data. Such a rejoin also refuses a
	// follower with a recovery target, and returns ErrMissingVolume instead of replacing lost files.
	MayDiscard func(DivergedCommit) bool

	// MayGoOn, if not nil, is asked before a base backup replaces the data directory, and before Follow
	// starts the server or stops it again. Its error ends the rejoin.
	MayGoOn func() error

	// CheckUnchanged, if not nil, is called before a base backup replaces the data directory, with the time at
	// which the backup began. The rejoin has not changed the server's files since. Its error ends the rejoin.
	CheckUnchanged func(since time.Time) error

	// LeaderTimeline, if not 0, is the timeline that the leader must be on. A server on another is not followed.
	LeaderTimeline uint32

	// LedTimeline is the timeline on which the proxies had recorded the server as their leader, or 0. Only that
	// one can join FinishedTimelines: a follower marks the WAL that it receives as archived.
	LedTimeline uint32

	// RunningArchiveMode is the archive_mode of the running server, or "". The configuration files may have another.
	RunningArchiveMode string

	// Progress, if not nil, is called about once a second during a copy, with sizes in bytes.
	Progress func(copied, total uint64)

	// Env holds all environment variables of the server and of its archive_command and restore_command.
	// If it is nil, a rejoin sets it from the running server. If it stays empty, they get this process's.
	Env []string

	// LockWait is how long to wait for another lsnproxy process that works on the data directory.
	LockWait time.Duration

	// Timeout is how long the starting server may go without progress. Zero means one minute.
	Timeout time.Duration

	// NoSync skips fsync, also in pg_rewind and pg_basebackup. It is meant for tests.
	NoSync bool

	// Command builds the command that runs a PostgreSQL program. If it is nil, exec.Command is
	// used.
	Command func(program string, args ...string) *exec.Cmd
}

// Run stops the server if it is running and configures it as a follower, without starting it. If
// pg_rewind cannot be used, a base backup of the leader replaces the data directory. The old
// directory is kept next to the new one if it may hold data that no other server has.
func (r *Rejoin) Run(ctx context.Context) error {
	return r.withJob(ctx, (*job).run)
}

// Follow works like Run, then starts the server with the given command-line options, and waits until it
// streams current WAL from the leader, unless it is a delayed standby. Empty options mean those that the server last ran with.
func (r *Rejoin) Follow(ctx context.Context, options string) error {
	return r.withJob(ctx, func(j *job, ctx context.Context) error { return j.follow(ctx, options) })
}

func (j *job) follow(ctx context.Context, options string) error {
	if err := j.checkKeepsVolumes(ctx); err != nil {
		return err
	}
	if err := j.run(ctx); err != nil {
		return err
	}
	if j.needsLoginVariables {
		j.Env = addLoginVariables(j.Env, os.Environ())
	}
	err := j.startAndAwaitStreaming(ctx, options)
	if !errors.Is(err, errWALRemoved) || j.copied {
		return err
	}
	// The leader removed the needed WAL after the rewind checked for it. Fall back to a base
	// backup.
	if err := j.MayGoOn(); err != nil {
		return err
	}
	if err := j.stop(ctx); err != nil {
		return err
	}
	if err := j.replaceWithBackup(ctx, err); err != nil {
		return j.addServerStateToError(err)
	}
	return j.startAndAwaitStreaming(ctx, options)
}

// ErrInterrupted means that a rewind or a base backup did not finish, so the server must not start
// until [Rejoin.Run] or [Rejoin.Follow] has succeeded.
var ErrInterrupted = errors.New("an earlier rejoin was interrupted, so the server must not be started until it has rejoined")

// Start starts the stopped server, and waits until it accepts connections. The options are passed
// on the server's command line; empty options mean those that the server last ran with. The server
// gets its own session and log file, so it outlives the caller. Start does not create
// standby.signal. It returns [ErrInterrupted] if [Rejoin.Interrupted] is true.
func (r *Rejoin) Start(ctx context.Context, options string) error {
	return r.withLock(func() error {
		if err := r.checkNotInterrupted(ctx); err != nil {
			return err
		}
		h, err := r.findServer(ctx)
		if err != nil {
			return err
		}
		if err := h.checkKeepsVolumes(ctx); err != nil {
			return err
		}
		return h.startServer(ctx, options)
	})
}

// PrepareStart cleans up as [Rejoin.Start] does, for a caller that starts the server in another way.
func PrepareStart(ctx context.Context, r *Rejoin) error {
	return r.withLock(func() error {
		err := r.checkNotInterrupted(ctx)
		if err == nil {
			_, err = r.cleanUpDataDir(ctx)
		}
		return err
	})
}

func (r *Rejoin) checkNotInterrupted(ctx context.Context) error {
	interrupted, err := r.Interrupted(ctx)
	if err == nil && interrupted {
		return ErrInterrupted
	}
	return err
}

// Interrupted reports whether an unfinished rewind or base backup forbids starting the server. It
// needs only the Data option, runs no program and changes nothing. An error beside true means that a rejoin is refused too.
func (r *Rejoin) Interrupted(context.Context) (bool, error) {
	data, err := resolveDataDir(r.Data)
	if err != nil {
		return false, err
	}
	return (&localServer{data: data}).isInterrupted()
}

func (r *Rejoin) setDefaults() {
	// A base backup renames the data directory, which may be the working directory.
	for _, path := range []*string{&r.Data, &r.Config, &r.Bin} {
		if abs := makeAbsolute(*path); abs != *path {
			*path = abs
		}
	}
	if r.Log == nil {
		r.Log = slog.New(slog.DiscardHandler)
	}
	if r.MayGoOn == nil {
		r.MayGoOn = func() error { return nil }
	}
	if r.CheckUnchanged == nil {
		r.CheckUnchanged = func(time.Time) error { return nil }
	}
	if r.Timeout <= 0 {
		r.Timeout = time.Minute
	}
	if r.Keep == 0 || r.KeepAll {
		r.Keep = 1
	}
}

// job is the state of one operation that turns the local server into a follower.
type job struct {
	*localServer
	leader *leaderConn

	walFormat
	hasArchive     bool           // the server has a restore_command
	archiveMode    string         // the server's archive_mode
	standbyName    string         // the server's application_name, as the leader will see it
	upstream       pgops.Conninfo // the primary_conninfo to write
	raisedSettings []string       // configuration lines that raise settings to the leader's values

	needsLoginVariables bool // upstream does not work with the server's variables

	copyReason error // if not nil, why a base backup is needed instead of a rewind
	rewound    bool  // the server's diverged WAL and commits are gone

	unmarked     map[string]uint64 // listUnmarkedSegments, before the server was stopped
	leftToServer []string          // the files that the server will archive itself as a follower
	unshared     []string          // the files that wait for the archiver, and that the leader may not share

	newDirLock *dirLock // the lock on the base backup that has replaced the data directory, or nil

	begun             bool   // see NotBegunError
	reserveAfterStop  bool   // the leader does not retain WAL for the server yet
	wasLeader         bool   // the server has been a leader since it last followed one
	keptDir           string // where the replaced data directory has been moved
	mayHaveUniqueData bool   // the data directory may hold data that no other server has
	uncompared        bool   // only the timeline histories show that the leader has the server's WAL
	copied            bool   // a base backup has replaced the data directory
	inconsistent      bool   // the data directory is partly rewritten, so the server must not start
}

// withJob is like runJob, and locks the data directory meanwhile.
func (r *Rejoin) withJob(ctx context.Context, do func(*job, context.Context) error) error {
	return r.withLock(func() error { return r.runJob(ctx, do) })
}

// NotBegunError is why a rejoin ended before it had compared the server's WAL with the leader's.
type NotBegunError struct{ error }

func (e NotBegunError) Unwrap() error { return e.error }

// runJob prepares a job and calls do with it. The context that do receives is canceled if the leader
// stops answering.
func (r *Rejoin) runJob(ctx context.Context, do func(*job, context.Context) error) (err error) {
	var j *job
	defer func() {
		if err != nil && (j == nil || !j.begun) {
			err = NotBegunError{err}
		}
	}()
	h, err := r.findServer(ctx)
	if err != nil {
		return err
	}
	if pgproc.EndsContainer(h.postmasterPID()) {
		return errEndsContainer
	}
	info, err := parseLeaderConninfo(r.Source)
	if err != nil {
		return fmt.Errorf("cannot follow the leader: %w", err)
	}
	ctx, stopWatching, err := watchLeader(ctx, info)
	if err != nil {
		return fmt.Errorf("cannot follow the leader: %w", err)
	}
	defer stopWatching()
	if j, err = r.newJob(ctx, h, info); err != nil {
		return addCancelCause(ctx, err)
	}
	defer j.close()
	return addCancelCause(ctx, do(j, ctx))
}

// newJob connects to the leader and runs every check that does not need the server to be stopped.
func (r *Rejoin) newJob(ctx context.Context, h *localServer, leader pgops.Conninfo) (*job, error) {
	if err := h.checkSharesDirs(h.findServerRoot()); err != nil {
		return nil, err
	}
	if err := h.checkProgram(ctx, "postgres", h.major); err != nil {
		return nil, err
	}
	control, err := h.readControlData(ctx)
	if err != nil {
		return nil, err
	}
	j := &job{localServer: h, walFormat: control.walFormat, mayHaveUniqueData: true, wasLeader: !control.isFollower()}
	command, err := h.readSetting(ctx, "restore_command")
	if err != nil {
		return nil, err
	}
	j.hasArchive = command != ""
	if j.archiveMode, err = h.readSetting(ctx, "archive_mode"); err != nil {
		return nil, err
	}
	conninfo, err := h.readSetting(ctx, "primary_conninfo")
	if err != nil {
		return nil, err
	}
	if err := h.checkWorkDirIsOurs(); err != nil {
		return nil, err
	}
	if err := h.mkdir(h.workDir()); err != nil {
		return nil, fmt.Errorf("could not create a work directory next to the data directory: %w", err)
	}
	j.leader, err = r.connectLeader(ctx, h, leader)
	if err != nil {
		j.removeWorkDir()
		return nil, fmt.Errorf("cannot follow the leader: %w", err)
	}
	if found := j.leader.history.current(); r.LeaderTimeline != 0 && found != r.LeaderTimeline {
		j.close()
		return nil, fmt.Errorf("cannot follow the leader: it is on timeline %d, but the proxies have recorded timeline %d", found, r.LeaderTimeline)
	}
	missingFiles := j.leader.checkLinkedDirsHaveData(ctx, h)
	mayReplace := r.MayDiscard == nil || h.interruptedRewind // only an operator knows whether the files are lost
	if missingFiles != nil && !(mayReplace && errors.Is(missingFiles, ErrMissingVolume)) {
		j.close()
		if errors.Is(missingFiles, ErrMissingVolume) { // a start would replay WAL into the empty directory, and hide that
			missingFiles = errors.Join(missingFiles, j.recordNeedForRejoin())
		}
		return nil, missingFiles
	}
	// With a new slot, a running follower would overwrite its last WAL segment before that is compared.
	if j.reserveAfterStop = control.isFollower() && h.isRunning(); j.reserveAfterStop {
		err = j.leader.checkSlotIsPossible(ctx)
	} else {
		err = j.leader.reserveWAL(ctx)
	}
	if err != nil {
		j.close()
		return nil, fmt.Errorf("cannot follow the leader: %w", err)
	}
	j.raisedSettings, err = j.leader.settingsToRaise(ctx, h)
	if err == nil && j.hasArchive {
		if found := h.checkArchivedTimeline(ctx, j.leader.history.current(), BriefArchiveCheck); errors.Is(found, ErrForeignWAL) {
			err = fmt.Errorf("%w, but first check that the source is not a former leader", found)
		}
	}
	if err != nil {
		j.close()
		return nil, err
	}
	j.copyReason, err = j.prepareNewTablespaces(ctx)
	if err != nil {
		j.close()
		return nil, fmt.Errorf("cannot follow the leader: %w", err)
	}
	if missingFiles != nil { // replay would create the tables again, with empty pages
		j.copyReason = errors.New("a tablespace or the WAL directory is empty")
	}
	if h.interruptedRewind {
		j.copyReason, j.inconsistent = errors.New("an earlier rewind was interrupted"), true
	}
	j.upstream = j.buildPrimaryConninfo(ctx, conninfo)
	j.standbyName = j.upstream.Get("application_name")
	if j.standbyName == "" {
		j.standbyName, err = h.readSetting(ctx, "cluster_name")
		if err != nil {
			j.close()
			return nil, err
		}
	}
	return j, nil
}

func (j *job) close() {
	j.removeWorkDir()
	j.leader.close()
	j.newDirLock.release()
}

// run stops the server and makes it a follower.
func (j *job) run(ctx context.Context) error {
	if err := j.checkNoOtherUser(); err != nil {
		return err
	}
	if j.MayDiscard != nil && !j.wasLeader && !j.interruptedRewind {
		if targets, err := j.listRecoveryTargets(ctx); err != nil {
			return err
		} else if len(targets) > 0 && targets[0] != targetTimeline {
			return fmt.Errorf("someone has set %s on the follower: remove it, or run lsnproxy rejoin on this host", targets[0])
		}
	}
	j.standbySignal, _ = os.ReadFile(j.path("standby.signal"))      // missing on a leader without an agent
	hasAgentsGuard := bytes.HasPrefix(j.standbySignal, []byte("{")) // other text is someone's comment
	j.wasLeader = j.wasLeader || hasAgentsGuard
	if err := j.disableRecoveryTargets(ctx); err != nil {
		return err
	}
	if j.wasLeader && !hasAgentsGuard {
		if err := j.recordNeedForRejoin(); err != nil {
			return err
		}
	}
	if st, err := os.Lstat(j.path("standby.signal")); err != nil || !st.Mode().IsRegular() {
		if err := j.restoreStandbySignal(j.data); err != nil {
			return err
		}
	}
	if err := j.removeAbandonedCopy(); err != nil {
		return err
	}
	j.unmarked = j.listUnmarkedSegments()
	if err := j.saveWAL(); err != nil {
		return err
	}
	if err := j.stop(ctx); err != nil {
		return err
	}
	if j.reserveAfterStop {
		if err := j.leader.reserveWAL(ctx); err != nil {
			return j.addServerStateToError(err)
		}
	}
	j.begun = true
	err := j.copyReason
	if err == nil {
		err = j.rewind(ctx)
	} else if !j.interruptedRewind {
		// Damaged WAL does not prevent a copy.
		if _, err := j.examineWAL(ctx); errors.Is(err, ErrRefused) || errors.Is(err, errBacklogNotKept) {
			return j.addServerStateToError(err)
		} else if err != nil && !needsBackup(err) {
			j.Log.Warn("could not look for WAL that is not archived", "error", err)
		}
	}
	if (j.copyReason != nil || needsBackup(err)) && ctx.Err() == nil {
		err = j.replaceWithBackup(ctx, err)
	}
	if err != nil {
		return j.addServerStateToError(err)
	}
	j.leader.slotCreated = false // the server uses the slot now, so do not drop it
	j.leader.warnIfStandbyNameInUse(ctx, j.standbyName)
	return os.RemoveAll(j.savedWALDir()) // if the start is interrupted, a later rejoin must not put that WAL back
}

// addServerStateToError adds to err the state in which the server was left.
func (j *job) addServerStateToError(err error) error {
	for _, running := range []error{errStarted, errHiddenServer} {
		if errors.Is(err, running) {
			return running
		}
	}
	if j.inconsistent {
		return fmt.Errorf("%w; the server is stopped and must not be started until it has rejoined: run the command again", err)
	}
	if j.rewound || j.copied {
		return fmt.Errorf("%w; the server is stopped, and has already been rewound or replaced", err)
	}
	return fmt.Errorf("%w; the server is stopped, and the data in %s is unchanged", err, j.data)
}
