package agent

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// serverState is the state of the local server. It comes from files and /proc, so it is available
// even if the server is suspended or has no free connection.
type serverState struct {
	pid    int    // the postmaster's process ID; 0 if the server is stopped
	system uint64 // the system identifier; 0 if the control file is unreadable
	// writable is set if the server is out of recovery, or if backends of such a server have
	// outlived their postmaster.
	writable bool
	ready    bool   // the server accepts connections
	clean    bool   // the server was shut down cleanly
	timeline uint32 // the newest timeline that has a history file; set unless the server runs in recovery

	hasStandbySignal bool
	isRestoring      bool // the data directory is a backup that an operator is restoring
}

// isStoppedLeader reports whether the server is stopped and would accept writes if it were started.
func (s serverState) isStoppedLeader() bool {
	return s.pid == 0 && s.system != 0 && !s.hasStandbySignal && !s.isRestoring
}

// Values of DBState in PostgreSQL's pg_control.h.
const (
	controlShutDown           = 1
	controlShutDownInRecovery = 2
	controlInProduction       = 6
)

func readServerState(data string) (s serverState) {
	// The lock file is read first. Once it says "ready", the control file shows the current role.
	lock, _ := os.ReadFile(filepath.Join(data, "postmaster.pid")) // missing if the server is stopped
	pid, status := parseLockFile(string(lock))
	if isServerProcess(pid, data) {
		s.pid, s.ready = pid, status == "ready"
	}
	var control uint32
	s.system, control = readControlFile(data)
	s.clean = control == controlShutDown || control == controlShutDownInRecovery
	if s.pid != 0 {
		s.writable = control == controlInProduction && (s.ready || status == "stopping")
	} else {
		s.writable = control == controlInProduction && status != "" && status != "starting" && hasOrphanedBackends(data, lock)
	}
	if s.writable || s.pid == 0 {
		s.timeline = findNewestTimeline(data)
	}
	exists := func(name string) bool { _, err := os.Stat(filepath.Join(data, name)); return err == nil }
	s.hasStandbySignal = exists(guardFile)
	s.isRestoring = !s.hasStandbySignal && (exists("recovery.signal") || exists("backup_label"))
	return s
}

// hasOrphanedBackends reports whether processes remain of the dead postmaster that wrote lock. It
// reads the lock file again, because they might belong to a new postmaster.
func hasOrphanedBackends(data string, lock []byte) bool {
	for _, pid := range findServerProcesses(data) {
		title, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline") // empty if the process has exited
		if strings.HasPrefix(string(title), "postgres: ") {
			current, _ := os.ReadFile(filepath.Join(data, "postmaster.pid"))
			return string(current) == string(lock)
		}
	}
	return false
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

// readControlFile returns the system identifier and the state from pg_control, or zeros. They are
// the first and the fourth field in every supported version.
func readControlFile(data string) (system uint64, state uint32) {
	f, err := os.Open(filepath.Join(data, "global", "pg_control"))
	if err != nil {
		return 0, 0
	}
	defer f.Close()
	var head [20]byte
	if _, err := io.ReadFull(f, head[:]); err != nil {
		return 0, 0
	}
	return binary.NativeEndian.Uint64(head[:]), binary.NativeEndian.Uint32(head[16:])
}

// findNewestTimeline returns the highest timeline that has a history file, or 1. For a leader that
// is its own timeline.
func findNewestTimeline(data string) uint32 {
	newest := uint32(1)
	dir, err := os.Open(filepath.Join(data, "pg_wal"))
	if err != nil {
		return newest
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0) // a lower timeline can only cause a fence
	for _, name := range names {
		if text, ok := strings.CutSuffix(name, ".history"); ok {
			timeline, _ := strconv.ParseUint(text, 16, 32) // 0 for other files
			newest = max(newest, uint32(timeline))
		}
	}
	return newest
}

// lockDataDir keeps a second agent from managing the same data directory, until the result is
// closed. The lock is an abstract socket, because a base backup replaces the directory.
func lockDataDir(data string) (io.Closer, error) {
	lock, err := net.Listen("unix", fmt.Sprintf("@lsnproxy-agent-%x", sha256.Sum256([]byte(data))))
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
	c, err := a.conninfoFor(address)
	if err != nil {
		return nil, err
	}
	return pgops.Connect(ctx, c, agentproto.ApplicationName, replication)
}

// verifyServer checks that Options.Node leads to the server in Options.Data. Otherwise the agent
// would obey orders that are meant for another server.
func (a *agent) verifyServer(ctx context.Context) error {
	conn, err := a.connect(ctx, a.Node, "")
	if err != nil {
		return err
	}
	defer pgops.CloseConn(conn)
	// A backend's title names its role. That rules out a local backend that merely has the same
	// process ID as the one on another host.
	var pid int
	if err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid); err != nil {
		return err
	}
	title, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline") // empty if there is no such process
	if !isServerProcess(pid, a.Data) || !strings.Contains(string(title), " "+conn.Config().User+" ") {
		return fmt.Errorf("the server at %s is not the one in %s: check agent.node and agent.data", a.Node, a.Data)
	}
	return nil
}
