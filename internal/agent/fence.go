package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// The fence suspends the server's processes with SIGSTOP. That takes effect at once, no client can
// override it, and it can be undone if the lease returns. The repairer later stops a server that
// remains suspended.

// runFence suspends the server when it must not accept writes, and resumes it when it may again.
func (a *agent) runFence(ctx context.Context) {
	// The previous agent may have died while the server was suspended.
	if s, _ := a.snapshot(); (s.server.writable || s.server.stopping) && isProcessSuspended(s.server.pid) && s.active {
		a.update(func(s *state) bool { s.suspendedAt = time.Now(); return true })
	}
	for ctx.Err() == nil {
		_, changed := a.snapshot()
		wait, log := a.applyFence()
		log()
		if a.Alive != nil {
			a.Alive()
		}
		sleep(ctx, wait, changed)
	}
}

// applyFence sends the signals that the state calls for. It holds the lock meanwhile, so that no
// request confirms a fence that is being lifted. It returns the time until the next call, and a
// function that logs the action, since logging may block.
func (a *agent) applyFence() (wait time.Duration, log func()) {
	log = func() {}
	a.update(func(s *state) bool {
		why, recheck := s.explainFence(time.Now())
		longest := agentproto.LeasePace(s.timeout) / 3 // a service manager's watchdog expects Alive
		wait = min(recheck, longest)
		switch {
		case why != "" && s.isSuspended():
			wait = longest
			return false
		case why != "":
			if err := suspendServer(s.server.dir); err != nil {
				wait, s.problem = s.pollInterval(), "could not suspend the server: "+err.Error()
				log = func() { a.Log.Error("could not suspend the server", "error", err) }
				return false
			}
			s.suspendedAt = time.Now()
			log = func() { a.Log.Warn("suspended the server, so that it accepts no writes", "why", why) }
			return true
		case !s.isSuspended():
			return false
		case s.server.writable || s.server.pid != 0 && s.server.system != 0:
			// A server can reach its shutdown checkpoint in the moment in which it is suspended.
			stillLeads := s.server.writable
			log = func() { a.Log.Info("resumed the server", "leader", stillLeads) }
			if err := signalProcesses(s.server.dir.findServerProcesses(), syscall.SIGCONT); err != nil {
				log = func() { a.Log.Error("could not resume the server", "error", err) }
			}
		case s.server.pid != 0: // its role is unknown until the control file can be read again
			return false
		}
		s.suspendedAt = time.Time{}
		return true
	})
	return wait, log
}

// suspendServer suspends all processes of the server. It repeats the search until it finds no new
// process, because the postmaster may fork one before the signal reaches it.
func suspendServer(dir directory) error {
	var suspended []int
	for {
		fresh := slices.DeleteFunc(dir.findServerProcesses(), func(pid int) bool { return slices.Contains(suspended, pid) })
		if len(fresh) == 0 {
			return nil
		}
		if err := signalProcesses(fresh, syscall.SIGSTOP); err != nil {
			return err
		}
		suspended = append(suspended, fresh...)
	}
}

// killServer ends all processes of the server, as an immediate shutdown does. A suspended process
// handles SIGQUIT before it does anything else, so it acknowledges no commit.
func killServer(data string) error {
	const quitTime, killTime = 2 * time.Second, 10 * time.Second
	dir := identifyDirectory(data)
	for begun := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		pids := dir.findServerProcesses()
		if len(pids) == 0 {
			return nil
		}
		signal := syscall.SIGQUIT
		if waited := time.Since(begun); waited > killTime {
			return fmt.Errorf("%d processes of the server do not exit", len(pids))
		} else if waited > quitTime {
			signal = syscall.SIGKILL
		}
		if err := signalProcesses(pids, signal); err != nil {
			return err
		}
		if err := signalProcesses(pids, syscall.SIGCONT); err != nil {
			return err
		}
	}
}

func signalProcesses(pids []int, signal syscall.Signal) (err error) {
	for _, pid := range pids {
		if e := syscall.Kill(pid, signal); e != nil && !errors.Is(e, syscall.ESRCH) {
			err = fmt.Errorf("could not signal process %d: %w", pid, e)
		}
	}
	return err
}
