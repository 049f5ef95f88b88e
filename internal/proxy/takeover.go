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

// takeOver is how the proxy gets the place of another, and gives up its own.
type takeOver struct {
	socket   string         // where the other one waits; TakeOverAuto: where it does by default; "": there is none
	upgrades chan os.Signal // each asks for a successor
}

const (
	TakeOverFlag = "take-over"
	TakeOverAuto = "auto"
)

// connect returns the running proxy whose place this one is to take; nil if there is none.
func (t *takeOver) connect(c config.Config, log *slog.Logger) (*predecessor, error) {
	t.upgrades = make(chan os.Signal, 1)
	signal.Notify(t.upgrades, syscall.SIGUSR2)
	if t.socket == "" {
		return nil, nil
	}
	path := t.socket
	if path == TakeOverAuto {
		path = handover.SocketPath(c.Listen)
	}
	b, err := dialPredecessor(path, identityOf(&c))
	if err != nil {
		return nil, fmt.Errorf("take over: %w", err)
	}
	if b == nil {
		log.Info("there is no proxy to take over from: starting as usual", "socket", path)
	}
	return b, nil
}

// startNewProcess starts this process's program, as it is on disk now, with the same arguments, to take
// over at path. If it cannot, all stays as it is.
func (p *Proxy) startNewProcess(path string) {
	cmd, err := newProcessCommand(path)
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		p.log.Error("the program cannot be started anew: this process goes on", "error", err)
		return
	}
	p.log.Info("a new process was started to take over", "process", cmd.Process.Pid)
	go func() { // ends with the new process, or with this one, which that outlives
		if err := cmd.Wait(); err != nil {
			p.log.Error("the new process has ended", "error", err)
		}
	}()
}

// newProcessCommand is the command that startNewProcess starts.
func newProcessCommand(path string) (*exec.Cmd, error) {
	program, err := exec.LookPath(os.Args[0])
	if err != nil {
		return nil, err
	}
	arguments := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(s string) bool { return strings.HasPrefix(s, "--"+TakeOverFlag) })
	cmd := exec.Command(program, append(arguments, "--"+TakeOverFlag+"="+path)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = slices.DeleteFunc(os.Environ(), isPerProcessVariable)
	return cmd, nil
}

// isPerProcessVariable reports whether a variable of the environment is meant for this process alone:
// sockets that systemd has opened for it, and whom its watchdog hears.
func isPerProcessVariable(variable string) bool {
	name, _, _ := strings.Cut(variable, "=")
	return slices.Contains([]string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PIDFDID", "WATCHDOG_PID"}, name)
}

// namedListener is a listening socket, with what a successor knows it by.
type namedListener struct {
	name string
	net.Listener
}

// listen opens a listening socket, unless one of the same name was inherited. A successor
// inherits it.
func (p *Proxy) listen(name string, open func() (net.Listener, error)) (net.Listener, error) {
	ln, err := p.predecessor.takeListener(name)
	if ln == nil && err == nil {
		ln, err = open()
	}
	if err == nil && ln != nil {
		p.listeners = append(p.listeners, namedListener{name, ln})
	}
	return ln, err
}

// listenForClients is listen for a socket at which the event loops accept.
func (p *Proxy) listenForClients(name string, open func() (net.Listener, error)) (net.Listener, error) {
	opened := false // not another process's
	ln, err := p.listen(name, func() (net.Listener, error) {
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

// listenTCP is listen for a port that has a purpose.
func (p *Proxy) listenTCP(purpose, address string) (net.Listener, error) {
	return p.listen(purpose+" "+address, func() (net.Listener, error) { return openTCP(address) })
}

// openTCP opens a port, unless systemd has.
func openTCP(address string) (net.Listener, error) {
	if ln, err := takeActivatedListener(address); ln != nil || err != nil {
		return ln, err
	}
	var plain net.ListenConfig
	plain.SetMultipathTCP(false) // PostgreSQL's clients do not speak it, and connections would not have the socket's options
	return plain.Listen(context.Background(), "tcp", address)
}

// keepSocketFiles says whether the files of Unix sockets stay when this process closes them.
func (p *Proxy) keepSocketFiles(keep bool) {
	for _, l := range p.listeners {
		if u, ok := l.Listener.(*reactor.QuietListener); ok {
			u.SetUnlinkOnClose(!keep)
		}
	}
}

// dupListeners returns copies of the listening sockets, and their names.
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
