package agent

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// serverState is the state of the local server. It comes from files and /proc, so it is available
// even if the server is suspended or has no free connection.
type serverState struct {
	dir    directory
	pid    int    // the postmaster's process ID; 0 if the server is stopped
	system uint64 // the system identifier; 0 if the control file is unreadable
	// writable is set if the server is out of recovery or is starting as a leader, or if backends of
	// such a server have outlived their postmaster.
	writable bool
	ready    bool   // the server accepts connections
	stopping bool   // it is shutting down
	clean    bool   // the server was shut down cleanly
	timeline uint32 // the newest timeline that has WAL; set unless the server runs in recovery
	// checkpointTimeline is the timeline of the latest checkpoint; 0 if the control file is unreadable.
	checkpointTimeline uint32
	noCheckpointOn     uint32 // see rejoiner.PromotionRecord
	// becomesLeader is set while a writable server starts, recovers or ends its promotion. It cannot be guarded without a
	// stop: it may not have looked for standby.signal yet, and with that file it would pass for a follower.
	becomesLeader bool
	// shutDownLSN is the start of the shutdown checkpoint of a leader that has written one. The server
	// may still be sending and archiving WAL.
	shutDownLSN lsn.LSN

	// lostSignalOn is the newest timeline of a running follower that has no standby.signal, or 0. A promotion
	// begins its timeline before it removes that file.
	lostSignalOn uint32

	wasFollower       bool // the server last ran in recovery
	singleUser        bool // pid is a server in single-user mode
	hasStandbySignal  bool
	hasRecoverySignal bool
	hasPromoteSignal  bool
	isRestoring       bool // the data directory is a backup that an operator is restoring
}

// isStoppedLeader reports whether the server is a stopped leader without its guard.
func (s serverState) isStoppedLeader() bool {
	return s.pid == 0 && s.system != 0 && !s.wasFollower && !s.hasStandbySignal && !s.isRestoring
}

// isGuardedNonWriter reports whether the server is known to accept no writes, also after a restart. Only the control
// file tells a running follower from a guarded leader.
func (s serverState) isGuardedNonWriter() bool {
	return !s.writable && s.hasStandbySignal && (s.pid == 0 || s.system != 0)
}

// isProcessOne reports whether the server is the first process of its PID namespace. The kernel discards
// SIGSTOP for that process without an error, and ends all others when it exits.
func (s serverState) isProcessOne() bool { return s.pid == 1 }

func (s serverState) runsAsFollower() bool {
	return s.pid != 0 && !s.writable && !s.stopping && s.hasStandbySignal
}

// Values of DBState in PostgreSQL's pg_control.h.
const (
	controlShutDown           = 1
	controlShutDownInRecovery = 2
	controlInCrashRecovery    = 4
	controlInArchiveRecovery  = 5
	controlInProduction       = 6
)

func readServerState(data string) (s serverState) {
	// The lock file is read first. Once it says "ready", the control file shows the current role.
	lock := readLockFile(data)
	pid, status := parseLockFile(string(lock))
	if s.dir = identifyDirectory(data); s.dir.isServerProcess(pid) {
		s.pid, s.ready, s.stopping = pid, status == "ready", status == "stopping"
		s.singleUser = strings.HasPrefix(string(lock), "-")
	}
	signal, err := os.Stat(filepath.Join(data, guardFile))
	s.hasStandbySignal = err == nil
	promote, err := os.Stat(filepath.Join(data, promoteSignalFile))
	s.hasPromoteSignal = err == nil && !promote.IsDir()
	// Beside the empty standby.signal of an ordinary follower, recovery.signal has no effect.
	_, err = os.Stat(filepath.Join(data, recoverySignalFile))
	s.hasRecoverySignal = err == nil
	s.isRestoring = s.hasRecoverySignal && (!s.hasStandbySignal || signal.Size() > 0) || rejoiner.HasForeignBackupLabel(data)

	control := readControlFile(data)
	s.system, s.clean = control.system, control.state == controlShutDown || control.state == controlShutDownInRecovery
	s.checkpointTimeline = control.checkpointTimeline
	s.wasFollower = s.pid == 0 && (control.state == controlShutDownInRecovery || control.state == controlInArchiveRecovery)
	if control.state == controlShutDown && (s.pid == 0 || s.stopping) && control == readControlFile(data) { // a read can overlap with the write
		s.shutDownLSN = control.checkpoint
	}
	if s.pid != 0 {
		leads := control.state == controlInProduction && (s.ready || s.stopping) && !(s.ready && s.hasStandbySignal && awaitsWALWriter(s.pid))
		starting := status == "starting" || status == "" && !s.singleUser // loading libraries or a TLS key can take long
		recovers := starting || s.ready && control.state == controlInCrashRecovery
		s.writable = leads || recovers && !s.hasStandbySignal && !s.isRestoring
		s.becomesLeader = s.writable && (starting || s.ready && !s.hasStandbySignal && awaitsWALWriter(s.pid))
	} else {
		s.writable = control.state == controlInProduction && status != "" && status != "starting" && hasOrphanedBackends(s.dir, lock)
	}
	if s.writable || s.pid == 0 || s.stopping || s.singleUser {
		s.timeline = findNewestTimeline(data)
	} else if s.ready && control.state == controlInArchiveRecovery && !s.hasStandbySignal && !s.isRestoring {
		s.lostSignalOn = findNewestTimeline(data)
	}
	return s
}

