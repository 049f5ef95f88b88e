package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/topology"
)

// streamMetrics returns the metrics of the WAL stream.
func (p *Proxy) streamMetrics() admin.Stream {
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

// readsStatus returns the state that decides whether a follower is fresh enough for a read: the
// consistency level, other proxies and the WAL stream.
func (p *Proxy) readsStatus() *admin.ReadsStatus {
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

// CheckStream asks the servers whether the proxy could stream their WAL, and prints the result. Followers are
// asked too, because a failover can make any of them the leader. It prints nothing if no server can be reached,
// as when a configuration is checked before it is deployed.
func CheckStream(w io.Writer, c *config.Config) {
	if !c.Monitor.WALStream {
		fmt.Fprint(w, "WAL stream: off", adminclient.FormatStreamProblem("monitor.wal_stream is false", ""))
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.Monitor.Timeout)
	defer cancel()
	login := backend.Login{User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database, TLS: c.Servers.TLSOptions()}
	resolver := nodeResolver{log: slog.New(slog.DiscardHandler)}
	addresses, _ := resolver.resolveServers(ctx, c)
	probes, errs := make([]walstream.Probe, len(addresses)), make([]error, len(addresses))
	var running sync.WaitGroup
	for i, address := range addresses {
		running.Go(func() { probes[i], errs[i] = walstream.ProbeServer(ctx, address, login, len(addresses)-1) })
	}
	running.Wait()

	leader := slices.IndexFunc(probes, func(p walstream.Probe) bool { return p.Leader })
	if leader < 0 {
		if i := slices.IndexFunc(errs, backend.Refused); i >= 0 {
			fmt.Fprintf(w, "WAL stream: not checked: %s: %v\n", addresses[i], errs[i])
		} else if slices.Contains(errs, nil) {
			fmt.Fprintln(w, "WAL stream: not checked: no leader is reachable")
		}
		return
	}
	if status := probes[leader].Status; status.State != walstream.Streaming {
		fmt.Fprint(w, "WAL stream: unavailable", adminclient.FormatStreamProblem(status.Reason, status.Hint))
	} else {
		fmt.Fprintf(w, "WAL stream: available from %s; a read waits only for commits on its own tables\n", addresses[leader])
		for i, probe := range probes {
			if errs[i] == nil && probe.Status.State != walstream.Streaming {
				fmt.Fprintf(w, "WAL stream: unavailable if %s becomes the leader%s", addresses[i], adminclient.FormatStreamProblem(probe.Status.Reason, probe.Status.Hint))
			}
		}
	}
	fmt.Fprintf(w, "level auto: reads query the leader's LSN unless only one proxy is running (running now: %d)\n", probes[leader].Proxies)
}
