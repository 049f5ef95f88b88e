package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// The agent must prove that Options.Data is the directory of the server at Options.Node, and that it
// sees that server's processes. Otherwise it would obey orders that are meant for another server, or
// take a running server for a stopped one.

// nodeFile records that the agent has verified the running server.
const nodeFile = rejoiner.OwnFilePrefix + "node"

// nodeRecord is the content of nodeFile. A copy of the directory has another node or another path.
type nodeRecord struct {
	Node string `json:"node"`
	Data string `json:"data"`
	// Replaced is set if another server has since answered at the node's address, as after a move to another disk.
	Replaced bool `json:"replaced,omitempty"`
}

func (a *agent) readNodeRecord() (r nodeRecord) {
	_ = json.Unmarshal(rejoiner.ReadOwnFile(a.Data, nodeFile), &r) // a missing or damaged file proves nothing
	return r
}

func (a *agent) writeNodeRecord(r nodeRecord) {
	text, _ := json.Marshal(r) // it has only strings and a Boolean
	if err := writeFile(filepath.Join(a.Data, nodeFile), text); err != nil {
		a.Log.Warn("could not record whether the data directory is this node's", "error", err)
	}
}

// wasVerifiedBefore reports whether an earlier agent has left proof that the directory is the node's.
// Older releases left only the guard.
func (a *agent) wasVerifiedBefore() bool {
	if a.replaced.Load() {
		return false
	}
	if r := a.readNodeRecord(); r.Node == a.Node {
		return r.Data == a.Data && !r.Replaced
	}
	_, hasGuard := readGuard(a.Data, a.Node)
	return hasGuard
}

// mismatchError means that the agent is known to look at another server than the node, or at none that it can fence.
type mismatchError struct{ error }

// verifyNode checks the server, whether it runs or not, and records the result. A failure that proves
// nothing, such as a refused login, does not undo an earlier success.
func (a *agent) verifyNode(ctx context.Context) error {
	s, _ := a.snapshot()
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	var err error
	switch {
	case s.server.pid == 0:
		err = a.verifyStoppedServer(ctx, &s)
	case s.server.isProcessOne():
		err = mismatchError{errors.New("the server is process 1, which the agent can neither fence nor restart" + containerAdvice)}
	case !s.server.ready && (s.verified || !s.awaitsWAL), s.isSuspended(): // one that awaits WAL gets no repair without the earlier proof
		return nil
	case s.server.system == 0: // a leader would pass for a follower
		err = mismatchError{fmt.Errorf("the agent cannot read global/pg_control in %s: check that file and its owner", a.Data)}
	default:
		err = a.verifyRunningServer(ctx)
	}
	if a.observeServer(); errors.Is(err, errServerChanged) || !a.hasSameServerProcess(&s) {
		return nil
	}
	before := a.wasVerifiedBefore() // it reads files, for which the fence must not wait
	a.update(func(s *state) bool {
		was := s.verified
		s.verified = err == nil || (was || s.server.pid != 0 && before) && !errors.As(err, new(mismatchError))
		s.cannotFence = !s.verified
		return s.verified != was
	})
	if s.awaitsWAL && before && !mayBeOtherServer(err) && !errors.As(err, new(mismatchError)) {
		return nil // that server refuses every login
	}
	return err
}

func (a *agent) hasSameServerProcess(before *state) bool {
	now, _ := a.snapshot()
	return now.server.pid == before.server.pid
}

