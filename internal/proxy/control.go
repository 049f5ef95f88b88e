package proxy

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// controlCommandRunner runs the operator commands, such as PAUSE, RESUME and RELOAD, that arrive on the
// console or over HTTP.
type controlCommandRunner struct{ p *Proxy }

func (g controlCommandRunner) Pause(ctx context.Context, database string) error {
	g.p.log.Info("pausing", "database", database)
	err := g.beginPause(commandPause + database)(ctx)
	if err == nil {
		g.p.log.Info("paused: all server connections are closed", "database", database)
	}
	return err
}

// pauseWarningDelay is how long a pause waits before it logs the clients that block it.
const pauseWarningDelay = 5 * time.Second

// logPauseBlockers logs each client that still holds a server connection. An empty database means
// all databases.
func (g controlCommandRunner) logPauseBlockers(database string) {
	for _, c := range g.p.server.List() {
		if c.Holds && c.State != "replication" && (database == "" || c.Database == database) {
			g.p.log.Warn("pause is waiting for a client to release its server connection", "client", c.Address, "id", c.ID,
				"database", c.Database, "user", c.User, "state", c.State, "keeps", c.Pinned)
		}
	}
}

func (g controlCommandRunner) Resume(database string) bool {
	g.p.log.Info("resuming", "database", database)
	g.p.predecessor.forwardResumeCommand(database)
	return g.p.server.Resume(database)
}

func (g controlCommandRunner) Suspend(ctx context.Context) error {
	g.p.log.Info("suspending")
	return g.beginPause(commandSuspend)(ctx)
}

func (g controlCommandRunner) Suspended() bool             { return g.p.server.Suspended() }
func (g controlCommandRunner) Paused(database string) bool { return g.p.server.Paused(database) }
func (g controlCommandRunner) Disable(database string, on bool) bool {
	return g.p.server.Disable(database, on)
}

func (g controlCommandRunner) Disabled(database string) bool { return g.p.server.Disabled(database) }
func (g controlCommandRunner) KillClient(id uint64) bool     { return g.p.server.KillClient(id) }

func (g controlCommandRunner) Reconnect(database string) {
	g.p.predecessor.sendCommand(commandReconnect + database)
	g.p.pool.Renew(database)
}

func (g controlCommandRunner) Kill(database string) {
	g.p.log.Warn("disconnecting all clients", "database", database)
	g.p.predecessor.sendCommand(commandKill + database)
	g.p.server.Kill(database)
}

// Reconnected waits until no session holds a server connection that was opened before RECONNECT.
func (g controlCommandRunner) Reconnected(ctx context.Context, database string) error {
	for g.p.server.Outdated(database) > 0 {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (g controlCommandRunner) Reload() ([]admin.Change, error) { return g.p.Reload() }

func (g controlCommandRunner) Set(key, value string) error { return g.p.setConfigKey(key, value) }

// Shutdown sends SIGTERM to this process. If the argument asks it to wait, Shutdown first refuses
// new clients, and sends the signal in the background once the clients or server connections are
// gone.
func (g controlCommandRunner) Shutdown(wait admin.Awaited) error {
	if wait == admin.AwaitNothing {
		return syscall.Kill(syscall.Getpid(), syscall.SIGTERM)
	}
	if g.p.stage.Load() == stageServing {
		g.p.server.Refuse() // refuse clients before /readyz reports the shutdown
	}
	if !g.p.stage.CompareAndSwap(stageServing, stageStopping) {
		return errors.New("the proxy is already shutting down")
	}
	g.p.log.Info("refusing new clients", "command", "SHUTDOWN "+wait)
	g.p.background.Go(func() { // this goroutine ends at the latest when the proxy closes
		if g.awaitShutdownCondition(wait) == nil {
			_ = syscall.Kill(syscall.Getpid(), syscall.SIGTERM)
		}
	})
	return nil
}

func (g controlCommandRunner) Stopping() bool { return g.p.stage.Load() == stageStopping }

// awaitShutdownCondition waits until all server connections are closed or until all clients have
// disconnected, depending on the argument. It fails if the proxy closes first.
func (g controlCommandRunner) awaitShutdownCondition(wait admin.Awaited) error {
	if wait == admin.AwaitServers {
		return g.p.server.Pause(g.p.ctx, "")
	}
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for g.p.server.Entered() > 0 || g.p.predecessor.isServing() {
		select {
		case <-ticker.C:
		case <-g.p.ctx.Done():
			return g.p.ctx.Err()
		}
	}
	return nil
}
