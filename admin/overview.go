package admin

import "time"

// Overview is the response of GET /overview: the state of the proxy and its nodes that the web UI
// shows. Counters are totals since the process started, so the web UI computes rates from two
// responses.
type Overview struct {
	At      time.Time `json:"at"`
	Version string    `json:"version"`
	Proxy   string    `json:"proxy,omitempty"` // this proxy's ID in the cluster of proxies

	Verdict  Verdict   `json:"verdict"`
	Concerns []Concern `json:"concerns"`
	Holders  []Holder  `json:"holders,omitempty"`

	Nodes      []NodeOverview     `json:"nodes"`
	Clients    int64              `json:"clients"`
	MaxClients int                `json:"max_clients"` // 0 means no limit
	Databases  []DatabaseOverview `json:"databases"`
	Pools      []PoolOverview     `json:"pools"`
	Waits      Spread             `json:"waits"` // time that reads waited for a follower
	Fallbacks  []FallbackOverview `json:"fallbacks"`

	// results of a dry run, which predicts how reads would be routed
	Advice []AdviceOverview `json:"advice,omitempty"`

	Changes     []Failover `json:"changes"` // leader changes, oldest first
	Proxies     []Member   `json:"proxies"`
	Coordinator string     `json:"coordinator,omitempty"`
}

// NodeOverview is one node in an Overview. Unknown values are omitted from the JSON.
type NodeOverview struct {
	Address  string   `json:"address"`
	Role     string   `json:"role"`
	State    string   `json:"state"`
	Detail   string   `json:"detail,omitempty"` // why the node is in its current state
	Leader   bool     `json:"leader"`           // writes are sent to this node
	Timeline uint32   `json:"timeline,omitempty"`
	Position uint64   `json:"position,omitempty"` // replay LSN of a follower, insert LSN of a leader
	Received uint64   `json:"received,omitempty"` // LSN up to which the node has WAL on disk
	LagBytes *uint64  `json:"lag_bytes,omitempty"`
	Lag      *float64 `json:"lag_seconds,omitempty"`
	Reads    uint64   `json:"reads"`
	Writes   uint64   `json:"writes"`
}

// DatabaseOverview holds the traffic statistics of one database.
type DatabaseOverview struct {
	Name         string `json:"name"`
	Transactions uint64 `json:"transactions"`
	Received     uint64 `json:"received_bytes"`
	Sent         uint64 `json:"sent_bytes"`
	OnLeader     Spread `json:"on_leader"` // durations of the requests that ran on the leader
	OnFollowers  Spread `json:"on_followers"`
}

// PoolOverview describes the pool of server connections for one node, database and user.
type PoolOverview struct {
	Node     string  `json:"node"`
	Database string  `json:"database"`
	User     string  `json:"user"`
	Active   int     `json:"active"`
	Idle     int     `json:"idle"`
	Size     int     `json:"size"`
	Waiting  int     `json:"waiting"`
	Oldest   float64 `json:"oldest_wait_seconds"`
}

// FallbackOverview counts the reads that no follower could serve, for one reason and one outcome
// (the read ran on the leader, ran on a stale follower, or failed).
type FallbackOverview struct {
	To     string `json:"to"`
	Reason string `json:"reason"`
	Count  uint64 `json:"count"`
}

// AdviceOverview holds the results of a dry run for one kind of statement in one database. A dry
// run predicts how reads would be routed to followers.
type AdviceOverview struct {
	Database  string `json:"database"`
	Statement string `json:"statement"`
	Count     uint64 `json:"count"`
	Followers uint64 `json:"followers"` // statements that would have run on a follower
	Waits     Spread `json:"waits"`     // waits for a follower that would have occurred
	Late      uint64 `json:"late"`      // reads for which no follower would have caught up in time
	Stale     uint64 `json:"stale"`     // reads that would have been stale with round-robin balancing
}

// Spread is a histogram of durations in its JSON form.
type Spread struct {
	Bounds []float64 `json:"bounds"` // upper bounds of the buckets, in seconds
	Counts []uint64  `json:"counts"` // per bucket, not cumulative; the extra last bucket is unbounded
	Sum    float64   `json:"sum_seconds"`
}

func (h *Histogram) toJSONHistogram() Spread {
	s := Spread{Counts: h.Counts, Sum: h.Sum.Seconds()}
	for _, b := range h.Bounds {
		s.Bounds = append(s.Bounds, b.Seconds())
	}
	return s
}

// buildOverview collects the current Overview from the Source.
func (s *Source) buildOverview() Overview {
	snapshot, status := s.Snapshot(), s.currentStatus()
	f := s.collectHealthInputs(&snapshot, &status)
	o := Overview{
		At: time.Now(), Version: status.Version, Clients: snapshot.Sessions.Connected, MaxClients: snapshot.MaxClients,
		Waits: snapshot.Sessions.Waits.toJSONHistogram(),
	}
	h := s.computeDetailedHealth(f)
	o.Verdict, o.Concerns, o.Holders = h.Verdict, h.Concerns, h.Holders
	reads := make(map[string]uint64)
	for _, r := range snapshot.Sessions.Reads {
		reads[r.Node] += r.Count
	}
	for i := range snapshot.Nodes {
		n := &snapshot.Nodes[i]
		o.Nodes = append(o.Nodes, n.toOverview(reads[n.Address], f.nodeStateReason(n.Address)))
	}
	for i := range snapshot.Databases {
		d := &snapshot.Databases[i]
		o.Databases = append(o.Databases, DatabaseOverview{
			Name: d.Name, Transactions: d.Transactions, Received: d.Received, Sent: d.Sent,
			OnLeader: d.OnLeader.toJSONHistogram(), OnFollowers: d.OnFollowers.toJSONHistogram(),
		})
	}
	for _, p := range snapshot.Pools {
		o.Pools = append(o.Pools, PoolOverview{
			Node: p.Node, Database: p.Database, User: p.User, Active: p.Open - p.Idle, Idle: p.Idle, Size: p.Size, Waiting: p.Waiting, Oldest: p.OldestWait.Seconds(),
		})
	}
	for _, x := range snapshot.Sessions.Fallbacks {
		o.Fallbacks = append(o.Fallbacks, FallbackOverview(x))
	}
	for i := range snapshot.Advice {
		a := &snapshot.Advice[i]
		o.Advice = append(o.Advice, AdviceOverview{a.Database, a.Statement, a.Count, a.Followers, a.Waits.toJSONHistogram(), a.Late, a.Stale})
	}
	if c := status.Cluster; c != nil {
		o.Proxy, o.Coordinator, o.Proxies, o.Changes = c.Self, c.Coordinator, c.Members, c.Failovers
	} else if s.Changes != nil {
		o.Changes = s.Changes()
	}
	return o
}

func (n *Node) toOverview(reads uint64, detail string) NodeOverview {
	o := NodeOverview{
		Address: n.Address, Role: n.Role, State: n.State, Detail: detail, Leader: n.Leader, Timeline: n.Timeline,
		Position: n.Position, Received: n.Received, Reads: reads, Writes: n.Writes,
	}
	if n.Follows && n.LagKnown {
		o.LagBytes, o.Lag = new(n.LagBytes), new(n.Lag.Seconds())
	}
	return o
}
