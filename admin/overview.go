package admin

import "time"

// Overview is the proxy and its servers at one moment, as the page shows them. What is
// counted grows from the start of the process: whoever asks twice can tell how much it is
// in a second.
type Overview struct {
	At      time.Time `json:"at"`
	Version string    `json:"version"`
	Proxy   string    `json:"proxy,omitempty"` // this one's name among the others

	Verdict  Verdict   `json:"verdict"`
	Concerns []Concern `json:"concerns"`

	Nodes      []NodeOverview     `json:"nodes"`
	Clients    int64              `json:"clients"`
	MaxClients int                `json:"max_clients"` // 0: no limit
	Databases  []DatabaseOverview `json:"databases"`
	Pools      []PoolOverview     `json:"pools"`
	Waits      Spread             `json:"waits"` // of reads for a follower
	Fallbacks  []FallbackOverview `json:"fallbacks"`

	Advice []AdviceOverview `json:"advice,omitempty"` // of dry runs

	Changes     []Failover `json:"changes"` // of the leader, the latest last
	Proxies     []Member   `json:"proxies"`
	Coordinator string     `json:"coordinator,omitempty"`
}

// NodeOverview is one server. What is not known is not there.
type NodeOverview struct {
	Address  string   `json:"address"`
	Role     string   `json:"role"`
	State    string   `json:"state"`
	Detail   string   `json:"detail,omitempty"` // why it is in that state
	Leader   bool     `json:"leader"`           // takes the writes
	Timeline uint32   `json:"timeline,omitempty"`
	Position uint64   `json:"position,omitempty"` // bytes of log applied, or written by a leader
	Received uint64   `json:"received,omitempty"` // bytes of log that it holds
	LagBytes *uint64  `json:"lag_bytes,omitempty"`
	Lag      *float64 `json:"lag_seconds,omitempty"`
	Reads    uint64   `json:"reads"`
	Writes   uint64   `json:"writes"`
}

// DatabaseOverview is what the clients of one database have done.
type DatabaseOverview struct {
	Name         string `json:"name"`
	Transactions uint64 `json:"transactions"`
	Received     uint64 `json:"received_bytes"`
	Sent         uint64 `json:"sent_bytes"`
	OnLeader     Spread `json:"on_leader"` // statements, by where they ran
	OnFollowers  Spread `json:"on_followers"`
}

// PoolOverview is the server connections to one node, for one database and user.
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

// FallbackOverview is how many reads no follower would do for.
type FallbackOverview struct {
	To     string `json:"to"`
	Reason string `json:"reason"`
	Count  uint64 `json:"count"`
}

// AdviceOverview is what a dry run has found of one kind of statement in a database.
type AdviceOverview struct {
	Database  string `json:"database"`
	Statement string `json:"statement"`
	Count     uint64 `json:"count"`
	Followers uint64 `json:"followers"` // would have run on a follower
	Waits     Spread `json:"waits"`     // of them, those that would have waited for it
	Late      uint64 `json:"late"`      // no follower would have got there in time
	Stale     uint64 `json:"stale"`     // would have been stale, were followers read in turn
}

// Spread is how often something took how long.
type Spread struct {
	Bounds []float64 `json:"bounds"` // upper ones, in seconds
	Counts []uint64  `json:"counts"` // to each of Bounds from the one before; the last: longer
	Sum    float64   `json:"sum_seconds"`
}

func (h *Histogram) toSpread() Spread {
	s := Spread{Counts: h.Counts, Sum: h.Sum.Seconds()}
	for _, b := range h.Bounds {
		s.Bounds = append(s.Bounds, b.Seconds())
	}
	return s
}

// buildOverview gathers all of it.
func (s *Source) buildOverview() Overview {
	snapshot, status := s.Snapshot(), s.status()
	f := healthState{Snapshot: &snapshot, status: &status}
	if s.Ready != nil {
		_, f.readyErr = s.Ready()
	}
	if s.Writes != nil {
		f.writeErr = s.Writes()
	}
	o := Overview{
		At: time.Now(), Version: status.Version, Clients: snapshot.Sessions.Connected, MaxClients: snapshot.MaxClients,
		Waits: snapshot.Sessions.Waits.toSpread(),
	}
	o.Verdict, o.Concerns = f.evaluate()
	reads := make(map[string]uint64)
	for _, r := range snapshot.Sessions.Reads {
		reads[r.Node] += r.Count
	}
	for i := range snapshot.Nodes {
		n := &snapshot.Nodes[i]
		o.Nodes = append(o.Nodes, n.toOverview(reads[n.Address], f.nodeDetail(n.Address)))
	}
	for i := range snapshot.Databases {
		d := &snapshot.Databases[i]
		o.Databases = append(o.Databases, DatabaseOverview{
			Name: d.Name, Transactions: d.Transactions, Received: d.Received, Sent: d.Sent,
			OnLeader: d.OnLeader.toSpread(), OnFollowers: d.OnFollowers.toSpread(),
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
		o.Advice = append(o.Advice, AdviceOverview{a.Database, a.Statement, a.Count, a.Followers, a.Waits.toSpread(), a.Late, a.Stale})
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
