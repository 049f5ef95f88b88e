package proxy

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// metricsSnapshot collects the statistics of all components and converts them for package admin,
// which imports none of those components.
func (p *Proxy) metricsSnapshot() admin.Snapshot {
	sessions := p.server.Stat()
	// Read the node statistics after the session statistics, so that they include every node that
	// the session statistics refer to.
	watch := p.watcher.Stat()
	s := admin.Snapshot{
		Sessions: admin.Sessions{
			Connected: sessions.Connected, Clients: sessions.Clients,
			Replicating: sessions.Replicating, Replications: sessions.Replications,
			Replays: sessions.Replays, Retries: sessions.Retries, Shortcuts: sessions.Shortcuts, Silent: sessions.Silent,
			Waits:      admin.Histogram{Bounds: session.WaitBounds[:], Counts: sessions.WaitTimes, Sum: sessions.Waited},
			WaitsSpent: sessions.WaitsSpent,
			Guards:     sessions.Guards, GuardsShort: sessions.GuardsShort, Probes: sessions.Probes,
			Aligned:        sessions.Aligned,
			OutcomeUnknown: sessions.OutcomeUnknown, LostWrites: sessions.LostWrites, FatesUnknown: sessions.FatesUnknown, StaleAllowed: sessions.StaleAllowed,
			TokensImported: sessions.TokensImported, TokensRefused: sessions.TokensRefused,
			Cancels: sessions.Cancels, Panics: sessions.Panics, Pins: sessions.Pins, Pinned: sessions.Pinned,
		},
		Watch: admin.Watch{
			Timeline: watch.Timeline, Waiting: watch.Waiting, Waits: watch.Waits, Wakeups: watch.Wakeups,
			Nudges: watch.Nudges, NudgeFailures: watch.NudgeFailures,
		},
	}
	s.MaxClients, s.Stream = sessions.MostClients, p.walStreamMetrics()
	for i := range sessions.Databases {
		t := &sessions.Databases[i]
		s.Databases = append(s.Databases, admin.Database{
			Name: t.Database, Logins: t.Logins, Transactions: t.Transactions, Received: t.Received, Sent: t.Sent, InTransactions: t.InTransactions,
			OnLeader: toHistogram(&t.OnLeader), OnFollowers: toHistogram(&t.OnFollowers),
		})
	}
	for i := range sessions.Advice {
		a := &sessions.Advice[i]
		s.Advice = append(s.Advice, admin.Advice{
			Database: a.Database, Statement: a.Statement, Count: a.Count, Followers: a.Followers, Waits: toHistogram(&a.Waits), Late: a.Late, Stale: a.Stale,
		})
	}
	if keeper := p.currentConfig().certs; keeper != nil {
		s.Certificate = new(time.Until(keeper.Expires()))
	}
	if p.stage.Load() != stageStarting && p.failover != nil {
		f := p.failover.Stat()
		s.Changes = admin.Changes{
			Blocked: f.Coordinates && f.Blocked, Steps: f.Steps, Failures: f.Failures, Leaders: f.Changes,
			Foreseen: f.Forecast.Known(), Stuck: f.Forecast.Blocked, Concerns: len(f.Concerns), Limited: f.Limited,
		}
		if !f.Maintenance.IsZero() {
			s.Changes.Maintenance = max(0, time.Until(f.Maintenance))
		}
		s.Lease = toAdminLease(p.election.State(), time.Now())
		s.ClusterFaults = toAdminClusterFaults(p.election.State())
	}
	v := p.board.View()
	if p.stage.Load() != stageStarting && p.failover == nil && v.Servers() > 1 {
		f := failoverStateInObserveMode(v, p.isManagedByPatroni())
		s.Changes.Foreseen, s.Changes.Stuck, s.Changes.Concerns = f.Forecast != nil, f.Forecast != nil && f.Forecast.Blocked, len(f.Concerns)
	}
	leader, now := v.Leader, topology.Now()
	for i, n := range watch.Nodes {
		s.Nodes = append(s.Nodes, toAdminNode(&n.Node, leader, now))
		a := &s.Nodes[i]
		a.Timeline = v.TimelineNumber(a.Timeline)
		if i < len(sessions.Writes) { // a node that was just added has no count yet
			a.Writes = sessions.Writes[i]
		}
		a.Samples, a.Failures = n.Samples, n.Failures
	}
	for _, r := range sessions.ReadsBy {
		n := &s.Nodes[r.Node]
		s.Sessions.Reads = append(s.Sessions.Reads, admin.Reads{Node: n.Address, Role: n.Role, Level: r.Level, Reason: r.Why, Count: r.Count})
	}
	s.Nodes = slices.DeleteFunc(s.Nodes, func(n admin.Node) bool { return n.State == topology.Removed.String() })
	s.Sessions.NotReads = make(map[string]uint64)
	for _, n := range sessions.NotReads {
		s.Sessions.NotReads[n.Reason] += n.Count
	}
	for _, f := range sessions.Fallbacks {
		s.Sessions.Fallbacks = append(s.Sessions.Fallbacks, admin.Fallbacks{To: f.To, Reason: f.Why, Count: f.Count})
	}
	for _, r := range watch.Replicas {
		s.Watch.Replicas = append(s.Watch.Replicas, admin.Replica{
			Application: r.Application, Address: r.Address,
			Write: admin.Distance(r.Write), Flush: admin.Distance(r.Flush), Replay: admin.Distance(r.Replay),
		})
	}
	for _, g := range p.pool.Stat() {
		s.Pools = append(s.Pools, admin.Pool{
			Node: g.Address, Database: g.Database, User: g.User,
			Open: g.Open, Idle: g.Idle, Waiting: g.Waiting, Abandoned: g.Abandoned,
			Opened: g.Opened, Failed: g.Failed, Destroyed: g.Destroyed, TimedOut: g.TimedOut, Lent: g.Lent,
			Waited: g.Waited, Size: g.Size, OldestWait: g.Oldest, OnlyFallbacksWait: g.Waiting > 0 && g.FallbackWaiting == g.Waiting,
		})
	}
	for _, l := range p.engine.Stat().Loops {
		s.Loops = append(s.Loops, admin.Loop{
			Connections: l.Connections, Tasks: l.Tasks, Runnable: l.Runnable, Buffers: l.Buffers, Courteous: l.Courteous,
			Turns: l.Turns, Wakeups: l.Wakeups, Resumes: l.Resumes, Stalls: l.Stalls, Panics: l.Panics,
		})
	}
	return s
}

