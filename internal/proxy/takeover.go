package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// takeOverOptions holds what this process needs to replace a running proxy without downtime, and to be
// replaced in turn.
type takeOverOptions struct {
	// path of the running proxy's take-over socket, or "auto"; empty for a normal start
	socket   string
	upgrades chan os.Signal // receives SIGUSR2, which requests a new process
}

const (
	// TakeOverFlag is the name of the flag that sets RunOptions.TakeOver. The proxy passes the flag
	// to the new process that it starts on SIGUSR2.
	TakeOverFlag = "take-over"

	// TakeOverAuto is the value of RunOptions.TakeOver that selects the default socket path.
	TakeOverAuto = "auto"
)

// connectToOldProcess subscribes to SIGUSR2 and, if a take-over was requested, connects to the old process. It
// returns nil if none was requested or no old process is running.
func (t *takeOverOptions) connectToOldProcess(c config.Config, log *slog.Logger) (*oldProcessConn, error) {
	t.upgrades = make(chan os.Signal, 1)
	signal.Notify(t.upgrades, syscall.SIGUSR2)
	if t.socket == "" {
		return nil, nil
	}
	path := t.socket
	if path == TakeOverAuto {
		path = handover.SocketPath(c.Listen)
	}
	b, err := dialOldProcess(path, proxyIdentity(&c))
	if err != nil {
		return nil, fmt.Errorf("take-over failed: %w", err)
	}
	if b == nil {
		log.Info("no running proxy to take over from; starting normally", "socket", path)
	}
	return b, nil
}

// startNewProcess runs the binary that is now on disk, with the same arguments, to take over
// through the socket at path. A failure is logged and changes nothing.
func (p *Proxy) startNewProcess(path string) {
	cmd, err := newProcessCommand(path)
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		p.log.Error("could not start a new process; this process continues", "error", err)
		return
	}
	p.log.Info("started a new process to take over", "process", cmd.Process.Pid)
	go func() { // reaps the new process if it exits before this one
		if err := cmd.Wait(); err != nil {
			p.log.Error("new process exited", "error", err)
		}
	}()
}

// newProcessCommand returns the command that runs this program again with the same arguments, to
// take over through the socket at path.
func newProcessCommand(path string) (*exec.Cmd, error) {
	program, err := exec.LookPath(os.Args[0])
	if err != nil {
		return nil, err
	}
	arguments := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(s string) bool { return strings.HasPrefix(s, "--"+TakeOverFlag) })
	cmd := exec.Command(program, append(arguments, "--"+TakeOverFlag+"="+path)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = slices.DeleteFunc(os.Environ(), isPerProcessSystemdEnvVar)
	return cmd, nil
}

// isPerProcessSystemdEnvVar reports whether a NAME=value entry is a systemd variable for socket
// activation or the watchdog, which a new process must not inherit.
func isPerProcessSystemdEnvVar(variable string) bool {
	name, _, _ := strings.Cut(variable, "=")
	return slices.Contains([]string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PIDFDID", "WATCHDOG_PID"}, name)
}

// namedListener is a listening socket with the name that identifies it in the take-over protocol.
type namedListener struct {
	name string
	net.Listener
}

// inheritOrOpenListener returns the socket with this name that was inherited from the old process. If there is
// none, it calls the open function. It records the socket for a later take-over.
func (p *Proxy) inheritOrOpenListener(name string, open func() (net.Listener, error)) (net.Listener, error) {
	ln, err := p.predecessor.takeInheritedListener(name)
	if ln == nil && err == nil {
		ln, err = open()
	}
	if err == nil && ln != nil {
		p.listeners = append(p.listeners, namedListener{name, ln})
	}
	return ln, err
}

// listenForClients inherits or opens a listening socket, and prepares it so that the event loops
// can accept client connections on it.
func (p *Proxy) listenForClients(name string, open func() (net.Listener, error)) (net.Listener, error) {
	opened := false // false if the socket is inherited from the old process
	ln, err := p.inheritOrOpenListener(name, func() (net.Listener, error) {
		opened = true
		return open()
	})
	if ln == nil || err != nil {
		return ln, err
	}
	quiet, err := reactor.Quiet(ln)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	quiet.SetUnlinkOnClose(opened)
	p.listeners[len(p.listeners)-1].Listener = quiet
	return quiet, nil
}

// listenTCP inherits or opens a listening TCP socket. In a take-over, the socket is identified by
// its purpose and its address.
func (p *Proxy) listenTCP(purpose, address string) (net.Listener, error) {
	return p.inheritOrOpenListener(purpose+" "+address, func() (net.Listener, error) { return openTCP(address) })
}

// openTCP returns the listener that systemd opened at address, or opens a new one.
func openTCP(address string) (net.Listener, error) {
	if ln, err := takeActivatedListener(address); ln != nil || err != nil {
		return ln, err
	}
	var plain net.ListenConfig
	// PostgreSQL clients do not use Multipath TCP, and with it accepted connections would not
	// inherit the listener's socket options.
	plain.SetMultipathTCP(false)
	return plain.Listen(context.Background(), "tcp", address)
}

// setKeepSocketFilesOnClose sets whether the files of Unix sockets remain when this process closes the
// sockets.
func (p *Proxy) setKeepSocketFilesOnClose(keep bool) {
	for _, l := range p.listeners {
		if u, ok := l.Listener.(*reactor.QuietListener); ok {
			u.SetUnlinkOnClose(!keep)
		}
	}
}

// dupListeners returns the names and duplicated descriptors of the listening sockets. The caller
// closes the descriptors, also after an error.
func (p *Proxy) dupListeners() (names []string, files []int, err error) {
	for _, l := range p.listeners {
		raw, err := l.Listener.(syscall.Conn).SyscallConn()
		if err != nil {
			return names, files, err
		}
		outer := raw.Control(func(fd uintptr) {
			var file int
			if file, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
				names, files = append(names, l.name), append(files, file)
			}
		})
		if err = errors.Join(outer, err); err != nil {
			return names, files, err
		}
	}
	return names, files, nil
}