// verifyRunningServer checks that Options.Node leads to a process in Options.Data that the agent may
// signal.
func (a *agent) verifyRunningServer(ctx context.Context) error {
	conn, err := a.connect(ctx, a.Node, "")
	if err != nil {
		return err
	}
	defer pgops.CloseConn(conn)
	var pid int
	var archiveCommand, archiveMode string
	const query = "SELECT pg_backend_pid(), current_setting('archive_command'), current_setting('archive_mode')"
	if err := conn.QueryRow(ctx, query).Scan(&pid, &archiveCommand, &archiveMode); err != nil {
		return err
	}
	// A backend's title names its role. That rules out a local backend that merely has the same
	// process ID as the one on another host.
	if !identifyDirectory(a.Data).isServerProcess(pid) || !strings.Contains(pgproc.ReadTitle(pid), " "+conn.Config().User+" ") {
		if err := conn.Ping(ctx); err != nil {
			return err // the backend has ended
		}
		a.recordOtherServer()
		return mismatchError{fmt.Errorf("the server at %s is not the one in %s: check agent.node and agent.data", a.Node, a.Data)}
	}
	if err := syscall.Kill(pid, 0); errors.Is(err, syscall.EPERM) {
		return mismatchError{errors.New("the agent may not signal the server's processes: run it as the server's user")}
	}
	// pgBackRest omits a regular standby.signal from its backups, and fails on a link.
	_, notInstalled := exec.LookPath("pgbackrest")
	a.update(func(s *state) bool {
		s.archiveMode = archiveMode
		s.linkGuard = notInstalled != nil && !strings.Contains(archiveCommand, "pgbackrest")
		return false
	})
	a.replaced.Store(false)
	a.claimDirectory()
	a.recordServerEnv(readServerState(a.Data))
	return nil
}

// mayBeOtherServer reports whether an error of verifyRunningServer may come from a server that accepts writes.
func mayBeOtherServer(err error) bool {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		return refusal.Code != sqlstate.CannotConnectNow
	}
	return isConfigurationError(err) || isTimeout(err)
}

// isCopiedDirectory reports whether the directory comes from another node or path. It must not report its
// timelines as archived, because their WAL may have stayed behind in DATA.unarchived.
func (a *agent) isCopiedDirectory() bool {
	r := a.readNodeRecord()
	return r.Node != "" && (r.Node != a.Node || r.Data != a.Data)
}

// claimDirectory records that the directory is the node's.
func (a *agent) claimDirectory() {
	if a.isCopiedDirectory() {
		if err := a.newRejoin("").ForgetFinishedTimelines(); err != nil {
			a.Log.Warn("could not remove what the data directory records of its former place", "error", err)
			return
		}
	}
	if record := (nodeRecord{Node: a.Node, Data: a.Data}); a.readNodeRecord() != record {
		a.writeNodeRecord(record)
	}
}

// verifyStoppedServer checks that the server is really stopped, and that the directory is the node's:
// an agent has verified that before, or the server would listen at the node's address.
func (a *agent) verifyStoppedServer(ctx context.Context, s *state) error {
	if err := a.checkNoOtherServer(ctx, s.timeout/3); err != nil {
		return err
	}
	if r := a.readNodeRecord(); r.Node == a.Node && r.Data != a.Data {
		return mismatchError{fmt.Errorf("%s is a copy of %s: check agent.data, or start this server yourself once", a.Data, r.Data)}
	}
	if s.verified || a.wasVerifiedBefore() {
		return nil
	}
	_, host, port, err := servers.SplitAddress(a.Node)
	if err != nil {
		return err
	}
	configured, err := a.newRejoin("").ReadSetting(ctx, "port")
	if err == nil && (configured != port || !isLocalHost(ctx, host)) {
		err = fmt.Errorf("nothing shows that %s, with port %s, is the server at %s: check agent.node and agent.data, or start the server yourself once", a.Data, configured, a.Node)
	}
	return err
}

// isLocalHost reports whether a host name or IP address belongs to this host.
func isLocalHost(ctx context.Context, host string) bool {
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // an unknown host is not this one
	local, _ := net.InterfaceAddrs()
	return slices.ContainsFunc(ips, func(ip net.IP) bool {
		return ip.IsLoopback() || slices.ContainsFunc(local, func(l net.Addr) bool {
			n, ok := l.(*net.IPNet)
			return ok && n.IP.Equal(ip)
		})
	})
}

// errServerChanged means that the server was started or changed while the agent took it for stopped.
var errServerChanged = errors.New("someone else has started or changed the server")

// sslRequest is a message that every PostgreSQL server answers, even while it starts or stops.
var sslRequest = []byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}

// runOtherServerChecks notes even a server that runs only briefly at the stopped node's address. The self-test
// reports that, but can wait for other hosts for too long to do this itself.
func (a *agent) runOtherServerChecks(ctx context.Context) {
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		if s.active && s.server.pid == 0 && a.checkNoOtherServer(ctx, s.timeout/3) != nil && s.verified {
			_ = a.verifyNode(ctx) // so that the agent confirms no fence
		}
		sleep(ctx, s.timeout/3, nil)
	}
}

