package proxy

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/wire"
)

// newConsole returns the admin console for package session, or nil if no console user is
// configured.
func (p *Proxy) newConsole() *session.Console {
	k := p.currentConfig().Console
	if len(k.Users)+len(k.Watchers) == 0 {
		return nil
	}
	full := p.newAdminCallbacks()
	full.Switchover, full.SwitchoverDespiteSlots = p.switchoverOnCoordinator(false), p.switchoverOnCoordinator(true)
	full.Maintain, full.Adopt = p.setMaintenanceOnCoordinator, p.adoptOnCoordinator
	full.Activity, full.SetDead = p.queryActivity, p.setDeadOnCoordinator
	version := "lsnproxy " + p.version
	if k.Database == config.PgBouncerConsole {
		full.PgBouncer, version = p.newPgBouncerConsoleCallbacks(), pgBouncerVersion+"/bouncer"
	}
	readOnly := full
	readOnly.Switchover, readOnly.Maintain, readOnly.Gate, readOnly.Operator, readOnly.SetDead = nil, nil, nil, nil, nil
	readOnly.SwitchoverDespiteSlots, readOnly.Adopt = nil, nil
	return &session.Console{
		Database: k.Database, Version: version,
		Admits: func(user string) bool { return slices.Contains(k.Users, user) || k.IsWatcher(user) },
		Run: func(ctx context.Context, user, statements string) ([]session.Table, error) {
			source := &readOnly
			switch current := &p.currentConfig().Console; { // a reload may have changed the user's privileges since login
			case slices.Contains(current.Users, user):
				source = &full
			case !current.IsWatcher(user):
				return nil, &wire.Error{Code: sqlstate.InsufficientPrivilege, Message: `user "` + user + `" is no longer allowed to use the console`}
			}
			results, err := source.Console(ctx, statements)
			tables := make([]session.Table, len(results))
			for i, a := range results {
				tables[i] = session.Table(a)
			}
			if refused, ok := errors.AsType[*admin.Refusal](err); ok {
				err = &wire.Error{Code: refused.SQLSTATE, Message: refused.Message, Hint: refused.Hint}
			}
			return tables, err
		},
	}
}

// newAdminCallbacks returns the callbacks through which package admin reads the proxy's state and runs
// commands.
func (p *Proxy) newAdminCallbacks() admin.Source {
	return admin.Source{
		Snapshot: p.metricsSnapshot, Counters: p.visitCounters, Ready: p.checkReady, Writes: p.checkWritable, Status: p.Status,
		Vote: p.addOrRemoveVoter, VoteAlone: p.becomeOnlyVoter, Maintain: p.setMaintenance, SetDead: p.setDead, Adopt: p.adopt,
		Switchover: p.switchover(false), SwitchoverDespiteSlots: p.switchover(true),
		Changes: p.observedLeaderChanges, Queries: p.listQueries, Backends: p.queryActivity,
		Clients: p.listClients, Servers: p.listServers, Config: func() []admin.Setting { return p.currentConfig().ListSettings(p.defaultHost) },
		Gate: controlCommandRunner{p}, Controls: p.listOperatorRestrictions, Operator: clusterCommandRunner{p}, HasDatabase: p.hasDatabase,
	}
}

func (p *Proxy) listClients() []admin.Client {
	v := p.board.View()
	var all []admin.Client
	for _, c := range p.server.List() {
		a := admin.Client{
			Address: c.Address, User: c.User, Database: c.Database, State: c.State, PID: c.PID, Begun: c.Begun,
			Pinned: c.Pinned, Token: c.Token.String(),
			ID: c.ID, Proxy: p.controls.self, Local: c.Local, Application: c.Application, Statements: c.Statements,
			Asked: c.Asked, Waiting: c.Waiting, Waits: c.Waits, File: c.File, TLS: c.TLS,
		}
		if c.Holds {
			a.Node, a.ServerPID, a.ServerFile = v.Nodes[c.Node].Address, c.ServerPID, c.ServerFile
			a.ServerUser, a.Held = c.ServerUser, c.Held
		}
		all = append(all, a)
	}
	return all
}

// listServers returns the server connections that clients hold, followed by the idle ones.
func (p *Proxy) listServers() []admin.Server {
	v := p.board.View()
	var all []admin.Server
	for _, c := range p.server.List() {
		if c.Holds {
			all = append(all, admin.Server{
				Node: v.Nodes[c.Node].Address, Database: c.Database, User: c.User, State: "active",
				PID: c.ServerPID, Begun: c.ServerBorn, Client: c.Address, ClientID: c.ID, Application: c.Application, Used: c.Asked,
				File: c.ServerFile, ClientFile: c.File, TLS: c.ServerTLS,
			})
		}
	}
	for _, r := range p.pool.Resting() {
		all = append(all, admin.Server{Node: r.Address, Database: r.Database, User: r.User, State: "idle", PID: r.PID, Begun: r.Born, Used: r.Since, File: r.File, TLS: r.TLS})
	}
	return all
}

// switchoverOnCoordinator is like switchover, but the function forwards the request if another proxy
// is the coordinator.
func (p *Proxy) switchoverOnCoordinator(acceptSlotLoss bool) func(ctx context.Context, to string) error {
	return func(ctx context.Context, to string) error {
		return p.forwardToCoordinator(p.switchover(acceptSlotLoss)(ctx, to), http.MethodPost, adminclient.SwitchoverPath(to, acceptSlotLoss))
	}
}

// forwardToCoordinator forwards a command over HTTP to the elected coordinator, if err says that
// the command must run there and gives the coordinator's address. Otherwise it returns err.
func (p *Proxy) forwardToCoordinator(err error, method, path string) error {
	coordinator := p.findCoordinatorIn(err)
	if coordinator == nil {
		return err
	}
	return coordinator.Call(method, path, nil)
}

// findCoordinatorIn returns a client for the coordinator that an *admin.Elsewhere error names, or nil
// for any other error.
func (p *Proxy) findCoordinatorIn(err error) *adminclient.Client {
	elsewhere, ok := errors.AsType[*admin.Elsewhere](err)
	if !ok || elsewhere.HTTP == "" {
		return nil
	}
	return p.newPeerClient(elsewhere.HTTP)
}

// newPeerClient returns a client for the HTTP port of another proxy.
func (p *Proxy) newPeerClient(address string) *adminclient.Client {
	return &adminclient.Client{Address: address, DefaultHost: p.defaultHost, Credentials: adminclient.Credentials{Token: p.currentConfig().HTTPToken, Direct: true}}
}
