package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// Client describes one client connection, for SHOW CLIENTS.
type Client struct {
	Address, User, Database, State string
	PID                            uint32 // process ID that the client received at login
	Begun                          time.Time
	Pinned                         string // why the session keeps its server connection between transactions
	Node                           string // node of the client's server connection; empty if it holds none
	ServerPID                      uint32
	Token                          string
	ID                             uint64 // unique among the clients of one proxy
	// ID of the proxy that serves the client; empty outside a cluster of proxies
	Proxy string

	// The following fields are used only by the PgBouncer-compatible tables.
	Local, Application string
	Statements         int // number of named prepared statements
	Asked              time.Time
	Waiting            bool // the client is waiting for a server connection
	Waits              time.Duration
	File, ServerFile   int    // file descriptors of the client and server connections; 0 if none
	TLS                string // TLS version and cipher suite; empty without TLS

	// The following fields describe the client's server connection. The health report uses them to
	// name the clients that exhaust a pool.
	ServerUser string        // the role that the connection is logged in as
	Held       time.Duration // how long the client has held the connection
}

// clusterWideID returns the ID that identifies the client on every proxy of its cluster.
func (c *Client) clusterWideID() string {
	if c.Proxy == "" {
		return formatNumber(c.ID)
	}
	return formatNumber(c.ID) + "@" + c.Proxy
}

// Server describes one server connection, for SHOW SERVERS.
type Server struct {
	Node, Database, User, State string // State is "active" or "idle"
	PID                         uint32 // backend process ID
	Begun                       time.Time
	Client                      string // address of the client that holds the connection
	ClientID                    uint64 // Client.ID of the client that holds the connection
	Application                 string // application_name of the client that holds the connection
	Used                        time.Time

	File, ClientFile int    // file descriptors of the server and client connections; 0 if none
	TLS              string // TLS version and cipher suite; empty without TLS
}

// Setting is one configuration key, for SHOW CONFIG.
type Setting struct {
	Key, Value, Default string
	Changes             string // when a reloaded value takes effect; see Change.When
}

// showCommands lists the console's SHOW commands, in the order of SHOW HELP.
var showCommands = []showCommand{
	{
		"nodes", "PostgreSQL servers with their role, state, LSNs and replication lag",
		[]string{"node", "role", "state", "leader", "timeline", "position", "received", "lag_bytes", "lag", "age", "reads", "writes", "detail"},
		buildShowNodesRows,
	},
	{
		"pools", "connection pools, by node, database and user",
		[]string{"node", "database", "user", "open", "idle", "active", "waiting", "opened", "failed", "destroyed", "timed_out", "lent", "waited"},
		buildShowPoolsRows,
	},
	{
		"clients", "client connections of this proxy",
		[]string{"address", "user", "database", "state", "pid", "connected", "pinned", "node", "server_pid", "token", "id"},
		buildShowClientsRows,
	},
	{
		"servers", "server connections of this proxy",
		[]string{"node", "database", "user", "state", "pid", "connected", "client"},
		buildShowServersRows,
	},
	{
		"activity", "pg_stat_activity of all nodes, including sessions that do not use this proxy",
		[]string{"node", "pid", "database", "user", "application_name", "state", "wait", "since", "client", "client_pid", "query"},
		buildShowActivityRows,
	},
	{"stats", "totals of each database since the proxy started", statsColumns, buildShowStatsRows},
	{"controls", "pauses, blocked statements and drained followers that are in force", []string{"kind", "target", "since", "by", "undo"}, buildShowControlsRows},
	showQueries,
	{"version", "version of this proxy", []string{"version"}, func(s *Source) [][]string { return [][]string{{s.currentStatus().Version}} }},
	{"config", "configuration keys, their values, and when a change takes effect", []string{"key", "value", "default", "changes"}, buildShowConfigRows},
	{
		"members", "proxies that take part in the election",
		[]string{"id", "votes", "health", "since", "address", "client", "http", "version", "coordinates"},
		buildShowMembersRows,
	},
	{
		"lease", "the leader that the proxies have agreed on, and this proxy's write lease",
		[]string{"proxy", "epoch", "leader", "timeline", "lease_epoch", "lease_seconds", "retiring", "coordinator", "term", "quorum", "trouble"},
		buildShowLeaseRows,
	},
	{
		"failover", "progress of the current leader change, and the predicted outcome if the leader failed now",
		[]string{"coordinates", "phase", "blocked", "why", "remedy", "next_leader", "next_blocked", "next_why", "next_remedy", "maintenance_until"},
		buildShowFailoverRows,
	},
	{"concerns", "warnings about the nodes while there is a leader, with suggested actions", []string{"node", "why", "remedy"}, buildShowConcernsRows},
	{
		"freshness", "state of the WAL stream, and whether reads at level auto query the leader's LSN",
		[]string{"consistency", "alone", "other_proxies", "wal_stream", "position", "lag_bytes", "databases", "why", "remedy"},
		buildShowFreshnessRows,
	},
	{
		"advice", "dry-run results (reads.advise): how many statements would have run on followers, and how many would have been stale with round-robin balancing",
		[]string{"database", "statement", "count", "followers", "waited", "wait_mean", "late", "stale"},
		buildShowAdviceRows,
	},
	{
		"failovers", "history of leader changes, available even while the database is down",
		[]string{"epoch", "old_leader", "new_leader", "trigger", "timeline", "began", "promoted_at", "lag_at_promotion", "lag_complete"},
		buildShowFailoversRows,
	},
}

