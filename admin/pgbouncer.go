package admin

import (
	"cmp"
	"maps"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// PgBouncer supplies the additional data for the PgBouncer-compatible SHOW commands. Their columns
// have the names, order and types of PgBouncer 1.25, so that existing monitoring tools keep
// working.
type PgBouncer struct {
	Console   string                             // database name of the console
	Version   string                             // PgBouncer version to report
	Traffic   func() []Traffic                   // totals for each database
	Lately    func() []Traffic                   // totals for each database in the last full minute
	Databases func(string) Limits                // effective limits of a database
	Users     func(string) Limits                // effective limits of a user
	Names     func() (databases, users []string) // databases and users named in the configuration
	Config    func() []Setting
}

// Traffic holds the statistics of one database for PgBouncer's SHOW STATS.
type Traffic struct {
	Database string

	Logins, Queries, Transactions, Lent, Received, Sent uint64
	InTransactions, InQueries, Waited                   time.Duration
	Parsed, Prepared, Bound                             uint64
}

// Limits holds the pool settings and connection limits of a database or a user.
type Limits struct {
	// Host, Port and DBName are set only for a database. They are the leader's host and port, and
	// the database's name on the server if that differs from the name that clients use.
	Host, Port, DBName         string
	Size, Min, Reserve         int
	Lifetime                   time.Duration
	Mode                       string
	MaxConnections, MaxClients int
}

// Null represents SQL NULL in a Table. It cannot be confused with data, because PostgreSQL text
// cannot contain a zero byte.
const Null = "\x00"

// typeOIDs maps the names of column types to their PostgreSQL OIDs.
var typeOIDs = map[string]uint32{"text": 25, "int4": 23, "int8": 20, "numeric": 1700, "bytea": 17}

// bouncerTable defines one of PgBouncer's SHOW commands. Each entry of columns has the form "type
// name name ..." and lists consecutive columns of one type.
type bouncerTable struct {
	columns []string
	rows    func(*Source) [][]string
}

var bouncerTables = map[string]bouncerTable{
	"stats": {slices.Concat([]string{"text database"}, buildNumericColumnSpec("total_", totalColumns), buildNumericColumnSpec("avg_", averageColumns), []string{"numeric total_requests"}), (*Source).pgBouncerStatsRows},
	"stats_totals": {[]string{
		"text database", "numeric server_assignment_count xact_count query_count bytes_received bytes_sent xact_time query_time wait_time" +
			" client_parse_count server_parse_count bind_count client_login_count",
	}, (*Source).pgBouncerStatsTotalsRows},
	"stats_averages": {[]string{
		"text database", "numeric server_assignment_count xact_count query_count bytes_received bytes_sent xact_time query_time wait_time" +
			" avg_client_parse_count avg_server_parse_count avg_bind_count avg_client_login_count",
	}, (*Source).pgBouncerStatsAveragesRows},
	"totals": {[]string{"text name", "numeric value"}, (*Source).pgBouncerTotalsRows},
	"pools": {[]string{
		"text database user", "int4 cl_active cl_waiting cl_active_cancel_req cl_waiting_cancel_req sv_active sv_active_cancel" +
			" sv_being_canceled sv_idle sv_used sv_tested sv_login maxwait maxwait_us", "text pool_mode load_balance_hosts",
	}, (*Source).pgBouncerPoolRows},
	"databases": {[]string{
		"text name host", "int4 port", "text database force_user", "int4 pool_size min_pool_size reserve_pool server_lifetime",
		"text pool_mode load_balance_hosts", "int4 max_connections current_connections max_client_connections current_client_connections paused disabled",
	}, (*Source).pgBouncerDatabaseRows},
	"users": {[]string{
		"text name pool_size reserve_pool_size pool_mode",
		"int4 max_user_connections current_connections max_user_client_connections current_client_connections",
	}, (*Source).pgBouncerUserRows},
	"lists":          {[]string{"text list", "int4 items"}, (*Source).pgBouncerListRows},
	"clients":        {socketColumns, (*Source).pgBouncerClientRows},
	"servers":        {socketColumns, (*Source).pgBouncerServerRows},
	"sockets":        {slices.Concat(socketColumns, bufferColumns), (*Source).pgBouncerSocketRows},
	"active_sockets": {slices.Concat(socketColumns, bufferColumns), (*Source).pgBouncerActiveSocketRows},
	"fds":            {[]string{"int4 fd", "text task user database addr", "int4 port", "int8 cancel", "int4 link", "text client_encoding std_strings datestyle timezone password", "bytea scram_client_key scram_server_key"}, (*Source).pgBouncerFDRows},
	"config":         {[]string{"text key value default changeable"}, (*Source).pgBouncerConfigRows},
	"mem":            {[]string{"text name", "int4 size used free memtotal"}, (*Source).pgBouncerMemoryRows},
	"state":          {[]string{"text key value"}, (*Source).pgBouncerStateRows},
	"version":        {[]string{"text version"}, (*Source).pgBouncerVersionRows},
	"dns_hosts":      {[]string{"text hostname", "int8 ttl", "text addrs"}, buildEmptyRows},
	"dns_zones":      {[]string{"text zonename", "int8 serial", "int4 count"}, buildEmptyRows},
	"peers":          {[]string{"int4 peer_id", "text host", "int4 port pool_size"}, buildEmptyRows},
	"peer_pools":     {[]string{"int4 peer_id cl_active_cancel_req cl_waiting_cancel_req sv_active_cancel sv_login"}, buildEmptyRows},
}

const (
	totalColumns = "server_assignment_count xact_count query_count received sent xact_time query_time wait_time" +
		" client_parse_count server_parse_count bind_count client_login_count"
	averageColumns = "server_assignment_count xact_count query_count recv sent xact_time query_time wait_time" +
		" client_parse_count server_parse_count bind_count client_login_count"
)

var (
	socketColumns = []string{
		"text type user database replication state addr", "int4 port", "text local_addr", "int4 local_port", "text connect_time request_time",
		"int4 wait wait_us close_needed", "text ptr link", "int4 remote_pid", "text tls application_name", "int4 prepared_statements id",
	}
	bufferColumns = []string{"int4 recv_pos pkt_pos pkt_remain send_pos send_remain pkt_avail send_avail"}
)

func buildEmptyRows(*Source) [][]string { return nil }

func buildNumericColumnSpec(prefix, names string) []string {
	return []string{"numeric " + prefix + strings.Join(strings.Fields(names), " "+prefix)}
}

// runPgBouncerShowCommand returns the PgBouncer-compatible result of the SHOW command with the given
// name, or false if PgBouncer has no such command.
func (s *Source) runPgBouncerShowCommand(name string) (Table, bool) {
	t, ok := bouncerTables[strings.ToLower(name)]
	if !ok {
		return Table{}, false
	}
	result := Table{Columns: []string{}, Rows: t.rows(s), Tag: "SHOW"}
	for _, run := range t.columns {
		words := strings.Fields(run)
		result.Columns = append(result.Columns, words[1:]...)
		result.Types = append(result.Types, slices.Repeat([]uint32{typeOIDs[words[0]]}, len(words)-1)...)
	}
	return result, true
}

// formatTotalsRow returns the values for the total_* columns of PgBouncer's SHOW STATS.
func (t *Traffic) formatTotalsRow() []string {
	return []string{
		formatNumber(t.Lent), formatNumber(t.Transactions), formatNumber(t.Queries), formatNumber(t.Received), formatNumber(t.Sent),
		formatMicros(t.InTransactions), formatMicros(t.InQueries), formatMicros(t.Waited), formatNumber(t.Parsed), formatNumber(t.Prepared), formatNumber(t.Bound), formatNumber(t.Logins),
	}
}

// formatAveragesRow returns the values for the avg_* columns of PgBouncer's SHOW STATS, given one minute
// of traffic in t. Times are averages per transaction, query or acquired connection; all other
// values are per second.
func (t *Traffic) formatAveragesRow() []string {
	timePer := func(d time.Duration, n uint64) string { return formatMicros(d / time.Duration(max(n, 1))) }
	perSecond := func(n uint64) string { return formatNumber(n / 60) }
	return []string{
		perSecond(t.Lent), perSecond(t.Transactions), perSecond(t.Queries), perSecond(t.Received), perSecond(t.Sent),
		timePer(t.InTransactions, t.Transactions), timePer(t.InQueries, t.Queries), timePer(t.Waited, t.Lent),
		perSecond(t.Parsed), perSecond(t.Prepared), perSecond(t.Bound), perSecond(t.Logins),
	}
}

func formatMicros(d time.Duration) string { return formatNumber(d.Microseconds()) }

// lastMinuteTraffic returns the traffic of the last full minute, by database.
func (s *Source) lastMinuteTraffic() map[string]Traffic {
	all := make(map[string]Traffic)
	for _, t := range s.PgBouncer.Lately() {
		all[t.Database] = t
	}
	return all
}

func (s *Source) pgBouncerStatsRows() (rows [][]string) {
	lastMinute := s.lastMinuteTraffic()
	for _, t := range s.PgBouncer.Traffic() {
		mean := lastMinute[t.Database]
		rows = append(rows, slices.Concat([]string{t.Database}, t.formatTotalsRow(), mean.formatAveragesRow(), []string{formatNumber(t.Queries)}))
	}
	return rows
}

func (s *Source) pgBouncerStatsTotalsRows() (rows [][]string) {
	for _, t := range s.PgBouncer.Traffic() {
		rows = append(rows, append([]string{t.Database}, t.formatTotalsRow()...))
	}
	return rows
}

func (s *Source) pgBouncerStatsAveragesRows() (rows [][]string) {
	lastMinute := s.lastMinuteTraffic()
	for _, t := range s.PgBouncer.Traffic() {
		mean := lastMinute[t.Database]
		rows = append(rows, append([]string{t.Database}, mean.formatAveragesRow()...))
	}
	return rows
}

func (s *Source) pgBouncerTotalsRows() (rows [][]string) {
	names := strings.Fields("server_assignment_count xact_count query_count client_bytes server_bytes xact_time query_time wait_time" +
		" ps_client_parse_count ps_server_parse_count ps_bind_count client_login_count")
	all, lastMinute := sumTraffic(s.PgBouncer.Traffic()), sumTraffic(s.PgBouncer.Lately())
	for i, value := range all.formatTotalsRow() {
		rows = append(rows, []string{"total_" + names[i], value})
	}
	for i, value := range lastMinute.formatAveragesRow() {
		rows = append(rows, []string{"avg_" + names[i], value})
	}
	return rows
}

func sumTraffic(all []Traffic) (sum Traffic) {
	for _, t := range all {
		sum.Logins += t.Logins
		sum.Queries += t.Queries
		sum.Transactions += t.Transactions
		sum.Lent += t.Lent
		sum.Received += t.Received
		sum.Sent += t.Sent
		sum.InTransactions += t.InTransactions
		sum.InQueries += t.InQueries
		sum.Waited += t.Waited
		sum.Parsed += t.Parsed
		sum.Prepared += t.Prepared
		sum.Bound += t.Bound
	}
	return sum
}

// poolUsage counts the client and server connections of one database and user, over all nodes.
type poolUsage struct {
	clients, waiting, active, idle int
	maxWait                        time.Duration
}

type poolKey struct{ database, user string }

// usageByPool returns the usage of every database and user pair that has a client or a pool.
func (s *Source) usageByPool() map[poolKey]*poolUsage {
	all := make(map[poolKey]*poolUsage)
	usageOf := func(database, user string) *poolUsage {
		k := poolKey{database, user}
		if all[k] == nil {
			all[k] = &poolUsage{}
		}
		return all[k]
	}
	for _, c := range s.Clients() {
		x := usageOf(c.Database, c.User)
		if x.clients++; c.Waiting {
			x.waiting++
			x.maxWait = max(x.maxWait, c.Waits)
		}
	}
	for _, p := range s.Snapshot().Pools {
		x := usageOf(p.Database, p.User)
		x.idle += p.Idle
		x.active += p.Open - p.Idle
	}
	delete(all, poolKey{}) // omit clients that have not sent a startup message yet
	return all
}

func (s *Source) pgBouncerPoolRows() (rows [][]string) {
	for k, c := range s.usageByPool() {
		rows = append(rows, []string{
			k.database, k.user, formatNumber(c.clients - c.waiting), formatNumber(c.waiting), "0", "0", formatNumber(c.active), "0", "0", formatNumber(c.idle), "0", "0", "0",
			formatNumber(int(c.maxWait.Seconds())), formatNumber(c.maxWait.Microseconds() % 1e6), s.poolMode(k.database), Null,
		})
	}
	return sortRows(rows)
}

// poolMode returns the pool mode of a database.
func (s *Source) poolMode(database string) string {
	if database == s.PgBouncer.Console {
		return "statement"
	}
	return s.PgBouncer.Databases(database).Mode
}

// databaseNames returns the sorted names of the configured databases, the databases that have had
// clients, and the console.
func (s *Source) databaseNames() []string {
	names, _ := s.PgBouncer.Names()
	for _, t := range s.PgBouncer.Traffic() {
		names = append(names, t.Database)
	}
	names = append(names, s.PgBouncer.Console)
	slices.Sort(names)
	return slices.Compact(names)
}

// userNames returns the sorted names of the configured users and of the users that appear in the
// given pools.
func (s *Source) userNames(pools map[poolKey]*poolUsage) []string {
	_, names := s.PgBouncer.Names()
	for k := range pools {
		names = append(names, k.user)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (s *Source) pgBouncerDatabaseRows() (rows [][]string) {
	pools := s.usageByPool()
	for _, name := range s.databaseNames() {
		clients, connections := 0, 0
		for k, c := range pools {
			if k.database == name {
				clients, connections = clients+c.clients, connections+c.active+c.idle
			}
		}
		l := s.PgBouncer.Databases(name)
		paused, disabled := "0", "0"
		if s.Gate != nil && s.Gate.Paused(name) {
			paused = "1"
		}
		if s.Gate != nil && s.Gate.Disabled(name) {
			disabled = "1"
		}
		row := []string{
			name, l.Host, l.Port, cmp.Or(l.DBName, name), Null, formatNumber(l.Size), formatNumber(l.Min), formatNumber(l.Reserve), formatNumber(int(l.Lifetime.Seconds())), l.Mode, Null,
			formatNumber(l.MaxConnections), formatNumber(connections), formatNumber(l.MaxClients), formatNumber(clients), paused, disabled,
		}
		if name == s.PgBouncer.Console { // the console has no server connections
			row = []string{name, Null, Null, name, name, "0", "0", "0", "0", "statement", Null, "0", "0", "0", formatNumber(clients), "0", "0"}
		}
		rows = append(rows, row)
	}
	return rows
}

func (s *Source) pgBouncerUserRows() (rows [][]string) {
	pools := s.usageByPool()
	for _, name := range s.userNames(pools) {
		clients, connections := 0, 0
		for k, c := range pools {
			if k.user == name {
				clients, connections = clients+c.clients, connections+c.active+c.idle
			}
		}
		l := s.PgBouncer.Users(name)
		rows = append(rows, []string{
			name, formatNumber(l.Size), formatNumber(l.Reserve), l.Mode, formatNumber(l.MaxConnections), formatNumber(connections), formatNumber(l.MaxClients), formatNumber(clients),
		})
	}
	return rows
}

func (s *Source) pgBouncerListRows() [][]string {
	pools, servers, login := s.usageByPool(), 0, 0
	clients := s.Clients()
	for _, c := range clients {
		if c.State == "login" {
			login++
		}
	}
	for _, c := range pools {
		servers += c.active + c.idle
	}
	return [][]string{
		{"databases", formatNumber(len(s.databaseNames()))},
		{"users", formatNumber(len(s.userNames(pools)))},
		{"peers", "0"},
		{"pools", formatNumber(len(pools))},
		{"peer_pools", "0"},
		{"free_clients", "0"},
		{"used_clients", formatNumber(len(clients))},
		{"login_clients", formatNumber(login)},
		{"free_servers", "0"},
		{"used_servers", formatNumber(servers)},
		{"dns_names", "0"},
		{"dns_zones", "0"},
		{"dns_queries", "0"},
		{"dns_pending", "0"},
	}
}

func (s *Source) pgBouncerClientRows() (rows [][]string) {
	all := s.Clients()
	slices.SortFunc(all, func(a, b Client) int { return cmp.Compare(a.ID, b.ID) })
	for _, c := range all {
		state, replication, link := c.State, "none", ""
		switch {
		case c.Waiting:
			state = "waiting"
		case state == "replication":
			state, replication = "active", "physical"
		case state != "idle" && state != "login":
			state = "active"
		}
		if c.Node != "" {
			link = formatConnID("S", uint64(c.ServerPID))
		}
		rows = append(rows, slices.Concat(
			[]string{"C", c.User, c.Database, replication, state}, splitAddress(c.Address), splitAddress(c.Local),
			[]string{
				formatPgBouncerTime(c.Begun), formatPgBouncerTime(c.Asked), formatNumber(int(c.Waits.Seconds())), formatNumber(c.Waits.Microseconds() % 1e6), "0",
				formatConnID("C", c.ID), link, "0", c.TLS, c.Application, formatNumber(c.Statements), formatNumber(c.ID),
			}))
	}
	return rows
}

func (s *Source) pgBouncerServerRows() (rows [][]string) {
	for _, c := range s.Servers() {
		link := ""
		if c.Client != "" {
			link = formatConnID("C", c.ClientID)
		}
		rows = append(rows, slices.Concat(
			[]string{"S", c.User, c.Database, "none", c.State}, splitAddress(c.Node), []string{"", "0"},
			[]string{
				formatPgBouncerTime(c.Begun), formatPgBouncerTime(cmp.Or(c.Used, c.Begun)), "0", "0", "0",
				formatConnID("S", uint64(c.PID)), link, formatNumber(c.PID), c.TLS, c.Application, "0", formatNumber(c.PID),
			}))
	}
	return sortRows(rows)
}

func (s *Source) pgBouncerSocketRows() (rows [][]string) {
	for _, row := range slices.Concat(s.pgBouncerClientRows(), s.pgBouncerServerRows()) {
		rows = append(rows, slices.Concat(row, slices.Repeat([]string{"0"}, 7)))
	}
	return rows
}

func (s *Source) pgBouncerActiveSocketRows() [][]string {
	return slices.DeleteFunc(s.pgBouncerSocketRows(), func(row []string) bool { return row[4] != "active" })
}

// pgBouncerFDRows returns the rows of SHOW FDS: the open client and server sockets. Cancel keys,
// passwords and SCRAM keys are always NULL.
func (s *Source) pgBouncerFDRows() (rows [][]string) {
	row := func(fd int, task, user, database, address string, link int) {
		linked := Null
		if link > 0 {
			linked = formatNumber(link)
		}
		rows = append(rows, slices.Concat([]string{formatNumber(fd), task, user, database}, splitAddress(address), []string{Null, linked}, slices.Repeat([]string{Null}, 7)))
	}
	for _, c := range s.Clients() {
		row(c.File, "client", c.User, c.Database, c.Address, c.ServerFile)
	}
	for _, c := range s.Servers() {
		row(c.File, "server", c.User, c.Database, c.Node, c.ClientFile)
	}
	return rows
}

// formatConnID returns the ID of a connection for the ptr and link columns, where PgBouncer shows a
// memory address.
func formatConnID(kind string, id uint64) string { return kind + strconv.FormatUint(id, 10) }

// formatPgBouncerTime formats t as PgBouncer does.
func formatPgBouncerTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// splitAddress splits an address into host and port. A Unix socket has port 0. If several nodes
// share a DNS name, their addresses have the form "name/IP:port", and the host is the IP address.
func splitAddress(address string) []string {
	i := strings.LastIndexByte(address, ':')
	if i < 0 {
		return []string{cmp.Or(address, "unix"), "0"}
	}
	host := strings.Trim(address[:i], "[]")
	if slash := strings.IndexByte(host, '/'); slash > 0 {
		host = host[slash+1:]
	}
	return []string{host, address[i+1:]}
}

func (s *Source) pgBouncerConfigRows() (rows [][]string) {
	for _, c := range s.PgBouncer.Config() {
		rows = append(rows, []string{c.Key, c.Value, c.Default, formatBool(c.Changes != "" && c.Changes != Restart)})
	}
	return rows
}

// pgBouncerMemoryRows returns the rows of SHOW MEM: Go's heap and stacks, in units of 1 kB.
func (s *Source) pgBouncerMemoryRows() [][]string {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	row := func(name string, used, free uint64) []string {
		return []string{name, "1024", formatNumber(used >> 10), formatNumber(free >> 10), formatNumber(min(used+free, math.MaxInt32))}
	}
	return [][]string{row("heap", m.HeapInuse, m.HeapIdle-m.HeapReleased), row("stacks", m.StackInuse, 0)}
}

func (s *Source) pgBouncerStateRows() [][]string {
	paused, suspended := s.Gate != nil && s.Gate.Paused(""), s.Gate != nil && s.Gate.Suspended()
	return [][]string{{"active", formatBool(!paused && !suspended)}, {"paused", formatBool(paused)}, {"suspended", formatBool(suspended)}}
}

func (s *Source) pgBouncerVersionRows() [][]string {
	return [][]string{{"PgBouncer " + s.PgBouncer.Version + " (lsnproxy " + s.currentStatus().Version + ")"}}
}

// addPgBouncerHelp adds PgBouncer's commands to the rows of SHOW HELP. Where the proxy has a command
// of the same name, PgBouncer's replaces it.
func (s *Source) addPgBouncerHelp(helpTableRows [][]string) [][]string {
	rows := slices.DeleteFunc(helpTableRows, func(row []string) bool {
		_, hidden := bouncerTables[strings.ToLower(strings.TrimPrefix(row[0], "SHOW "))]
		return hidden
	})
	for _, name := range slices.Sorted(maps.Keys(bouncerTables)) {
		rows = append(rows, []string{"SHOW " + strings.ToUpper(name), "PgBouncer-compatible table"})
	}
	return rows
}