// visitCounters calls the visit function with the metric name, help text and value of each counter
// that is not part of admin.Snapshot.
func (p *Proxy) visitCounters(visit func(name, help string, value uint64)) { p.server.Counters(visit) }

func toHistogram(d *session.Durations) admin.Histogram {
	return admin.Histogram{Bounds: session.WaitBounds[:], Counts: d.By[:], Sum: d.Total}
}

// toAdminClusterFaults converts the election's disk and link faults for package admin.
func toAdminClusterFaults(s *election.State) *admin.ClusterFaults {
	f := &admin.ClusterFaults{Disk: s.DiskError}
	for _, l := range s.LinkFaults {
		f.Links = append(f.Links, admin.BlockedLink{Peer: l.Peer, Protocol: l.Protocol, Why: l.String()})
	}
	return f
}

// toAdminLease converts this proxy's write lease, as of the given time, to the type of package
// admin.
func toAdminLease(s *election.State, now time.Time) *admin.WriteLease {
	l := &admin.WriteLease{Coordinator: s.Coordinator != "", Voters: len(s.Voters)}
	if !s.Lease.Retiring {
		l.Left = max(0, s.Lease.Until.Sub(now))
	}
	for _, v := range s.Voters {
		if v.Present {
			l.Present++
		}
	}
	return l
}

func toAdminNode(n *topology.Node, leader int, now topology.Instant) admin.Node {
	return admin.Node{
		Address: n.Address, Role: n.Role.String(), State: n.StateName(), Leader: n.ID == leader,
		Timeline: n.Position.Timeline, Position: uint64(n.Position.LSN), Received: uint64(n.Received),
		Follows:  n.Role == topology.RoleFollower,
		LagBytes: n.LagBytes, Lag: n.Lag,
		// A follower's lag is reported only while its WAL is part of the leader's history.
		LagKnown: (n.State == topology.Usable || n.State == topology.Lagging) && n.Lag != topology.LagUnknown,
		AgeKnown: n.Sampled != 0, Age: now.Since(n.Sampled),
	}
}