func (s *Source) currentStatus() Status {
	if s.Status == nil {
		return Status{}
	}
	return s.Status()
}

// electionState returns the state of the proxies' election of a coordinator, or false if this proxy
// takes part in no election.
func (s *Source) electionState() (*Cluster, bool) {
	c := s.currentStatus().Cluster
	return c, c != nil
}

func buildShowNodesRows(s *Source) (rows [][]string) {
	snapshot := s.Snapshot()
	reads := make(map[string]uint64)
	for _, r := range snapshot.Sessions.Reads {
		reads[r.Node] += r.Count
	}
	known := make(map[string]NodeStatus)
	for _, n := range s.currentStatus().Nodes {
		known[n.Address] = n
	}
	for _, n := range snapshot.Nodes {
		lagBytes, lag, age := "", "", ""
		if n.Follows && n.LagKnown {
			lagBytes, lag = formatNumber(n.LagBytes), n.Lag.Round(time.Millisecond).String()
		}
		if n.AgeKnown {
			age = n.Age.Round(time.Millisecond).String()
		}
		rows = append(rows, []string{
			n.Address, n.Role, n.State, formatBool(n.Leader), formatNumber(n.Timeline), known[n.Address].Position,
			fmt.Sprintf("%X/%X", n.Received>>32, uint32(n.Received)), lagBytes, lag, age, formatNumber(reads[n.Address]), formatNumber(n.Writes),
			known[n.Address].Detail,
		})
	}
	return rows
}

func buildShowPoolsRows(s *Source) (rows [][]string) {
	for _, p := range s.Snapshot().Pools {
		rows = append(rows, []string{
			p.Node, p.Database, p.User, formatNumber(p.Open), formatNumber(p.Idle), formatNumber(p.Open - p.Idle), formatNumber(p.Waiting),
			formatNumber(p.Opened), formatNumber(p.Failed), formatNumber(p.Destroyed), formatNumber(p.TimedOut), formatNumber(p.Lent), p.Waited.Round(time.Millisecond).String(),
		})
	}
	return sortRows(rows)
}

func buildShowClientsRows(s *Source) (rows [][]string) {
	if s.Clients == nil {
		return nil
	}
	all := s.Clients()
	slices.SortFunc(all, func(a, b Client) int { return a.Begun.Compare(b.Begun) })
	for _, c := range all {
		server := ""
		if c.Node != "" {
			server = formatNumber(c.ServerPID)
		}
		rows = append(rows, []string{c.Address, c.User, c.Database, c.State, formatNumber(c.PID), formatTime(c.Begun), c.Pinned, c.Node, server, c.Token, c.clusterWideID()})
	}
	return rows
}

