package admin

import (
	"maps"
	"math"
	"runtime"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
)

// collector is a prometheus.Collector that takes a Snapshot at every scrape and converts it to
// metrics.
type collector struct {
	snapshot func() Snapshot
	version  string
}

// emitFunc reports one value of a metric, with its label values.
type emitFunc func(value float64, labels ...string)

// metric defines one metric family: its name, help text and labels, and how to read its values from
// a Snapshot.
type metric struct {
	name, help string
	labels     []string

	desc              *prometheus.Desc
	kind              prometheus.ValueType
	collectValues     func(s *Snapshot, out emitFunc)
	collectHistograms func(s *Snapshot, out emitHistogramFunc) // set instead of collectValues for a histogram
}

// emitHistogramFunc reports one histogram of a metric, with its label values.
type emitHistogramFunc func(h *Histogram, labels ...string)

func newMetric(name, help string, labels []string) metric {
	name = "lsnproxy_" + name
	return metric{name: name, help: help, labels: labels, desc: prometheus.NewDesc(name, help, labels, nil)}
}

func newGauge(name, help string, labels []string, collect func(*Snapshot, emitFunc)) metric {
	m := newMetric(name, help, labels)
	m.kind, m.collectValues = prometheus.GaugeValue, collect
	return m
}

func newCounter(name, help string, labels []string, collect func(*Snapshot, emitFunc)) metric {
	m := newMetric(name, help, labels)
	m.kind, m.collectValues = prometheus.CounterValue, collect
	return m
}

func newHistogramMetric(name, help string, labels []string, collect func(*Snapshot, emitHistogramFunc)) metric {
	m := newMetric(name, help, labels)
	m.collectHistograms = collect
	return m
}

// newUnlabeledCollectFunc returns a function that collects a metric with a single value and no labels.
func newUnlabeledCollectFunc[T int | int64 | uint64](value func(*Snapshot) T) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) { out(float64(value(s))) }
}

// newLeaseCollectFunc returns a function that collects a metric about the proxy's write lease (its
// time-limited permission to write). The metric is absent if the proxy needs no lease.
func newLeaseCollectFunc(value func(*WriteLease) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		if s.Lease != nil {
			out(value(s.Lease))
		}
	}
}

func newPerNodeCollectFunc(value func(n *Node, out emitFunc)) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Nodes {
			value(&s.Nodes[i], out)
		}
	}
}

func newPerReplicaCollectFunc(value func(d *Distance, out func(float64))) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Watch.Replicas {
			r := &s.Watch.Replicas[i]
			value(&r.Write, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "write") })
			value(&r.Flush, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "flush") })
			value(&r.Replay, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "replay") })
		}
	}
}

func newPerPoolCollectFunc(value func(*Pool) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Pools {
			p := &s.Pools[i]
			out(value(p), p.Node, sanitizeLabel(p.Database), sanitizeLabel(p.User))
		}
	}
}

func newPerDatabaseCollectFunc(value func(*Database) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Databases {
			out(value(&s.Databases[i]), sanitizeLabel(s.Databases[i].Name))
		}
	}
}

func newDryRunCollectFunc(value func(*Advice) uint64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Advice {
			out(float64(value(&s.Advice[i])), sanitizeLabel(s.Advice[i].Database), s.Advice[i].Statement)
		}
	}
}

func newPerEventLoopCollectFunc[T int | uint64 | float64](value func(*Loop) T) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Loops {
			out(float64(value(&s.Loops[i])), strconv.Itoa(i))
		}
	}
}

var (
	byNode = []string{"node"}
	byRole = []string{"node", "role"}
	byPool = []string{"node", "database", "user"}
	byLoop = []string{"loop"}
	byLag  = []string{"application", "address", "lag"}

	byDatabase = []string{"database"}
	byAdvice   = []string{"database", "statement"}
)

