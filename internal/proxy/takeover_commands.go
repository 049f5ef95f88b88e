package proxy

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/session"
)

// While the old process of a take-over still has clients, the new process forwards operator
// commands such as PAUSE to it. Otherwise the old process's clients would not be paused, and would
// notice a server restart.

// The operator commands that the new process of a take-over forwards to the old process. In the
// message, a database name follows the command.
const (
	commandPause     = "PAUSE "
	commandSuspend   = "SUSPEND "
	commandResume    = "RESUME "
	commandKill      = "KILL "
	commandReconnect = "RECONNECT "
	commandReload    = "RELOAD "
	commandSet       = "SET " // followed by key=value
	commandShutdown  = "SHUTDOWN "
)

// pendingCommands tracks the forwarded commands that the old process has not completed yet. It is
// safe for concurrent use.
type pendingCommands struct {
	mu      sync.Mutex
	waiting map[string]chan error
}

// add registers a command and returns the channel that receives its result.
func (o *pendingCommands) add(command string) <-chan error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.waiting == nil {
		o.waiting = make(map[string]chan error)
	}
	outcome := make(chan error, 1)
	o.waiting[command] = outcome
	return outcome
}

func (o *pendingCommands) complete(command string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if outcome := o.waiting[command]; outcome != nil {
		outcome <- err // buffered, so this does not block
		delete(o.waiting, command)
	}
}

// sendCommand forwards a command to the old process, if that process is still serving.
func (b *oldProcessConn) sendCommand(command string) {
	if b.isServing() {
		_ = b.link.Send(handover.Message{Kind: handover.KindCommand, Body: []byte(command)}) // fails only if the old process has exited
	}
}

// forwardResumeCommand forwards RESUME to the old process. A PAUSE or SUSPEND command that is still waiting for
// that process fails with session.ErrResumed.
func (b *oldProcessConn) forwardResumeCommand(database string) {
	if b != nil {
		b.sendCommand(commandResume + database)
		b.commands.complete(commandPause+database, session.ErrResumed)
		if database == "" {
			b.commands.complete(commandSuspend, session.ErrResumed)
		}
	}
}

// beginPause starts a PAUSE or SUSPEND in this process and in the old process of a take-over. The
// returned function waits until the pause is complete in both processes. If its context ends first
// or another command ends the pause, clients resume in both.
func (g controlCommandRunner) beginPause(command string) (await func(ctx context.Context) error) {
	b, database := g.p.predecessor, strings.TrimPrefix(command, commandPause)
	waitLocal := func(ctx context.Context) error {
		defer time.AfterFunc(pauseWarningDelay, func() { g.logPauseBlockers(database) }).Stop()
		return g.p.server.AwaitPause(ctx, database)
	}
	if command == commandSuspend {
		database, waitLocal = "", g.p.server.AwaitSuspend
		g.p.server.BeginSuspend()
	} else {
		g.p.server.BeginPause(database)
	}
	if !b.isServing() {
		return waitLocal
	}
	predecessorDone := b.commands.add(command)
	b.sendCommand(command)
	return func(ctx context.Context) error {
		err := waitLocal(ctx)
		if err == nil {
			select {
			case err = <-predecessorDone:
			case <-b.done:
			case <-ctx.Done():
				err = ctx.Err()
				g.p.server.Resume(database)
			}
		}
		if err != nil {
			b.forwardResumeCommand(database)
		}
		return err
	}
}

// runForwardedCommand runs an operator command that the new process forwarded. For PAUSE and SUSPEND it
// waits for completion in the background, because the next command may be a RESUME.
func (s *newProcessConn) runForwardedCommand(command string) {
	g := controlCommandRunner{s.p}
	verb, database, _ := strings.Cut(command, " ")
	switch verb + " " {
	case commandPause, commandSuspend:
		await := g.beginPause(command)
		s.p.background.Go(func() { // this goroutine ends at the latest when the proxy closes
			if await(s.p.ctx) == nil {
				_ = s.link.Send(handover.Message{Kind: handover.KindCommandDone, Body: []byte(command)})
			}
		})
	case commandResume:
		g.Resume(database)
	case commandKill:
		g.Kill(database)
	case commandReconnect:
		g.Reconnect(database)
	case commandReload, commandSet:
		s.reconfigurations <- command
	case commandShutdown:
		select {
		case s.shutdown <- struct{}{}:
		default:
		}
	}
}
