package proxy

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// findObservedNode returns the node in the current View, or zero.
func (p *Proxy) findObservedNode(address string) topology.Node {
	nodes := p.board.View().Nodes
	if i := slices.IndexFunc(nodes, func(n topology.Node) bool { return n.Address == address && n.State != topology.Removed }); i >= 0 {
		return nodes[i]
	}
	return topology.Node{}
}

// requestSample makes the watcher sample a node at once, instead of after monitor.interval.
func (p *Proxy) requestSample(address string) {
	if n, now := p.findObservedNode(address), topology.Now(); n.Address != "" {
		wait := p.watcher.Await(lagwatch.Need{Node: n.ID, Next: true}, func(v *topology.View) bool { return v.Nodes[n.ID].Sampled > now }, func() {})
		time.AfterFunc(time.Second, wait.Cancel) // the node may not answer
	}
}

// startFailover starts the component that detects a failed leader and runs failovers, if the
// configuration needs it.
func (p *Proxy) startFailover(c config.Config) {
	if !c.NeedsFailover() {
		p.startCommitMonitor(c)
		return
	}
	f := &c.Failover
	o := failover.Options{
		Settings: failover.Settings{
			Mode: f.Mode, Timeout: f.Timeout, Sync: f.Durability == "sync", MaxLost: uint64(f.MaxLost),
			RequireAll: f.RequireAll, Drain: f.Drain,
			RequireFence: f.Hooks.FenceRequired, RequireStandby: f.RequireStandby, Limit: failover.Limit(f.Limit),
		},
		Database: f.Database, NoRecord: !f.Record,
		Hooks: failover.Hooks{
			Suspect: f.Hooks.Suspect, Fence: f.Hooks.Fence, Promote: f.Hooks.Promote,
			Repoint: f.Hooks.Repoint, Rejoin: f.Hooks.Rejoin,
		},
		HookTimeout: f.Hooks.Timeout, Acknowledged: p.server.Acknowledged, Unplaced: p.server.Unplaced, Log: p.log,
		RememberedSystem: p.remembered.System, RememberedTimeline: p.remembered.Number,
	}
	for _, n := range p.board.View().Nodes {
		o.Nodes = append(o.Nodes, n.Address)
	}
	login := c.FailoverLogin(p.currentConfig().serverTLS)
	o.User, o.Password, o.TLS = login.User, login.Password, login.TLS
	o.Rejects = func(address string) bool { return p.board.View().Rejects(address) }
	o.Watched = func(address string) (int64, bool) { return p.board.View().ServerAt(address) }
	o.MayBeLeaderCopy = func(address string, run int64, timeline uint32) bool {
		return p.board.View().MayBeLeaderCopy(address, run, timeline)
	}
	o.Observed, o.Resample = p.findObservedNode, p.requestSample
	o.Patroni = f.PatroniURLs()
	o.Priority = func(address string) int { return p.currentConfig().NodePriority(address) }
	o.NoLoadBalance = func(addresses []string) { p.watcher.SetDrained(topology.DrainedByPatroni, addresses) }
	if o.Database == "" {
		o.Database = c.Monitor.Database
	}
	if f.PatroniCA != "" {
		o.PatroniCA, _ = config.LoadCertPool(f.PatroniCA) // validated when the configuration was loaded
	}
	p.failover, p.failoverMode = failover.New(savingDecider{p.election, p}, o), f.Mode
	p.failover.Start()
}

func (p *Proxy) stopFailover() {
	if m := p.commitMonitor.Load(); m != nil {
		m.Close()
	}
	if p.failover != nil {
		p.failover.Stop()
	}
}

// failoverState returns the failover section of `lsnproxy status`.
func (p *Proxy) failoverState() *admin.FailoverState {
	s := p.failover.Status()
	f := &admin.FailoverState{Coordinates: s.Coordinates, Phase: string(s.Phase), Blocked: s.Blocked, Why: s.Why, Remedy: s.Remedy}
	if s.Forecast.Known() {
		f.Forecast = (*admin.Forecast)(&s.Forecast)
	}
	for _, n := range s.Nodes {
		if n.Agent {
			f.Agents = append(f.Agents, n.Address)
		}
	}
	for _, c := range s.Concerns {
		f.Concerns = append(f.Concerns, admin.Concern(c))
	}
	if !s.Maintenance.IsZero() {
		f.Maintenance = &s.Maintenance
	}
	return f
}

// switchover returns a function that promotes the node at the given address, or the best follower if
// the address is empty. If another proxy is the elected coordinator, the function returns an
// *admin.Elsewhere error that names that proxy.
func (p *Proxy) switchover(acceptSlotLoss bool) func(ctx context.Context, to string) error {
	return func(ctx context.Context, to string) error {
		if p.stage.Load() == stageStarting {
			return errStarting
		}
		if p.failover == nil {
			return errors.New("switchover is not available: failover.mode is observe")
		}
		err := p.failover.RunSwitchover(ctx, failover.Wish{To: to, AcceptSlotLoss: acceptSlotLoss})
		if errors.Is(err, election.ErrNotCoordinator) {
			return p.notCoordinatorError()
		}
		return err
	}
}
