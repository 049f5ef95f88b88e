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

// unlabeled returns the collect function of a metric that has a single value and no labels.
func unlabeled[T int | int64 | uint64](value func(*Snapshot) T) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) { out(float64(value(s))) }
}

// fromLease returns the collect function of a metric that exists only if the proxy needs a write
// lease.
func fromLease(value func(*WriteLease) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		if s.Lease != nil {
			out(value(s.Lease))
		}
	}
}

func perNode(value func(n *Node, out emitFunc)) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Nodes {
			value(&s.Nodes[i], out)
		}
	}
}

func perReplica(value func(d *Distance, out func(float64))) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Watch.Replicas {
			r := &s.Watch.Replicas[i]
			value(&r.Write, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "write") })
			value(&r.Flush, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "flush") })
			value(&r.Replay, func(v float64) { out(v, sanitizeLabel(r.Application), r.Address, "replay") })
		}
	}
}

func perPool(value func(*Pool) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Pools {
			p := &s.Pools[i]
			out(value(p), p.Node, sanitizeLabel(p.Database), sanitizeLabel(p.User))
		}
	}
}

func perDatabase(value func(*Database) float64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Databases {
			out(value(&s.Databases[i]), sanitizeLabel(s.Databases[i].Name))
		}
	}
}

func perAdvice(value func(*Advice) uint64) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		for i := range s.Advice {
			out(float64(value(&s.Advice[i])), sanitizeLabel(s.Advice[i].Database), s.Advice[i].Statement)
		}
	}
}

func perLoop[T int | uint64 | float64](value func(*Loop) T) func(*Snapshot, emitFunc) {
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
	{"Clients and their statements", sessionMetrics},
	{"Databases", databaseMetrics},
	{"Servers and who leads", nodeMetrics},
	{"Freshness of tables", streamMetrics},
	{"Server connections", poolMetrics},
	{"Dry run", adviceMetrics},
	{"Event loops", loopMetrics},
}

var allMetrics = slices.Concat(sessionMetrics, databaseMetrics, nodeMetrics, streamMetrics, poolMetrics, loopMetrics, adviceMetrics)