func readLockFile(data string) []byte {
	lock, _ := os.ReadFile(filepath.Join(data, "postmaster.pid")) // missing if the server is stopped
	return lock
}

func isLockFileReady(data string) bool {
	_, status := parseLockFile(string(readLockFile(data)))
	return status == "ready"
}

func isLockFileFromThisBoot(data string) bool {
	var system syscall.Sysinfo_t
	st, err := os.Stat(filepath.Join(data, "postmaster.pid"))
	return err == nil && (syscall.Sysinfo(&system) != nil || time.Since(st.ModTime()) < time.Duration(system.Uptime)*time.Second)
}

// awaitsWALWriter reports whether the postmaster has begun recovery, and has not seen it succeed. After a
// backend's crash, its files show a leader until recovery has read some WAL, which restore_command may prevent.
func awaitsWALWriter(postmaster int) bool {
	has := func(kind string) bool { return pgproc.FindAuxiliary(postmaster, kind) != 0 }
	return !has("walwriter") && (has("startup") || has("background writer"))
}

// hasOrphanedBackends reports whether processes remain of the dead postmaster that wrote lock. It
// reads the lock file again, because they might belong to a new postmaster.
func hasOrphanedBackends(dir directory, lock []byte) bool {
	return slices.ContainsFunc(dir.findServerProcesses(), dir.isOrphan) && string(readLockFile(dir.path)) == string(lock)
}

// parseLockFile returns the process ID and the status line of postmaster.pid (pidfile.h). The status
// is "" in single-user mode, and until the postmaster has written it.
func parseLockFile(text string) (pid int, status string) {
	lines := strings.Split(text, "\n")
	pid, _ = strconv.Atoi(strings.TrimPrefix(lines[0], "-")) // 0 for a damaged file
	if len(lines) > 7 {
		status = strings.TrimSpace(lines[7])
	}
	return pid, status
}

// controlFile holds fields at the start of pg_control, whose offsets are the same in
// every supported version.
type controlFile struct {
	system             uint64
	state              uint32
	checkpoint         lsn.LSN
	checkpointTimeline uint32
}

// readControlFile returns zeros if it cannot read the file.
func readControlFile(data string) controlFile {
	f, err := os.Open(filepath.Join(data, "global", "pg_control"))
	if err != nil {
		return controlFile{}
	}
	defer f.Close()
	var head [52]byte
	if _, err := io.ReadFull(f, head[:]); err != nil {
		return controlFile{}
	}
	order := binary.NativeEndian
	return controlFile{order.Uint64(head[:]), order.Uint32(head[16:]), lsn.LSN(order.Uint64(head[32:])), order.Uint32(head[48:])}
}

// findNewestTimeline returns the highest timeline that has a WAL segment, or 1. For a leader that is
// its own timeline. A history file proves nothing, because it may come from the archive.
func findNewestTimeline(data string) uint32 {
	newest := uint32(1)
	dir, err := os.Open(filepath.Join(data, "pg_wal"))
	if err != nil {
		return newest
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0) // a lower timeline can only cause a fence
	for _, name := range names {
		if len(name) == pgops.SegmentNameLength {
			timeline, _ := strconv.ParseUint(name[:8], 16, 32) // 0 for other files
			newest = max(newest, uint32(timeline))
		}
	}
	return newest
}

// lockDataDir keeps a second agent from managing the same data directory, until the result is
// closed. The lock is an abstract socket, because a base backup replaces the directory.
// It waits briefly, because a child of the previous agent shares the socket until it reaches exec.
func lockDataDir(data string) (io.Closer, error) {
	name := fmt.Sprintf("@lsnproxy-agent-%x", sha256.Sum256([]byte(data)))
	lock, err := net.Listen("unix", name)
	for until := time.Now().Add(2 * time.Second); errors.Is(err, syscall.EADDRINUSE) && time.Now().Before(until); {
		time.Sleep(10 * time.Millisecond)
		lock, err = net.Listen("unix", name)
	}
	if err != nil {
		return nil, fmt.Errorf("another agent seems to manage %s: %w", data, err)
	}
	return lock, nil
}

// conninfoFor returns the connection string for the node with the given address.
func (a *agent) conninfoFor(address string) (pgops.Conninfo, error) {
	name, host, port, err := servers.SplitAddress(address)
	c := a.conninfo.WithHost(name, port)
	if host != name {
		c = append(c, pgops.Keyword{Name: "hostaddr", Value: host})
	}
	return c, err
}

// connect opens a connection to a node. replication is the startup parameter of that name, or "".
func (a *agent) connect(ctx context.Context, address, replication string) (*pgx.Conn, error) {
	return a.connectAs(ctx, agentproto.ApplicationName, address, replication)
}

// connectAs is like connect, with the given application_name.
func (a *agent) connectAs(ctx context.Context, name, address, replication string) (*pgx.Conn, error) {
	c, err := a.conninfoFor(address)
	if err != nil {
		return nil, err
	}
	return pgops.Connect(ctx, c, name, replication)
}
