package stats

import (
	"maps"
	"slices"
	"time"
)

// Traffic holds the statistics of one database, with the same definitions as PgBouncer's. They are
// counted on each session's loop, using the loop's cached clock.
type Traffic struct {
	Database string

	Logins       uint64
	Queries      uint64 // requests that executed a statement: a Query, or the messages up to a Sync
	Transactions uint64 // a statement outside a transaction block counts as one transaction
	Lent         uint64 // times that a session acquired a server connection
	Received     uint64 // bytes from clients
	Sent         uint64 // bytes to clients

	InTransactions, InQueries time.Duration
	Waited                    time.Duration // total time spent waiting for a server connection

	Parsed, Prepared, Bound uint64 // named statements: Parse messages from clients, Parse messages to servers, and Bind messages

	OnLeader, OnFollowers Durations // query durations, by the node that ran each query's last statement
}

// TrafficFor returns this loop's counters for a database, creating them if necessary.
func (c *Loop) TrafficFor(database string) *Traffic {
	t := c.databases[database]
	if t == nil && len(c.databases) >= maxCountedDatabases {
		database, t = "*", c.databases["*"]
	}
	if t == nil {
		if c.databases == nil {
			c.databases = make(map[string]*Traffic)
		}
		t = &Traffic{Database: database}
		c.databases[database] = t
	}
	return t
}

// maxCountedDatabases limits the database names that are counted separately; the rest are counted
// as "*". The limit is needed because clients can use any name if the configuration has a wildcard
// database entry with a dbname.
const maxCountedDatabases = 10_000

// Add adds the counts of o.
func (t *Traffic) Add(o *Traffic) {
	t.Logins += o.Logins
	t.Queries += o.Queries
	t.Transactions += o.Transactions
	t.Lent += o.Lent
	t.Received += o.Received
	t.Sent += o.Sent
	t.InTransactions += o.InTransactions
	t.InQueries += o.InQueries
	t.Waited += o.Waited
	t.Parsed += o.Parsed
	t.Prepared += o.Prepared
	t.Bound += o.Bound
	t.OnLeader.add(&o.OnLeader)
	t.OnFollowers.add(&o.OnFollowers)
}

// Subtract subtracts the counts of o.
func (t *Traffic) Subtract(o Traffic) {
	t.Logins -= o.Logins
	t.Queries -= o.Queries
	t.Transactions -= o.Transactions
	t.Lent -= o.Lent
	t.Received -= o.Received
	t.Sent -= o.Sent
	t.InTransactions -= o.InTransactions
	t.InQueries -= o.InQueries
	t.Waited -= o.Waited
	t.Parsed -= o.Parsed
	t.Prepared -= o.Prepared
	t.Bound -= o.Bound
	t.OnLeader.subtract(&o.OnLeader)
	t.OnFollowers.subtract(&o.OnFollowers)
}

// RecordAcquire counts one acquired connection and the time waited for it.
func (t *Traffic) RecordAcquire(waited time.Duration) {
	t.Lent++
	t.Waited += waited
}

// SortedTraffic returns the traffic of each database, sorted by name.
func (c *Loop) SortedTraffic() []Traffic {
	rows := make([]Traffic, 0, len(c.databases))
	for _, name := range slices.Sorted(maps.Keys(c.databases)) {
		if name != "" {
			rows = append(rows, *c.databases[name])
		}
	}
	return rows
}