// metricGroups lists the metrics by the sections of docs/metrics.md.
var metricGroups = []struct {
	title   string
	metrics []metric
}{
	{"Clients and statements", sessionMetrics},
	{"Health", healthMetrics},
	{"Faults of the proxy cluster", clusterFaultMetrics},
	{"Databases", databaseMetrics},
	{"Nodes, replication and failover", nodeMetrics},
	{"WAL stream", streamMetrics},
	{"Connection pools", poolMetrics},
	{"Dry run", adviceMetrics},
	{"Event loops", loopMetrics},
}

var allMetrics = slices.Concat(sessionMetrics, healthMetrics, clusterFaultMetrics, databaseMetrics, nodeMetrics, streamMetrics, poolMetrics, loopMetrics, adviceMetrics)

var sessionMetrics = []metric{
	newGauge("clients", "Client connections currently open.", nil, newUnlabeledCollectFunc(func(s *Snapshot) int64 { return s.Sessions.Connected })),
	newGauge("max_clients", "Configured limit on client connections; 0 means no limit.", nil, newUnlabeledCollectFunc(func(s *Snapshot) int { return s.MaxClients })),
	newCounter("clients_accepted_total", "Client connections accepted, including those that failed to log in.", nil, newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Clients })),
	newGauge("certificate_seconds", "Time until the TLS certificate that the proxy presents to clients expires. Absent without a certificate.", nil, func(s *Snapshot, out emitFunc) {
		if s.Certificate != nil {
			out(s.Certificate.Seconds())
		}
	}),
	newGauge("replication_connections", "Replication connections currently open through the proxy.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) int64 { return s.Sessions.Replicating })),
	newCounter("replication_connections_total", "Replication connections started through the proxy.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Replications })),
	newCounter("reads_total", "Read statements executed, including those inside transactions, by node, consistency level and routing reason.",
		[]string{"node", "role", "level", "reason"}, func(s *Snapshot, out emitFunc) {
			for _, r := range s.Sessions.Reads {
				out(float64(r.Count), r.Node, r.Role, r.Level, r.Reason)
			}
		}),
	newCounter("writes_total", "Requests sent to the leader because they may write.", byRole,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) { out(float64(n.Writes), n.Address, n.Role) })),
	newCounter("leader_statements_total", "Requests that ran on the leader because the proxy could not prove that they only read, by reason.", []string{"reason"},
		func(s *Snapshot, out emitFunc) {
			for _, reason := range slices.Sorted(maps.Keys(s.Sessions.NotReads)) {
				out(float64(s.Sessions.NotReads[reason]), reason)
			}
		}),
	newCounter("read_fallbacks_total", "Reads that no follower could serve at their consistency level, by the fallback used (leader, stale or error) and the reason.", []string{"to", "reason"},
		func(s *Snapshot, out emitFunc) {
			for _, f := range s.Sessions.Fallbacks {
				out(float64(f.Count), f.To, f.Reason)
			}
		}),
	newCounter("replays_total", "Reads that a follower rejected and that were retried on the leader, or on another follower after a recovery conflict, by SQLSTATE. Not related to WAL replay.", []string{"sqlstate"},
		func(s *Snapshot, out emitFunc) {
			for _, code := range slices.Sorted(maps.Keys(s.Sessions.Replays)) {
				out(float64(s.Sessions.Replays[code]), code)
			}
		}),
	newCounter("shortcuts_total", "Reads served entirely by the shortcut, the proxy's cheapest read path.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Shortcuts })),
	newCounter("retries_total", "Reads retried because the server connection was lost before any response reached the client.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Retries })),
	newCounter("silent_connections_total", "Server connections closed because their server stopped responding.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Silent })),
	newHistogramMetric("read_wait_seconds", "Time that reads waited for a follower to replay the WAL that they need. Reads that did not wait are not included.", nil,
		func(s *Snapshot, out emitHistogramFunc) { out(&s.Sessions.Waits) }),
	newCounter("read_waits_spent_total", "Waits of reads for a follower that timed out or were interrupted.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.WaitsSpent })),
	newCounter("guards_total", "Replay LSN checks: queries sent to a follower before a read, to confirm that it has replayed the WAL that the read needs.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Guards })),
	newCounter("guards_short_total", "Replay LSN checks that found the follower too far behind, so that the read was routed again.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.GuardsShort })),
	newCounter("probes_total", "LSN lookups on the leader directly after a commit, to set the session token.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Probes })),
	newCounter("aligned_total", "Times the proxy sent commands to a server connection to make its settings match those of the session that acquired it.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Aligned })),
	newCounter("outcome_unknown_total", "Requests that lost their connection to the leader and may or may not have committed.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.OutcomeUnknown })),
	newCounter("lost_writes_total", "Errors sent to sessions because a failover may have lost a write that they made or read, or that their imported token covers.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.LostWrites })),
	newCounter("fates_unknown_total", "Errors sent to sessions because the proxy cannot determine whether a failover lost their last write.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.FatesUnknown })),
	newCounter("stale_reads_allowed_total", "Reads that ran on a follower that may be too stale for their consistency level, because the fallback is stale or the database is read-only.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.StaleAllowed })),
	newCounter("tokens_imported_total", "Session tokens that clients supplied and the proxy accepted.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.TokensImported })),
	newCounter("tokens_refused_total", "Session tokens rejected because they were malformed, from another cluster, or ahead of the leader.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.TokensRefused })),
	newCounter("cancels_total", "Cancel requests that matched a session of this proxy.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Cancels })),
	newCounter("panics_total", "Sessions terminated by an internal error (a panic) in the proxy.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Sessions.Panics })),
	newGauge("sessions_pinned", "Sessions currently pinned to a server connection, because they have state there that cannot be moved.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) int64 { return s.Sessions.Pinned })),
	newCounter("pins_total", "Times a session created state that pins it to its server connection, by reason.", []string{"reason"},
		func(s *Snapshot, out emitFunc) {
			for _, reason := range slices.Sorted(maps.Keys(s.Sessions.Pins)) {
				out(float64(s.Sessions.Pins[reason]), reason)
			}
		}),
}

var databaseMetrics = []metric{
	newHistogramMetric("statement_seconds", "Request duration from arrival at the proxy to the end of the response, including waits in the proxy, by the role of the node that ran the last statement.",
		[]string{"database", "role"}, func(s *Snapshot, out emitHistogramFunc) {
			for i := range s.Databases {
				d := &s.Databases[i]
				out(&d.OnLeader, sanitizeLabel(d.Name), "leader")
				out(&d.OnFollowers, sanitizeLabel(d.Name), "follower")
			}
		}),
	newCounter("transactions_total", "Transactions completed. A statement outside a transaction block counts as one.", byDatabase,
		newPerDatabaseCollectFunc(func(d *Database) float64 { return float64(d.Transactions) })),
	newCounter("transaction_seconds_total", "Total time spent in transactions.", byDatabase,
		newPerDatabaseCollectFunc(func(d *Database) float64 { return d.InTransactions.Seconds() })),
	newCounter("received_bytes_total", "Bytes received from clients.", byDatabase, newPerDatabaseCollectFunc(func(d *Database) float64 { return float64(d.Received) })),
	newCounter("sent_bytes_total", "Bytes sent to clients.", byDatabase, newPerDatabaseCollectFunc(func(d *Database) float64 { return float64(d.Sent) })),
	newCounter("logins_total", "Successful client logins.", byDatabase, newPerDatabaseCollectFunc(func(d *Database) float64 { return float64(d.Logins) })),
}

var adviceMetrics = []metric{
	newCounter("advice_statements_total", "Statements examined by a dry run (reads.advise), by kind of statement.", byAdvice,
		newDryRunCollectFunc(func(a *Advice) uint64 { return a.Count })),
	newCounter("advice_on_followers_total", "Dry run: statements that would have run on a follower.", byAdvice,
		newDryRunCollectFunc(func(a *Advice) uint64 { return a.Followers })),
	newCounter("advice_late_total", "Dry run: reads that would have fallen back because no follower caught up in time.", byAdvice,
		newDryRunCollectFunc(func(a *Advice) uint64 { return a.Late })),
	newCounter("advice_stale_total", "Dry run: reads that would have missed their own session's writes with plain round-robin balancing over the followers.", byAdvice,
		newDryRunCollectFunc(func(a *Advice) uint64 { return a.Stale })),
	newHistogramMetric("advice_wait_seconds", "Dry run: time that reads would have waited for a follower. Reads that would not have waited are not included.", byAdvice,
		func(s *Snapshot, out emitHistogramFunc) {
			for i := range s.Advice {
				out(&s.Advice[i].Waits, sanitizeLabel(s.Advice[i].Database), s.Advice[i].Statement)
			}
		}),
}

var nodeMetrics = []metric{
	newGauge("leaders", "Nodes that are up and report themselves as a primary. More than 1 risks split brain: direct writes to the wrong node will be lost.", nil,
		func(s *Snapshot, out emitFunc) {
			claims := 0
			for i := range s.Nodes {
				if s.Nodes[i].claimsLeadership() {
					claims++
				}
			}
			out(float64(claims))
		}),
	newGauge("node_state", "Always 1; the labels give the node's current role and state.", []string{"node", "role", "state"},
		newPerNodeCollectFunc(func(n *Node, out emitFunc) { out(1, n.Address, n.Role, n.State) })),
	newGauge("node_leader", "1 for the node that this proxy treats as the leader, 0 for all others.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) { out(boolToFloat(n.Leader), n.Address) })),
	newGauge("node_lag_bytes", "Replication lag in bytes: WAL that the leader has flushed and the follower has not replayed; +Inf if unknown.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) {
			if n.Follows {
				out(valueOrInf(n.LagKnown, float64(n.LagBytes)), n.Address)
			}
		})),
	newGauge("node_lag_seconds", "Replication lag in time: how long ago the leader was at the follower's replay LSN; +Inf if unknown.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) {
			if n.Follows {
				out(valueOrInf(n.LagKnown, n.Lag.Seconds()), n.Address)
			}
		})),
	newGauge("replication_lag_bytes", "WAL that the leader has written and a replica has not yet written, flushed or replayed, from the leader's pg_stat_replication.", byLag,
		newPerReplicaCollectFunc(func(d *Distance, out func(float64)) { out(float64(d.Bytes)) })),
	newGauge("replication_lag_seconds", "A replica's write_lag, flush_lag and replay_lag, from the leader's pg_stat_replication.", byLag,
		newPerReplicaCollectFunc(func(d *Distance, out func(float64)) {
			if d.Time >= 0 {
				out(d.Time.Seconds())
			}
		})),
	newGauge("node_timeline", "Timeline that the node is on.", byNode, newPerNodeCollectFunc(func(n *Node, out emitFunc) {
		if n.Timeline != 0 {
			out(float64(n.Timeline), n.Address)
		}
	})),
	newGauge("node_position_bytes", "Replay LSN of a follower, or insert LSN of a leader, as a number.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) {
			if n.Position != 0 {
				out(float64(n.Position), n.Address)
			}
		})),
	newGauge("node_received_bytes", "LSN up to which the node has WAL on disk (received by a follower, flushed by a leader), as a number.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) {
			if n.Received != 0 {
				out(float64(n.Received), n.Address)
			}
		})),
	newGauge("node_sample_age_seconds", "Time since the last successful health check of the node.", byNode, newPerNodeCollectFunc(func(n *Node, out emitFunc) {
		if n.AgeKnown {
			out(n.Age.Seconds(), n.Address)
		}
	})),
	newCounter("node_samples_total", "Successful health checks of the node. Each reads the node's LSNs.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) { out(float64(n.Samples), n.Address) })),
	newCounter("node_failures_total", "Failed health checks of the node, including failed connection attempts.", byNode,
		newPerNodeCollectFunc(func(n *Node, out emitFunc) { out(float64(n.Failures), n.Address) })),
	newGauge("timeline", "Highest timeline seen on any node. The proxy rejects a leader on a lower timeline.", nil,
		func(s *Snapshot, out emitFunc) { out(float64(s.Watch.Timeline)) }),
	newGauge("watch_waiting", "Current waits for a change of the cluster state, such as a follower reaching an LSN. Includes the proxy's own background waits.", nil, newUnlabeledCollectFunc(func(s *Snapshot) int { return s.Watch.Waiting })),
	newCounter("watch_waits_total", "Waits started for a change of the cluster state, such as a follower reaching an LSN.", nil, newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Watch.Waits })),
	newCounter("watch_wakeups_total", "Waits for a change of the cluster state that ended because the change occurred.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Watch.Wakeups })),
	newCounter("nudges_total", "WAL flushes forced on an idle leader, so that followers can receive the WAL that the proxy is waiting for.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Watch.Nudges })),
	newGauge("failover_blocked", "1 while a leader change is waiting for an operator or a server. Always 0 on proxies other than the coordinator.", nil,
		func(s *Snapshot, out emitFunc) {
			if s.Changes.Blocked {
				out(1)
			} else {
				out(0)
			}
		}),
	newGauge("failover_foreseen_blocked", "1 if this proxy predicts that no follower could be promoted if the leader failed now. SHOW FAILOVER gives the reason.", nil,
		func(s *Snapshot, out emitFunc) {
			if s.Changes.Foreseen {
				out(boolToFloat(s.Changes.Stuck))
			}
		}),
	newGauge("failover_concerns", "Current warnings about the nodes while there is a leader. SHOW CONCERNS lists them.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) int { return s.Changes.Concerns })),
	newGauge("failover_limited", "1 while there have been so many recent failovers that failover.limit delays the next one.", nil,
		func(s *Snapshot, out emitFunc) { out(boolToFloat(s.Changes.Limited)) }),
	newGauge("failover_maintenance_seconds", "Time left in the maintenance window, during which an unresponsive leader is not replaced; 0 outside a window.", nil,
		func(s *Snapshot, out emitFunc) { out(s.Changes.Maintenance.Seconds()) }),
	newGauge("lease_seconds", "Time left on this proxy's write lease; 0 means that it may not write, and +Inf that the lease does not expire. Absent if the proxy needs no lease.", nil,
		newLeaseCollectFunc(func(l *WriteLease) float64 {
			if isUnlimitedLease(l.Left.Seconds()) {
				return math.Inf(1)
			}
			return l.Left.Seconds()
		})),
	newGauge("coordinator_known", "1 if this proxy knows which proxy is the coordinator, otherwise 0.", nil,
		newLeaseCollectFunc(func(l *WriteLease) float64 { return boolToFloat(l.Coordinator) })),
	newGauge("voters", "Proxies that vote in the election of the coordinator.", nil, newLeaseCollectFunc(func(l *WriteLease) float64 { return float64(l.Voters) })),
	newGauge("voters_present", "Voting proxies that this proxy sees as alive. A quorum is more than half of all voters.", nil,
		newLeaseCollectFunc(func(l *WriteLease) float64 { return float64(l.Present) })),
	newCounter("failover_steps_total", "Failover steps that this proxy attempted as the coordinator: decisions, and actions on nodes such as promoting or repointing.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Changes.Steps })),
	newCounter("failover_step_failures_total", "Failover steps that failed.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Changes.Failures })),
	newCounter("failover_leaders_total", "New leaders that this proxy published as the coordinator.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Changes.Leaders })),
	newCounter("nudge_failures_total", "Failed attempts to force a WAL flush on an idle leader.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Watch.NudgeFailures })),
}

var poolMetrics = []metric{
	newGauge("pool_open", "Server connections currently open.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Open) })),
	newGauge("pool_idle", "Server connections that are open and not in use.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Idle) })),
	newGauge("pool_abandoned", "Backends that are still running although the proxy has closed their connections. They count as open.", byPool,
		newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Abandoned) })),
	newGauge("pool_waiting", "Sessions currently waiting for a server connection.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Waiting) })),
	newGauge("pool_size", "Maximum number of server connections in the pool, not counting its reserve.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Size) })),
	newGauge("pool_oldest_wait_seconds", "Longest current wait of a session for a server connection; 0 if no session is waiting.", byPool,
		newPerPoolCollectFunc(func(p *Pool) float64 { return p.OldestWait.Seconds() })),
	newCounter("pool_opened_total", "Server connections opened.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Opened) })),
	newCounter("pool_failed_total", "Failed attempts to open a server connection.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Failed) })),
	newCounter("pool_destroyed_total", "Server connections closed, for any reason.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Destroyed) })),
	newCounter("pool_timeouts_total", "Waits for a server connection that timed out.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.TimedOut) })),
	newCounter("pool_lent_total", "Times a session acquired a server connection from the pool.", byPool, newPerPoolCollectFunc(func(p *Pool) float64 { return float64(p.Lent) })),
	newCounter("pool_wait_seconds_total", "Total time that sessions waited for a server connection.", byPool,
		newPerPoolCollectFunc(func(p *Pool) float64 { return p.Waited.Seconds() })),
}

var loopMetrics = []metric{
	newGauge("loop_connections", "Client and server connections attached to the event loop.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) int { return l.Connections })),
	newGauge("loop_tasks", "Tasks (coroutines that serve clients) that have started on the event loop and not finished.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) int { return l.Tasks })),
	newGauge("loop_tasks_runnable", "Tasks that are running or ready to run on the event loop.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) int { return l.Runnable })),
	newGauge("loop_buffers", "I/O buffers in use on the event loop.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) int { return l.Buffers })),
	newGauge("loop_courteous", "1 while the event loop is busy and runs under SCHED_BATCH, so that it waits for a free CPU instead of preempting other threads.", byLoop,
		newPerEventLoopCollectFunc(func(l *Loop) float64 { return boolToFloat(l.Courteous) })),
	newCounter("loop_turns_total", "Iterations of the event loop.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) uint64 { return l.Turns })),
	newCounter("loop_wakeups_total", "Iterations of the event loop that began because another goroutine woke it.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) uint64 { return l.Wakeups })),
	newCounter("loop_resumes_total", "Times the event loop started or resumed a task.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) uint64 { return l.Resumes })),
	newCounter("loop_stalls_total", "Times a task blocked the event loop by running for more than 10 ms without yielding.", byLoop, newPerEventLoopCollectFunc(func(l *Loop) uint64 { return l.Stalls })),
	newCounter("loop_panics_total", "Tasks and callbacks on the event loop that ended with an internal error (a panic).", byLoop, newPerEventLoopCollectFunc(func(l *Loop) uint64 { return l.Panics })),
}

var buildInfo = prometheus.NewDesc("lsnproxy_build_info", "Always 1; the labels give the versions of lsnproxy and Go.", []string{"version", "goversion"}, nil)

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- buildInfo
	for _, m := range allMetrics {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	out <- prometheus.MustNewConstMetric(buildInfo, prometheus.GaugeValue, 1, c.version, runtime.Version())
	s := c.snapshot()
	for _, m := range allMetrics {
		if m.collectHistograms != nil {
			m.collectHistograms(&s, func(h *Histogram, labels ...string) { out <- h.toPrometheus(m.desc, labels) })
			continue
		}
		m.collectValues(&s, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(m.desc, m.kind, value, labels...)
		})
	}
}

// toPrometheus converts h to a Prometheus histogram, whose bucket counts are cumulative.
func (h *Histogram) toPrometheus(desc *prometheus.Desc, labels []string) prometheus.Metric {
	buckets := make(map[float64]uint64, len(h.Bounds))
	sum := uint64(0)
	for i, count := range h.Counts {
		if sum += count; i < len(h.Bounds) {
			buckets[h.Bounds[i].Seconds()] = sum
		}
	}
	return prometheus.MustNewConstHistogram(desc, sum, h.Sum.Seconds(), buckets, labels...)
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// valueOrInf returns value if ok is true, and otherwise +Inf, so that an alert on high lag also
// fires when the lag is unknown.
func valueOrInf(ok bool, value float64) float64 {
	if !ok {
		return math.Inf(1)
	}
	return value
}

// sanitizeLabel quotes a name that is not valid UTF-8. Label values must be UTF-8, and clients can
// choose any name.
func sanitizeLabel(name string) string {
	if utf8.ValidString(name) {
		return name
	}
	return strconv.QuoteToASCII(name)
}
