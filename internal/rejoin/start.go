package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// startAndAwaitStreaming starts the server and waits until it has received the leader's current
// WAL.
func (j *job) startAndAwaitStreaming(ctx context.Context, options string) error {
	end, err := j.leader.findWALToReceive(ctx)
	if err != nil {
		return err
	}
	var since time.Time
	var otherSender int // the slot's user while this server is stopped
	if err := j.leader.conn.QueryRow(ctx, "SELECT clock_timestamp(), COALESCE((SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1), 0)",
		j.leader.slot).Scan(&since, &otherSender); err != nil {
		return err
	}
	if err := j.MayGoOn(); err != nil {
		return err
	}
	if err = j.startServer(ctx, options); err == nil {
		if delay, err := j.readSetting(ctx, "recovery_min_apply_delay"); err == nil && delay != "0" {
			j.Log.Info("the server runs, and streams from the leader once its recovery_min_apply_delay has passed", "data", j.Data)
			return nil
		}
		replayed, slotChecked := j.watchReplay(), time.Time{}
		err = j.waitWhileProgressing(ctx, func() (bool, progress, error) {
			if !j.isRunning() {
				return false, progress{}, errors.New("it has stopped")
			}
			if j.hasArchive && time.Since(slotChecked) >= slotInterval {
				slotChecked = time.Now()
				if lost, err := j.leader.renewLostSlot(ctx); err != nil { // the server's attempt to stream may hold it for a moment
					j.Log.Warn("could not check or recreate the replication slot", "error", err)
				} else if lost { // the new slot's LSN must not pass for one that the server has received
					end, err = j.leader.findWALToReceive(ctx)
					return false, progress{segments: replayed()}, err
				}
			}
			at, err := j.receivedLSN(ctx, since, otherSender)
			return at >= end, progress{at, replayed()}, err
		})
	}
	if err == nil {
		j.Log.Info("the server is streaming from the leader", "data", j.Data, "leader", j.leader.info.Get("host"), "slot", j.leader.slot)
		return nil
	}
	if j.isRunning() { // otherwise an operator may be working on its files, so no copy may replace them
		if next, segmentErr := j.firstNeededSegment(ctx); segmentErr == nil && j.leader.lacksWALFrom(ctx, next, j.segmentSize) {
			return errWALRemoved
		}
	}
	return fmt.Errorf("the server is not streaming from the leader: %w", err)
}

// findWALToReceive returns the end of a new WAL record. If the role may not write one, the end of the leader's WAL must do,
// because the server is stopped already and synchronous commits may wait for it.
func (s *leaderConn) findWALToReceive(ctx context.Context) (lsn.LSN, error) {
	end, err := pgops.ForceFlush(ctx, s.conn)
	if pgops.IsPermissionDenied(err) {
		return s.queryFlushLSN(ctx)
	}
	return end, err
}

// startServer starts the server with the given command-line options, or else its previous ones, and
// waits until it accepts connections, or streams and has nothing left to replay.
func (h *localServer) startServer(ctx context.Context, options string) error {
	if err := h.killOrphans(ctx); err != nil {
		return err
	}
	if options == "" {
		options = shellQuote(h.options)
	}
	dir, args := h.startDir, h.serverArgs()
	if h.isOtherDataDir(dir) { // pg_ctl would ignore data_directory, and wait for a postmaster.pid there
		dir, args = h.data, append([]string{"-D", dir}, args...) // the server takes the last -D
	}
	options = strings.TrimSpace(shellQuote(args) + " " + options)
	log := h.logFile()
	if st, err := os.Stat(log); err == nil {
		h.logOffset = st.Size()
	}
	// pg_ctl gets a practically unlimited timeout; waitWhileProgressing decides when to give up.
	ctx, cancel := context.WithCancel(ctx)
	ended, err := make(chan struct{}), error(nil)
	defer func() { cancel(); <-ended }()
	go func() {
		defer close(ended)
		DropServicePriority()
		err = h.runAsServer(ctx, listOOMVariables(os.Environ(), h.serverEnvironment()), "pg_ctl", "start", "-D", dir, "-w", "-t", "1000000", "-l", log, "-o", options)
		if err == nil && !h.isRunning() { // PostgreSQL 18's pg_ctl takes a follower's failed start for a recovery target's shutdown
			err = errors.New("it has ended during its start")
		}
	}()
	h.warnOfUnsetVariables(ctx) // it runs programs, for which the start should not wait
	replayed := h.watchReplay()
	failure := h.waitWhileProgressing(ctx, func() (bool, progress, error) {
		select {
		case <-ended:
			return true, progress{}, err
		default:
			return false, progress{segments: replayed()}, nil
		}
	})
	if errors.Is(failure, errNoProgress) && pgproc.IsStreaming(h.postmasterPID()) {
		if control, err := h.readControlData(ctx); err != nil || control.awaitsEndOfBackup() {
			return failure
		}
		h.Log.Warn("the server streams, but accepts no connections yet; a transaction with many subtransactions on the leader causes that until it ends", "data", h.data)
		return nil
	}
	return failure
}