func buildShowServersRows(s *Source) (rows [][]string) {
	if s.Servers == nil {
		return nil
	}
	for _, c := range s.Servers() {
		rows = append(rows, []string{c.Node, c.Database, c.User, c.State, formatNumber(c.PID), formatTime(c.Begun), c.Client})
	}
	return sortRows(rows)
}

func buildShowConfigRows(s *Source) (rows [][]string) {
	if s.Config == nil {
		return nil
	}
	for _, c := range s.Config() {
		rows = append(rows, []string{c.Key, c.Value, c.Default, c.Changes})
	}
	return rows
}

func buildShowMembersRows(s *Source) (rows [][]string) {
	c, ok := s.electionState()
	if !ok {
		return nil
	}
	for _, m := range c.Members {
		rows = append(rows, []string{m.ID, formatBool(m.Votes), m.Health, formatTime(m.Since), m.Address, m.Client, m.HTTP, m.Version, formatBool(m.ID == c.Coordinator)})
	}
	return rows
}

func buildShowLeaseRows(s *Source) [][]string {
	c, ok := s.electionState()
	if !ok {
		return nil
	}
	seconds := strconv.FormatFloat(c.Lease.Seconds, 'f', 3, 64)
	if c.Lease.Unlimited() {
		seconds = "Infinity"
	}
	return [][]string{{
		c.Self, formatNumber(c.Decree.Epoch), c.Decree.Leader, formatNumber(c.Decree.Timeline), formatNumber(c.Lease.Epoch),
		seconds, formatBool(c.Lease.Retiring), c.Coordinator, formatNumber(c.Term), formatBool(c.Quorum), c.Trouble,
	}}
}

func buildShowFailoverRows(s *Source) [][]string {
	f := s.currentStatus().Failover
	if f == nil {
		return nil
	}
	next, maintenance := Forecast{}, ""
	blocked := ""
	if f.Forecast != nil {
		next, blocked = *f.Forecast, formatBool(f.Forecast.Blocked)
	}
	if f.Maintenance != nil {
		maintenance = formatTime(*f.Maintenance)
	}
	return [][]string{{
		formatBool(f.Coordinates), f.Phase, formatBool(f.Blocked), f.Why, f.Remedy, next.Leader, blocked, next.Why, next.Remedy, maintenance,
	}}
}

func buildShowConcernsRows(s *Source) (rows [][]string) {
	if f := s.currentStatus().Failover; f != nil {
		for _, c := range f.Concerns {
			rows = append(rows, []string{c.Node, c.Why, c.Remedy})
		}
	}
	return rows
}

func buildShowAdviceRows(s *Source) (rows [][]string) {
	for _, a := range s.Snapshot().Advice {
		waited, mean := a.Waits.totalCount(), ""
		if waited > 0 {
			mean = (a.Waits.Sum / time.Duration(waited)).Round(time.Microsecond).String()
		}
		rows = append(rows, []string{a.Database, a.Statement, formatNumber(a.Count), formatNumber(a.Followers), formatNumber(waited), mean, formatNumber(a.Late), formatNumber(a.Stale)})
	}
	return rows
}

func buildShowFailoversRows(s *Source) (rows [][]string) {
	c, ok := s.electionState()
	if !ok {
		return nil
	}
	for _, f := range c.Failovers {
		rows = append(rows, []string{
			formatNumber(f.Epoch), f.Old, f.New, f.Trigger, formatNumber(f.Timeline), formatTime(f.Began), formatTime(f.PromotedAt), formatNumber(f.LostAtMost), formatBool(!f.Unplaced && !f.OldLeaderUnseen),
		})
	}
	return rows
}

// sortRows sorts rows in place, column by column from the left, and returns them.
func sortRows(rows [][]string) [][]string {
	slices.SortFunc(rows, slices.Compare[[]string])
	return rows
}

func formatNumber[T cmp.Ordered](n T) string { return fmt.Sprint(n) }

func formatBool(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05.000Z07:00") }
