package proxy

import (
	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/topology"
)

// walStreamMetrics returns the metrics of the WAL stream.
func (p *Proxy) walStreamMetrics() admin.Stream {
	stat := p.server.StreamStat()
	s := admin.Stream{
		Bytes: stat.Bytes, LagBytes: stat.LagBytes, Restarts: stat.Restarts,
		CatalogChanges: stat.CatalogChanges, MapLoads: stat.MapLoads, Databases: stat.Mapped,
		Alone:  topology.Now() < p.board.View().AloneUntil,
		States: make(map[string]bool), Commits: make(map[string]uint64),
	}
	for _, state := range walstream.States {
		s.States[string(state)] = state == stat.State
	}
	for scope, commits := range stat.Commits {
		s.Commits[freshness.Scope(scope).String()] = commits
	}
	return s
}

// readConsistencyStatus returns the state that decides whether a follower is fresh enough for a read: the
// consistency level, other proxies and the WAL stream.
func (p *Proxy) readConsistencyStatus() *admin.ReadsStatus {
	stat, v := p.server.StreamStat(), p.board.View()
	s := &admin.ReadsStatus{
		Consistency: p.currentConfig().Reads.Consistency.String(), Alone: topology.Now() < v.AloneUntil, OtherProxies: v.Proxies,
		Stream: admin.StreamStatus{State: string(stat.State), Why: stat.Reason, Remedy: stat.Hint, LagBytes: stat.LagBytes, Databases: stat.Mapped},
	}
	if !stat.Position.IsZero() {
		s.Stream.Position = stat.Position.LSN.String()
	}
	return s
}