// checkNoOtherServer fails if a server may be running at the node's address, or if one has run there since the
// data directory was last seen in use. That directory would lack the other's commits.
func (a *agent) checkNoOtherServer(ctx context.Context, timeout time.Duration) error {
	answered, err := a.checkNodeIsDown(ctx, timeout)
	if answered {
		a.recordOtherServer()
	}
	if r := a.readNodeRecord(); err == nil && (a.replaced.Load() || r.Replaced && r.Node == a.Node) {
		return mismatchError{fmt.Errorf("a server has run at %s without being seen in %s: check agent.data and restart the agent, or start this server yourself once", a.Node, a.Data)}
	}
	return err
}

// recordOtherServer voids the proof that the directory is the node's, which a copy of the host has too.
func (a *agent) recordOtherServer() {
	if a.readNodeRecord() == (nodeRecord{Node: a.Node, Data: a.Data}) { // without that proof, the directory must not be changed
		a.writeNodeRecord(nodeRecord{Node: a.Node, Data: a.Data, Replaced: true})
	}
	a.replaced.Store(true)
}

// checkNodeIsDown fails if a server may be running at the node's address. A port that accepts a
// connection and closes it belongs to a forwarder without a server. One that stays silent may belong
// to a frozen server. The first result is set if a server other than the local one has answered.
func (a *agent) checkNodeIsDown(ctx context.Context, timeout time.Duration) (answered bool, err error) {
	_, host, port, err := servers.SplitAddress(a.Node)
	if err != nil {
		return false, err
	}
	network, address := "tcp", net.JoinHostPort(host, port)
	if strings.HasPrefix(host, "/") {
		network, address = "unix", filepath.Join(host, ".s.PGSQL."+port)
	}
	conn, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, network, address)
	switch {
	case ctx.Err() != nil && err != nil:
		return false, ctx.Err()
	case errors.Is(err, syscall.ECONNREFUSED):
		return false, a.checkNoHiddenServer(nil)
	case err != nil:
		return false, a.checkNoHiddenServer(err)
	}
	defer conn.Close()
	if err = conn.SetDeadline(time.Now().Add(timeout)); err == nil {
		_, err = conn.Write(sslRequest)
	}
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	switch {
	case err != nil && !errors.Is(err, os.ErrDeadlineExceeded):
		return false, a.checkNoHiddenServer(nil)
	case readServerState(a.Data).pid != 0:
		return false, errServerChanged
	}
	answered = err == nil && len(identifyDirectory(a.Data).findServerProcesses()) == 0 // postmaster.pid may have been deleted
	return answered, mismatchError{fmt.Errorf("a server runs at %s, but the agent sees no process of it in %s: check agent.data, and run the agent as the server's user in its PID namespace", a.Node, a.Data)}
}

// checkNoHiddenServer fails if a postmaster in other namespaces may be using the data directory, where PostgreSQL's
// lock file would not keep a second one out. unreachable is nil if the node's port is known to be closed.
func (a *agent) checkNoHiddenServer(unreachable error) (err error) {
	s, _ := a.snapshot()
	dir := identifyDirectory(a.Data)
	switch pid, _ := parseLockFile(string(readLockFile(a.Data))); {
	case slices.ContainsFunc(dir.findServerProcesses(), dir.hasPostmaster):
		err = fmt.Errorf("a server runs in %s, but postmaster.pid does not name it: run the agent in its PID namespace", a.Data)
	case unreachable != nil && pid != s.lastPID && isLockFileFromThisBoot(a.Data):
		err = fmt.Errorf("a server that the agent cannot see may be running in %s: run the agent in its PID namespace, or delete postmaster.pid if it has ended: %w", a.Data, unreachable)
	case rejoiner.CheckNoHiddenServer(a.Data) != nil:
		err = fmt.Errorf("a server that the agent cannot see has files open in %s: run the agent in its PID namespace", a.Data)
	default:
		return nil
	}
	if readServerState(a.Data).pid != 0 {
		return errServerChanged
	}
	return mismatchError{err}
}
