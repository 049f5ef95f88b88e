package session

import (
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/wire"
)

// Traffic is what the clients of one database have done, by PgBouncer's terms. Like all that
// happens for every statement it is counted on the session's loop, with the times that the
// loop has read anyway.
type Traffic struct {
	Database string

	Logins       uint64
	Queries      uint64 // requests that ran something: a Query, or what stands before a Sync
	Transactions uint64 // a statement outside any is one of its own
	Lent         uint64 // times that a client was lent a server connection
	Received     uint64 // bytes from clients
	Sent         uint64 // bytes to clients

	InTransactions, InQueries time.Duration
	Waited                    time.Duration // for a server connection

	Parsed, Prepared, Bound uint64 // named statements: that clients prepared, that were prepared on servers, and bound

	OnLeader, OnFollowers Durations // queries, by where the last statement of each ran
}

// trafficState is where a session's doings are counted, and since when.
type trafficState struct {
	traffic      *Traffic      // of its database, on this loop
	requestStart time.Duration // by the loop's clock: when the client spoke last
	txnStart     time.Duration // likewise: when its transaction began
	idleSince    time.Duration // likewise: when it was idle last
}

const statsInterval = time.Minute

// statsLoop notes each minute what was done in it. It is a goroutine of the server, which ends
// with its context; Close waits for it.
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

// Lately is Traffic of the last minute that is over; nothing before there is one.
func (s *Server) Lately() []Traffic {
	if l := s.lastMinute.Load(); l != nil {
		return *l
	}
	return nil
}

// trafficFor returns what is counted for a database on this loop.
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

// maxCountedDatabases bounds the names that are counted separately; the rest are counted as "*".
// With a wildcard entry that has a dbname, clients can choose any number of names.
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

// recordAcquire notes that a client was lent a connection after so long.
func (t *Traffic) recordAcquire(waited time.Duration) {
	t.Lent++
	t.Waited += waited
}

// recordStep notes one message of a batch that is over.
func (t *Traffic) recordStep(st *step) {
	switch {
	case st.stmt == nil || st.stmt.unnamed:
	case st.typ == wire.Bind:
		t.Bound++
	case st.typ == wire.Parse:
		if st.action != actionConsume {
			t.Parsed++
		}
		if st.action != actionRespond {
			t.Prepared++
		}
	}
}

// countLogin begins to count a client that has logged in.
func (s *session) countLogin() {
	s.traffic = s.loopState.counts.trafficFor(s.connSpec.login.Database)
	s.traffic.Logins++
}

// startRequestTimer notes that the client has asked for something.
func (s *session) startRequestTimer() {
	s.requestStart = s.loop.Clock()
	if s.txnStatus == wire.Idle {
		s.txnStart = s.requestStart
	}
}

// countFinishedRequest counts what it has asked for, which is over.
func (s *session) countFinishedRequest() {
	if s.cycle.hasExecute {
		s.countQuery()
	}
}

// countQuery counts a request that has run something.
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
	if s.txnStatus == wire.Idle {
		t.Transactions++
		t.InTransactions += now - s.txnStart
	}
}

// Traffic returns what is counted of each database that has had clients, by their names. It
// waits for every loop, so it must not be called on one.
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
