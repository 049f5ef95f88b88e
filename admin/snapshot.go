package admin

import "time"

// Snapshot holds the proxy's statistics at one moment. Totals count from the start of the process.
type Snapshot struct {
	Sessions Sessions
	Nodes    []Node
	Watch    Watch
	Stream   Stream
	Changes  Changes
	// the proxy's time-limited permission to write; nil if the proxy needs none
	Lease         *WriteLease
	ClusterFaults *ClusterFaults // nil if the proxy takes part in no election
	Pools         []Pool
	Loops         []Loop

	Databases  []Database
	MaxClients int // 0 means no limit

	Certificate *time.Duration // time until the TLS certificate for clients expires; nil without one

	// results of a dry run, which predicts how reads would be routed
	Advice []Advice

	health *Health // set only for a scrape of the metrics
}

// Sessions holds the statistics of client sessions. Connected, Replicating and Pinned are current
// values; all other fields are cumulative.
type Sessions struct {
	Connected, Replicating int64  // current clients, and the replication connections among them
	Clients, Replications  uint64 // accepted clients, and the replication connections among them
	Reads                  []Reads
	Fallbacks              []Fallbacks
	NotReads               map[string]uint64 // statements that ran on the leader because they are not provably reads, by reason
	Replays                map[string]uint64 // reads that a follower rejected and that were retried, by SQLSTATE
	// reads served by the fast path, in which the event loop forwards them without starting a
	// coroutine
	Shortcuts  uint64
	Retries    uint64    // reads retried after losing the server connection
	Silent     uint64    // connections closed because their follower stopped responding
	Waits      Histogram // time that reads waited for a follower
	WaitsSpent uint64    // waits for a follower that timed out
	// checks of a follower's replay LSN before a read, and how many of the checks found the
	// follower too far behind
	Guards, GuardsShort        uint64
	Probes                     uint64 // queries for the leader's LSN after a commit
	Aligned                    uint64 // times a session's settings were applied to a server connection
	OutcomeUnknown, LostWrites uint64
	// times a session was told that a failover may or may not have lost its last write
	FatesUnknown uint64
	StaleAllowed uint64 // reads that fell back to a possibly stale follower
	// session tokens supplied by clients, for example with SET lsnproxy.token
	TokensImported  uint64
	TokensRefused   uint64
	Cancels, Panics uint64
	Pins            map[string]uint64 // times that a session was pinned to its server connection, by reason
	Pinned          int64             // sessions currently pinned to a server connection
}

// Reads counts the reads that ran on one node, at one consistency level and for one routing reason.
type Reads struct {
	Node, Role, Level, Reason string
	Count                     uint64
}

// Fallbacks counts the reads that no follower could serve, for one reason. The field To says what
// happened instead: the read ran on the leader, ran on a stale follower, or failed.
type Fallbacks struct {
	To, Reason string
	Count      uint64
}

// Histogram is a distribution of durations.
type Histogram struct {
	Bounds []time.Duration // upper bounds of the buckets
	Counts []uint64        // per bucket, not cumulative; the extra last bucket is unbounded
	Sum    time.Duration
}

func (h *Histogram) totalCount() (all uint64) {
	for _, n := range h.Counts {
		all += n
	}
	return all
}

// Node holds the state and statistics of one PostgreSQL server.
type Node struct {
	Address, Role, State string
	Leader               bool // writes are currently sent to this node
	Writes               uint64
	Samples, Failures    uint64

	Timeline uint32
	Position uint64 // replay LSN of a follower, insert LSN of a leader; 0 if unknown
	Received uint64 // LSN up to which the node has WAL on disk; 0 if unknown

	// Follows is true for a follower. LagBytes and Lag are its replication lag, which metrics
	// report as infinite unless LagKnown is true.
	Follows            bool
	LagBytes           uint64
	Lag                time.Duration
	LagKnown, AgeKnown bool
	Age                time.Duration // time since the node's last successful health check
}

// Changes holds the failover state and statistics. The fields Blocked, Steps, Failures and Leaders
// change only while this proxy is the coordinator (the proxy that is elected to run failovers).
type Changes struct {
	Blocked         bool // a leader change is waiting for an operator or a server
	Steps, Failures uint64
	// new leaders that this proxy has announced to the other proxies
	Leaders uint64

	// the outcome of a failover has been predicted; the field Stuck is valid only then
	Foreseen    bool
	Stuck       bool          // no follower could be promoted if the leader failed now
	Concerns    int           // number of warnings about the nodes
	Maintenance time.Duration // time left in the maintenance window
	Limited     bool          // failover.limit would delay the next automatic failover
}

// WriteLease holds the state of this proxy's time-limited permission to write to the leader, and of
// the election that grants it.
type WriteLease struct {
	Left            time.Duration // remaining lease time; 0 if the proxy may not write
	Coordinator     bool          // this proxy knows which proxy is the elected coordinator
	Voters, Present int
}

// Watch holds the statistics of the watcher, the component that runs health checks on the nodes.
type Watch struct {
	Timeline uint32 // highest timeline seen
	// number of current waits for a change of the cluster state, such as a follower reaching an LSN
	Waiting               int
	Waits, Wakeups        uint64
	Nudges, NudgeFailures uint64
	Replicas              []Replica
}

// Replica is a standby or a logical subscriber, as listed in the leader's pg_stat_replication.
type Replica struct {
	Application, Address string
	Write, Flush, Replay Distance
}

// Distance is a replica's write, flush or replay lag. A negative Time means that the time is
// unknown.
type Distance struct {
	Bytes uint64
	Time  time.Duration
}

// Pool holds the statistics of the server connections for one node, database and user.
type Pool struct {
	Node, Database, User                      string
	Open, Idle, Waiting                       int
	Opened, Failed, Destroyed, TimedOut, Lent uint64
	Waited                                    time.Duration
	// maximum number of connections, not counting the reserve pool
	Size       int
	OldestWait time.Duration // longest current wait for a connection
	// every waiting client has a read that fell back to the leader, and such reads have used up
	// their share of the leader's pool (pool.fallback_share)
	OnlyFallbacksWait bool
	Abandoned         int // backends that are still running although their connections were closed; included in Open
}

// Database holds the traffic statistics of one database.
type Database struct {
	Name                                 string
	Logins, Transactions, Received, Sent uint64 // Received and Sent are in bytes
	InTransactions                       time.Duration
	// request durations, by the role of the node that ran the request's last statement
	OnLeader, OnFollowers Histogram
}

// Advice holds the results of a dry run for one kind of statement in one database. A dry run
// predicts how reads would be routed to followers.
type Advice struct {
	Database, Statement string
	Count               uint64
	Followers           uint64    // statements that would have run on a follower
	Waits               Histogram // waits for a follower that would have occurred
	Late                uint64    // reads for which no follower would have caught up in time
	Stale               uint64    // reads that would have been stale with round-robin balancing
}

// Loop holds the statistics of one event loop.
type Loop struct {
	Connections, Tasks, Runnable, Buffers   int
	Turns, Wakeups, Resumes, Stalls, Panics uint64
	Courteous                               bool
}

// claimsLeadership reports whether the node is up and reports itself as a primary, whether or not
// the proxy accepts it as the leader.
func (n *Node) claimsLeadership() bool { return n.Role == "leader" && n.State != "down" }
