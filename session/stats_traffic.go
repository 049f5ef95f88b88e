package session

import (
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/wire"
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

// trafficState holds a session's traffic counters and timestamps.
type trafficState struct {
	traffic      *Traffic      // the counters of the session's database on this loop
	requestStart time.Duration // loop clock time at which the last request began
	idleSince    time.Duration // loop clock time at which the session last went idle
}

const statsInterval = time.Minute

// statsLoop computes the traffic statistics of each minute, stores them, and logs them if enabled.
// It runs until the server's context ends; Close waits for it.
func (s *Server) statsLoop() {
	defer s.background.Done()
	tick := time.NewTicker(statsInterval)
	defer tick.Stop()
	before := make(map[string]Traffic)
	for {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			return
		}
		all := s.Traffic()
		delta := slices.Clone(all)
		for i, t := range all {
			delta[i].subtract(before[t.Database])
			before[t.Database] = t
		}
		s.lastMinute.Store(&delta)
		if s.options().Logging.Stats {
			s.logStats(delta, statsInterval)
		}
	}
}

// Lately returns the traffic of the last complete minute, or nil during the first minute.
func (s *Server) Lately() []Traffic {
	if l := s.lastMinute.Load(); l != nil {
		return *l
	}
	return nil
}

// trafficFor returns this loop's counters for a database, creating them if necessary.
func (c *loopCounts) trafficFor(database string) *Traffic {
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

func (t *Traffic) add(o *Traffic) {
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

func (t *Traffic) subtract(o Traffic) {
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

// recordAcquire counts one acquired connection and the time waited for it.
func (t *Traffic) recordAcquire(waited time.Duration) {
	t.Lent++
	t.Waited += waited
}

// countParseOrBind counts a Parse or Bind of a named statement in a finished batch.
func (t *Traffic) countParseOrBind(st *step) {
	switch {
	case st.Stmt == nil || st.Stmt.Unnamed:
	case st.Type == wire.Bind:
		t.Bound++
	case st.Type == wire.Parse:
		if st.Action != exchange.ActionConsume {
			t.Parsed++
		}
		if st.Action != exchange.ActionRespond {
			t.Prepared++
		}
	}
}

// countLogin counts a login and attaches the session to its database's counters.
func (s *session) countLogin() {
	s.traffic = s.loopState.counts.trafficFor(s.connSpec.login.Database)
	s.traffic.Logins++
}

// startRequestTimer records the start of a request and, outside a transaction, the start of a
// transaction.
func (s *session) startRequestTimer() {
	s.requestStart = s.loop.Clock()
	if !s.txn.IsOpen() {
		s.txnStart = s.requestStart
	}
}

// countFinishedRequest counts the finished request as a query if it executed a statement.
func (s *session) countFinishedRequest() {
	if s.cycle.hasExecute {
		s.countQuery()
	}
}

// countQuery counts a finished query and its duration, and also its transaction if that has ended.
func (s *session) countQuery() {
	t, now := s.traffic, s.loop.Clock()
	took := now - s.requestStart
	t.Queries++
	t.InQueries += took
	if s.lastRoute.onLeader {
		t.OnLeader.observe(took)
	} else {
		t.OnFollowers.observe(took)
	}
	if !s.txn.IsOpen() {
		t.Transactions++
		t.InTransactions += now - s.txnStart
	}
}

// Traffic returns the statistics of each database that has had clients, sorted by name. It waits
// for every event loop, so it must not be called from an event loop.
func (s *Server) Traffic() []Traffic {
	all := s.sumLoopCounts()
	return all.sortedTraffic()
}

func (c *loopCounts) sortedTraffic() []Traffic {
	rows := make([]Traffic, 0, len(c.databases))
	for _, name := range slices.Sorted(maps.Keys(c.databases)) {
		if name != "" {
			rows = append(rows, *c.databases[name])
		}
	}
	return rows
}