var sessionMetrics = []metric{
	newGauge("clients", "Clients connected.", nil, unlabeled(func(s *Snapshot) int64 { return s.Sessions.Connected })),
	newGauge("max_clients", "Most clients that may be connected at once; 0: no limit.", nil, unlabeled(func(s *Snapshot) int { return s.MaxClients })),
	newCounter("clients_accepted_total", "Clients that have connected.", nil, unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Clients })),
	newGauge("certificate_seconds", "Until the certificate that clients are shown ends.", nil, func(s *Snapshot, out emitFunc) {
		if s.Certificate != nil {
			out(s.Certificate.Seconds())
		}
	}),
	newGauge("replication_connections", "Clients that are replication connections.", nil,
		unlabeled(func(s *Snapshot) int64 { return s.Sessions.Replicating })),
	newCounter("replication_connections_total", "Replication connections that have begun.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Replications })),
	newCounter("reads_total", "Read statements executed on a node, also inside transactions, by their level of consistency and why they ran there.",
		[]string{"node", "role", "level", "reason"}, func(s *Snapshot, out emitFunc) {
			for _, r := range s.Sessions.Reads {
				out(float64(r.Count), r.Node, r.Role, r.Level, r.Reason)
			}
		}),
	newCounter("writes_total", "Statements sent to the leader because they may write.", byRole,
		perNode(func(n *Node, out emitFunc) { out(float64(n.Writes), n.Address, n.Role) })),
	newCounter("leader_statements_total", "Statements that ran on the leader because they are not provably reads, by reason.", []string{"reason"},
		func(s *Snapshot, out emitFunc) {
			for _, reason := range slices.Sorted(maps.Keys(s.Sessions.NotReads)) {
				out(float64(s.Sessions.NotReads[reason]), reason)
			}
		}),
	newCounter("read_fallbacks_total", "Reads that no follower would do for, by what became of them and why.", []string{"to", "reason"},
		func(s *Snapshot, out emitFunc) {
			for _, f := range s.Sessions.Fallbacks {
				out(float64(f.Count), f.To, f.Reason)
			}
		}),
	newCounter("replays_total", "Statements run again on the leader because a follower refused them, by its SQLSTATE.", []string{"sqlstate"},
		func(s *Snapshot, out emitFunc) {
			for _, code := range slices.Sorted(maps.Keys(s.Sessions.Replays)) {
				out(float64(s.Sessions.Replays[code]), code)
			}
		}),
	newCounter("shortcuts_total", "Reads on followers that had nothing special about them, and so cost the proxy least.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Shortcuts })),
	newCounter("retries_total", "Statements run again because the server connection was lost before anything was answered.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Retries })),
	newCounter("silent_connections_total", "Server connections given up because nothing came from the follower.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Silent })),
	newHistogramMetric("read_wait_seconds", "Time reads have waited for a follower to apply what they must not miss.", nil,
		func(s *Snapshot, out emitHistogramFunc) { out(&s.Sessions.Waits) }),
	newCounter("read_waits_spent_total", "Reads that waited for a follower in vain.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.WaitsSpent })),
	newCounter("guards_total", "Reads sent behind a question for the follower's position.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Guards })),
	newCounter("guards_short_total", "Reads that went elsewhere because the follower, asked for its position, was not there yet.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.GuardsShort })),
	newCounter("probes_total", "Positions asked for to learn what a session has written or read.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Probes })),
	newCounter("aligned_total", "Server connections brought in line with the settings of the session they are lent to.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Aligned })),
	newCounter("outcome_unknown_total", "Requests whose server connection was lost when they may have committed.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.OutcomeUnknown })),
	newCounter("lost_writes_total", "Sessions told that a write of theirs may have been lost in a failover.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.LostWrites })),
	newCounter("fates_unknown_total", "Sessions told that it is not known whether a failover has lost their last write.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.FatesUnknown })),
	newCounter("stale_reads_allowed_total", "Reads run on a follower that had not applied what their level asks for, because their policy allows it.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.StaleAllowed })),
	newCounter("tokens_imported_total", "Tokens that sessions were given by their clients.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.TokensImported })),
	newCounter("tokens_refused_total", "Tokens refused: malformed, of another system, or ahead of the leader.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.TokensRefused })),
	newCounter("cancels_total", "Cancel requests that were for a session.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Cancels })),
	newCounter("panics_total", "Sessions ended by an error in the proxy's own code.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Sessions.Panics })),
	newGauge("sessions_pinned", "Sessions that hold on to a server connection because of what they have left there.", nil,
		unlabeled(func(s *Snapshot) int64 { return s.Sessions.Pinned })),
	newCounter("pins_total", "Times a session left something on its server connection that cannot be carried to another, by what.", []string{"reason"},
		func(s *Snapshot, out emitFunc) {
			for _, reason := range slices.Sorted(maps.Keys(s.Sessions.Pins)) {
				out(float64(s.Sessions.Pins[reason]), reason)
			}
		}),
}

var databaseMetrics = []metric{
	newHistogramMetric("statement_seconds", "How long requests took, from their arrival to the end of the answer, waits in the proxy included, by where the last statement of each ran.",
		[]string{"database", "role"}, func(s *Snapshot, out emitHistogramFunc) {
			for i := range s.Databases {
				d := &s.Databases[i]
				out(&d.OnLeader, sanitizeLabel(d.Name), "leader")
				out(&d.OnFollowers, sanitizeLabel(d.Name), "follower")
			}
		}),
	newCounter("transactions_total", "Transactions that have ended; a statement outside any is one of its own.", byDatabase,
		perDatabase(func(d *Database) float64 { return float64(d.Transactions) })),
	newCounter("transaction_seconds_total", "How long transactions took, added up.", byDatabase,
		perDatabase(func(d *Database) float64 { return d.InTransactions.Seconds() })),
	newCounter("received_bytes_total", "Bytes received from clients.", byDatabase, perDatabase(func(d *Database) float64 { return float64(d.Received) })),
	newCounter("sent_bytes_total", "Bytes sent to clients.", byDatabase, perDatabase(func(d *Database) float64 { return float64(d.Sent) })),
	newCounter("logins_total", "Clients that have logged in.", byDatabase, perDatabase(func(d *Database) float64 { return float64(d.Logins) })),
}

var adviceMetrics = []metric{
	newCounter("advice_statements_total", "Statements that a dry run (reads.advise) has looked at, by what they are.", byAdvice,
		perAdvice(func(a *Advice) uint64 { return a.Count })),
	newCounter("advice_on_followers_total", "Statements that would have run on a follower, were it not for the dry run.", byAdvice,
		perAdvice(func(a *Advice) uint64 { return a.Followers })),
	newCounter("advice_late_total", "Statements that would have run on the leader, were it not for the dry run, because no follower got there in time.", byAdvice,
		perAdvice(func(a *Advice) uint64 { return a.Late })),
	newCounter("advice_stale_total", "Statements that would have missed what their session has written, were followers read in turn whatever they have replayed.", byAdvice,
		perAdvice(func(a *Advice) uint64 { return a.Stale })),
	newHistogramMetric("advice_wait_seconds", "How long statements would have waited for a follower, were it not for the dry run.", byAdvice,
		func(s *Snapshot, out emitHistogramFunc) {
			for i := range s.Advice {
				out(&s.Advice[i].Waits, sanitizeLabel(s.Advice[i].Database), s.Advice[i].Statement)
			}
		}),
}

var nodeMetrics = []metric{
	newGauge("leaders", "Servers that say that they lead; while there are two, whoever connects to the wrong one directly writes what will be lost.", nil,
		func(s *Snapshot, out emitFunc) {
			claims := 0
			for i := range s.Nodes {
				if s.Nodes[i].claimsLeadership() {
					claims++
				}
			}
			out(float64(claims))
		}),
	newGauge("node_state", "1 for the role and state a node is in.", []string{"node", "role", "state"},
		perNode(func(n *Node, out emitFunc) { out(1, n.Address, n.Role, n.State) })),
	newGauge("node_leader", "1 for the node that takes the writes, 0 for others.", byNode,
		perNode(func(n *Node, out emitFunc) { out(boolToFloat(n.Leader), n.Address) })),
	newGauge("node_lag_bytes", "Log that the leader has flushed and a follower has not applied; +Inf if not known.", byNode,
		perNode(func(n *Node, out emitFunc) {
			if n.Follows {
				out(valueOrInf(n.LagKnown, float64(n.LagBytes)), n.Address)
			}
		})),
	newGauge("node_lag_seconds", "How long ago the leader was where a follower is; +Inf if not known.", byNode,
		perNode(func(n *Node, out emitFunc) {
			if n.Follows {
				out(valueOrInf(n.LagKnown, n.Lag.Seconds()), n.Address)
			}
		})),
	newGauge("replication_lag_bytes", "Log that the leader has written and a replica has not written, flushed or replayed, by pg_stat_replication.", byLag,
		perReplica(func(d *Distance, out func(float64)) { out(float64(d.Bytes)) })),
	newGauge("replication_lag_seconds", "How long the latest log that a replica has took to be written, flushed or replayed there, by pg_stat_replication.", byLag,
		perReplica(func(d *Distance, out func(float64)) {
			if d.Time >= 0 {
				out(d.Time.Seconds())
			}
		})),
	newGauge("node_timeline", "Timeline of a node's position.", byNode, perNode(func(n *Node, out emitFunc) {
		if n.Timeline != 0 {
			out(float64(n.Timeline), n.Address)
		}
	})),
	newGauge("node_position_bytes", "Position in the log (LSN) that a follower has applied, or a leader written.", byNode,
		perNode(func(n *Node, out emitFunc) {
			if n.Position != 0 {
				out(float64(n.Position), n.Address)
			}
		})),
	newGauge("node_received_bytes", "Position in the log (LSN) up to which a node holds it.", byNode,
		perNode(func(n *Node, out emitFunc) {
			if n.Received != 0 {
				out(float64(n.Received), n.Address)
			}
		})),
	newGauge("node_sample_age_seconds", "How old the last sample of a node is.", byNode, perNode(func(n *Node, out emitFunc) {
		if n.AgeKnown {
			out(n.Age.Seconds(), n.Address)
		}
	})),
	newCounter("node_samples_total", "Times a node answered the watcher.", byNode,
		perNode(func(n *Node, out emitFunc) { out(float64(n.Samples), n.Address) })),
	newCounter("node_failures_total", "Times a node could not be connected to or did not answer the watcher.", byNode,
		perNode(func(n *Node, out emitFunc) { out(float64(n.Failures), n.Address) })),
	newGauge("timeline", "Highest timeline seen; a leader on a lower one is refused.", nil,
		func(s *Snapshot, out emitFunc) { out(float64(s.Watch.Timeline)) }),
	newGauge("watch_waiting", "Waits for a position that are open.", nil, unlabeled(func(s *Snapshot) int { return s.Watch.Waiting })),
	newCounter("watch_waits_total", "Waits for a position.", nil, unlabeled(func(s *Snapshot) uint64 { return s.Watch.Waits })),
	newCounter("watch_wakeups_total", "Waits for a position that ended because it was reached.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Watch.Wakeups })),
	newCounter("nudges_total", "Times a quiet leader was made to flush its log because someone waited for it.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Watch.Nudges })),
	newGauge("failover_blocked", "1 while a change of the leader waits for a person or for a server, on the proxy that coordinates it.", nil,
		func(s *Snapshot, out emitFunc) {
			if s.Changes.Blocked {
				out(1)
			} else {
				out(0)
			}
		}),
	newGauge("failover_foreseen_blocked", "1 while nobody could be promoted if the leader were lost, as this proxy sees it; SHOW FAILOVER tells why.", nil,
		func(s *Snapshot, out emitFunc) {
			if s.Changes.Foreseen {
				out(boolToFloat(s.Changes.Stuck))
			}
		}),
	newGauge("failover_concerns", "Things that are amiss with the servers while there is a leader; SHOW CONCERNS lists them.", nil,
		unlabeled(func(s *Snapshot) int { return s.Changes.Concerns })),
	newGauge("failover_maintenance_seconds", "What is left of the maintenance that was announced, in which a silent leader is not replaced.", nil,
		func(s *Snapshot, out emitFunc) { out(s.Changes.Maintenance.Seconds()) }),
	newGauge("lease_seconds", "What is left of this proxy's write lease; 0: it may not write.", nil,
		fromLease(func(l *WriteLease) float64 { return l.Left.Seconds() })),
	newGauge("coordinator_known", "1 while this proxy knows who coordinates the proxies.", nil,
		fromLease(func(l *WriteLease) float64 { return boolToFloat(l.Coordinator) })),
	newGauge("voters", "Proxies that elect the coordinator.", nil, fromLease(func(l *WriteLease) float64 { return float64(l.Voters) })),
	newGauge("voters_present", "Proxies that elect the coordinator and are here, as this proxy sees it; it takes more than half of all.", nil,
		fromLease(func(l *WriteLease) float64 { return float64(l.Present) })),
	newCounter("failover_steps_total", "Things this proxy has decided or done to servers to change or keep the leader.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Changes.Steps })),
	newCounter("failover_step_failures_total", "Steps to change or keep the leader that could not be carried out.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Changes.Failures })),
	newCounter("failover_leaders_total", "Leaders that this proxy has decreed.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Changes.Leaders })),
	newCounter("nudge_failures_total", "Times a quiet leader could not be made to flush its log for somebody who waited.", nil,
		unlabeled(func(s *Snapshot) uint64 { return s.Watch.NudgeFailures })),
}

var poolMetrics = []metric{
	newGauge("pool_open", "Server connections open.", byPool, perPool(func(p *Pool) float64 { return float64(p.Open) })),
	newGauge("pool_idle", "Server connections that nobody uses.", byPool, perPool(func(p *Pool) float64 { return float64(p.Idle) })),
	newGauge("pool_waiting", "Sessions that wait for a server connection.", byPool, perPool(func(p *Pool) float64 { return float64(p.Waiting) })),
	newGauge("pool_size", "Most server connections that a pool may open, its reserve aside.", byPool, perPool(func(p *Pool) float64 { return float64(p.Size) })),
	newGauge("pool_oldest_wait_seconds", "How long the session that has waited longest for a server connection waits by now; 0: nobody waits.", byPool,
		perPool(func(p *Pool) float64 { return p.OldestWait.Seconds() })),
	newCounter("pool_opened_total", "Server connections opened.", byPool, perPool(func(p *Pool) float64 { return float64(p.Opened) })),
	newCounter("pool_failed_total", "Server connections that could not be opened.", byPool, perPool(func(p *Pool) float64 { return float64(p.Failed) })),
	newCounter("pool_destroyed_total", "Server connections closed.", byPool, perPool(func(p *Pool) float64 { return float64(p.Destroyed) })),
	newCounter("pool_timeouts_total", "Sessions that got no server connection in time.", byPool, perPool(func(p *Pool) float64 { return float64(p.TimedOut) })),
	newCounter("pool_lent_total", "Times a server connection was lent to a session.", byPool, perPool(func(p *Pool) float64 { return float64(p.Lent) })),
	newCounter("pool_wait_seconds_total", "Time sessions have waited for a server connection, added up.", byPool,
		perPool(func(p *Pool) float64 { return p.Waited.Seconds() })),
}

var loopMetrics = []metric{
	newGauge("loop_connections", "Connections attached to an event loop.", byLoop, perLoop(func(l *Loop) int { return l.Connections })),
	newGauge("loop_tasks", "Tasks of a loop that have begun and not ended.", byLoop, perLoop(func(l *Loop) int { return l.Tasks })),
	newGauge("loop_tasks_runnable", "Tasks of a loop that run or have their turn coming.", byLoop, perLoop(func(l *Loop) int { return l.Runnable })),
	newGauge("loop_buffers", "Buffers in use on a loop.", byLoop, perLoop(func(l *Loop) int { return l.Buffers })),
	newGauge("loop_courteous", "1: the loop has many tasks in flight, and waits for a free processor instead of interrupting others.", byLoop,
		perLoop(func(l *Loop) float64 { return boolToFloat(l.Courteous) })),
	newCounter("loop_turns_total", "Passes through a loop.", byLoop, perLoop(func(l *Loop) uint64 { return l.Turns })),
	newCounter("loop_wakeups_total", "Passes that began because another goroutine wanted something.", byLoop, perLoop(func(l *Loop) uint64 { return l.Wakeups })),
	newCounter("loop_resumes_total", "Times a task was begun or resumed.", byLoop, perLoop(func(l *Loop) uint64 { return l.Resumes })),
	newCounter("loop_stalls_total", "Times a task kept its loop for too long.", byLoop, perLoop(func(l *Loop) uint64 { return l.Stalls })),
	newCounter("loop_panics_total", "Tasks and functions on a loop that ended by an error in the proxy's own code.", byLoop, perLoop(func(l *Loop) uint64 { return l.Panics })),
}

var buildInfo = prometheus.NewDesc("lsnproxy_build_info", "1, with what the program was built from.", []string{"version", "goversion"}, nil)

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
