package proxy

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/session"
)

// While the old process has clients, what an operator tells the new one about all of them counts there,
// too: servers are restarted in a pause, which who is left behind must not notice either.

// What can be ordered; a database's name follows.
const (
	commandPause     = "PAUSE "
	commandSuspend   = "SUSPEND "
	commandResume    = "RESUME "
	commandKill      = "KILL "
	commandReconnect = "RECONNECT "
)

// pendingCommands are those that the old process has not carried out yet.
type pendingCommands struct {
	mu      sync.Mutex
	waiting map[string]chan error
}

// add returns where the outcome of an order comes.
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
		outcome <- err // has room
		delete(o.waiting, command)
	}
}

// sendCommand has the old process do something, if there is one.
func (b *predecessor) sendCommand(command string) {
	if b.isServing() {
		_ = b.link.Send(handover.Message{Kind: handover.KindCommand, Body: []byte(command)}) // an error is that it has ended
	}
}

// resume ends what hold has begun.
func (b *predecessor) resume(database string) {
	if b != nil {
		b.sendCommand(commandResume + database)
		b.commands.complete(commandPause+database, session.ErrResumed)
		if database == "" {
			b.commands.complete(commandSuspend, session.ErrResumed)
		}
	}
}

// beginPause has clients wait, here and in the old process, as PAUSE and SUSPEND do. What it returns waits until
// nothing runs in either; if ctx ends before, or another order ends the pause, nobody is held any more.
func (g controller) beginPause(command string) (await func(ctx context.Context) error) {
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
			b.resume(database)
		}
		return err
	}
}

// runCommand carries out an order of the process that serves now. The next one may end it.
func (s *successor) runCommand(command string) {
	g := controller{s.p}
	verb, database, _ := strings.Cut(command, " ")
	switch verb + " " {
	case commandPause, commandSuspend:
		await := g.beginPause(command)
		s.p.background.Go(func() { // ends with the proxy at the latest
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
	}
}
