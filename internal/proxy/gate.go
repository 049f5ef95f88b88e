package proxy

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// gate is what operators do with the proxy and with databases, on the console and over HTTP.
type gate struct{ p *Proxy }

func (g gate) Pause(ctx context.Context, database string) error {
	g.p.log.Info("pausing", "database", database)
	err := g.hold(orderPause + database)(ctx)
	if err == nil {
		g.p.log.Info("paused: all server connections are closed", "database", database)
	}
	return err
}

// pauseLate is when the log tells whom a pause is waiting for.
const pauseLate = 5 * time.Second

// tellHolders names those who have not given their connection back.
func (g gate) tellHolders(database string) {
	for _, c := range g.p.server.List() {
		if c.Holds && c.State != "replication" && (database == "" || c.Database == database) {
			g.p.log.Warn("the pause waits for a client to give its server connection back", "client", c.Address, "id", c.ID,
				"database", c.Database, "user", c.User, "state", c.State, "keeps", c.Pinned)
		}
	}
}

func (g gate) Resume(database string) bool {
	g.p.log.Info("resuming", "database", database)
	g.p.before.resume(database)
	return g.p.server.Resume(database)
}

func (g gate) Suspend(ctx context.Context) error {
	g.p.log.Info("suspending")
	return g.hold(orderSuspend)(ctx)
}

func (g gate) Suspended() bool                       { return g.p.server.Suspended() }
func (g gate) Paused(database string) bool           { return g.p.server.Paused(database) }
func (g gate) Disable(database string, on bool) bool { return g.p.server.Disable(database, on) }
func (g gate) Disabled(database string) bool         { return g.p.server.Disabled(database) }
func (g gate) KillClient(id uint64) bool             { return g.p.server.KillClient(id) }

func (g gate) Reconnect(database string) {
	g.p.before.order(orderReconnect + database)
	g.p.pool.Renew(database)
}

func (g gate) Kill(database string) {
	g.p.log.Warn("ending all clients", "database", database)
	g.p.before.order(orderKill + database)
	g.p.server.Kill(database)
}

// Reconnected looks until no session holds an old connection.
func (g gate) Reconnected(ctx context.Context, database string) error {
	for g.p.server.Outdated(database) > 0 {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (g gate) Reload() ([]admin.Change, error) { return g.p.Reload() }

func (g gate) Set(key, value string) error { return g.p.set(key, value) }

// Shutdown tells the process what an operator would by kill.
func (g gate) Shutdown(wait admin.Awaited) error {
	if wait == admin.AwaitNothing {
		return syscall.Kill(syscall.Getpid(), syscall.SIGTERM)
	}
	if g.p.stage.Load() == serving {
		g.p.server.Refuse() // before /readyz says so
	}
	if !g.p.stage.CompareAndSwap(serving, stopping) {
		return errors.New("the proxy is shutting down already")
	}
	g.p.log.Info("no new clients are let in", "command", "SHUTDOWN "+wait)
	g.p.working.Go(func() { // ends with the proxy, which waits for it
		if g.await(wait) == nil {
			_ = syscall.Kill(syscall.Getpid(), syscall.SIGTERM)
		}
	})
	return nil
}

func (g gate) Stopping() bool { return g.p.stage.Load() == stopping }

// await returns when what a shutdown waits for is over. The error is that the proxy ends before.
func (g gate) await(wait admin.Awaited) error {
	if wait == admin.AwaitServers {
		return g.p.server.Pause(g.p.ctx, "")
	}
	look := time.NewTicker(100 * time.Millisecond)
	defer look.Stop()
	for g.p.server.Entered() > 0 {
		select {
		case <-look.C:
		case <-g.p.ctx.Done():
			return g.p.ctx.Err()
		}
	}
	return nil
}