// watchReplay returns a function that says how many WAL segments the server has been seen to ask for.
// The process title itself also changes while the server tries one segment again and again.
func (h *localServer) watchReplay() func() int {
	seen := make(map[string]bool)
	return func() int {
		if segment := pgproc.ParseSegment(h.processTitle("startup")); segment != "" {
			seen[segment] = true
		}
		return len(seen)
	}
}

// DropServicePriority gives the calling goroutine a thread of normal priority if systemd has raised
// this process's priority, so that a server started from it does not inherit that. The thread ends
// with the goroutine.
func DropServicePriority() {
	const normal = 20 // the system call returns 20 minus the nice value
	if priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, 0); err == nil && priority > normal && os.Getenv("INVOCATION_ID") != "" {
		runtime.LockOSThread()
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, syscall.Gettid(), 0) // lowering a priority needs no privilege
	}
}

// progress is how far a starting server has come.
type progress struct {
	received lsn.LSN // 0 between its attempts to stream; a new slot shows a higher LSN until the server's first reply
	segments int     // see watchReplay
}

var errNoProgress = errors.New("no progress")

// waitWhileProgressing polls the given function until it returns true. It fails if that function
// fails, or if the server makes no progress for longer than the configured timeout.
func (h *localServer) waitWhileProgressing(ctx context.Context, done func() (bool, progress, error)) error {
	last, changed := progress{}, time.Now()
	for {
		yes, now, err := done()
		if err == nil && yes {
			return nil
		}
		if now.received = cmp.Or(now.received, last.received); now != last {
			last, changed = now, time.Now()
		}
		if err == nil && time.Since(changed) > h.Timeout {
			err = fmt.Errorf("%w for %v", errNoProgress, h.Timeout)
		}
		if err != nil {
			return fmt.Errorf("%w; last message in %s: %s", err, h.logFile(), h.lastLoggedError())
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// processTitle returns the title of the postmaster's child process of the given kind, such as
// "startup", or "" if there is none.
func (h *localServer) processTitle(kind string) string {
	return pgproc.ReadTitle(pgproc.FindAuxiliary(h.postmasterPID(), kind))
}

// ServerLogFile is the file in the data directory for the output of a server that lsnproxy starts.
const ServerLogFile = "rejoin.log"

// logFile returns the log file to start the server with: Debian's for a Debian cluster, otherwise
// ServerLogFile.
func (h *localServer) logFile() string {
	if cluster, ok := strings.CutPrefix(filepath.Dir(h.config), "/etc/postgresql/"); ok {
		path := "/var/log/postgresql/postgresql-" + strings.ReplaceAll(cluster, "/", "-") + ".log"
		if f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0); err == nil {
			_ = f.Close()
			return path
		}
	}
	return h.path(ServerLogFile)
}

var errorLine = regexp.MustCompile(`(?m)^.*(FATAL|PANIC|ERROR): .*$`)

// lastLoggedError returns the last error that the server has logged since it was started, or else
// the last line of its log.
func (h *localServer) lastLoggedError() string {
	path, from := h.logFile(), h.logOffset
	// With the logging collector, messages go to the file named in current_logfiles.
	if now, err := os.ReadFile(h.path("current_logfiles")); err == nil {
		if _, name, ok := strings.Cut(strings.TrimSpace(lastLine(string(now))), " "); ok {
			if path, from = name, 0; !filepath.IsAbs(name) {
				path = h.path(name)
			}
		}
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return findLastError(string(text[min(int(from), len(text)):]))
}

// findLastError skips the refusals of connections during a start, which would hide the cause of its failure.
func findLastError(log string) string {
	for _, line := range slices.Backward(errorLine.FindAllString(log, -1)) {
		if !strings.Contains(line, "FATAL:  the database system is ") {
			return line
		}
	}
	return lastLine(log)
}

var walReceiverTitle = regexp.MustCompile(`walreceiver streaming ([0-9A-F]+/[0-9A-F]+)`)

// receivedLSN returns how far the server has received WAL. It uses the server's replication slot
// or, without a slot, the process title of its WAL receiver. If update_process_title is off, it
// reads pg_stat_replication, which needs privileges, and considers only connections opened after
// the given time. The slot does not count while the process otherSender uses it.
func (j *job) receivedLSN(ctx context.Context, since time.Time, otherSender int) (lsn.LSN, error) {
	if m := walReceiverTitle.FindStringSubmatch(j.processTitle("walreceiver")); m != nil && j.leader.slot == "" {
		return lsn.Parse(m[1])
	}
	var text string
	err := j.leader.conn.QueryRow(ctx, `SELECT COALESCE(CASE WHEN $1 <> ''
 THEN (SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = $1 AND active_pid <> $4)
 ELSE (SELECT max(flush_lsn) FROM pg_stat_replication WHERE state = 'streaming' AND backend_start > $2 AND application_name = $3)
 END, '0/0')::text`, j.leader.slot, since, j.standbyName, otherSender).Scan(&text)
	if err != nil {
		return 0, err
	}
	return lsn.Parse(text)
}
