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

// metering is where a session's doings are counted, and since when.
type metering struct {
	traffic *Traffic      // of its database, on this loop
	spoke   time.Duration // by the loop's clock: when the client spoke last
	since   time.Duration // likewise: when its transaction began
	rested  time.Duration // likewise: when it was idle last
}

const meterEvery = time.Minute

// meter notes each minute what was done in it. It is a goroutine of the server, which ends
// with its context; Close waits for it.
func (s *Server) meter() {
	defer s.loads.Done()
	tick := time.NewTicker(meterEvery)
	defer tick.Stop()
	before := make(map[string]Traffic)
	for {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			return
		}
		all := s.Traffic()
		lately := slices.Clone(all)
		for i, t := range all {
			lately[i].less(before[t.Database])
			before[t.Database] = t
		}
		s.lately.Store(&lately)
		if s.options().Logging.Stats {
			s.noteStats(lately, meterEvery)
		}
	}
}

// Lately is Traffic of the last minute that is over; nothing before there is one.
func (s *Server) Lately() []Traffic {
	if l := s.lately.Load(); l != nil {
		return *l
	}
	return nil
}

// of returns what is counted for a database on this loop.
func (c *counts) of(database string) *Traffic {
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

func (t *Traffic) less(o Traffic) {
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
	t.OnLeader.less(&o.OnLeader)
	t.OnFollowers.less(&o.OnFollowers)
}

// lent notes that a client was lent a connection after so long.
func (t *Traffic) lent(after time.Duration) {
	t.Lent++
	t.Waited += after
}

// step notes one message of a batch that is over.
func (t *Traffic) step(st *step) {
	switch {
	case st.stmt == nil || st.stmt.unnamed:
	case st.typ == wire.Bind:
		t.Bound++
	case st.typ == wire.Parse:
		if st.act != swallow {
			t.Parsed++
		}
		if st.act != answer {
			t.Prepared++
		}
	}
}

// enterTraffic begins to count a client that has logged in.
func (s *session) enterTraffic() {
	s.traffic = s.peers.counts.of(s.access.login.Database)
	s.traffic.Logins++
}

// beginTraffic notes that the client has asked for something.
func (s *session) beginTraffic() {
	s.spoke = s.loop.Clock()
	if s.status == wire.Idle {
		s.since = s.spoke
	}
}

// endTraffic counts what it has asked for, which is over.
func (s *session) endTraffic() {
	if s.cycle.runs {
		s.countQuery()
	}
}

// countQuery counts a request that has run something.
func (s *session) countQuery() {
	t, now := s.traffic, s.loop.Clock()
	took := now - s.spoke
	t.Queries++
	t.InQueries += took
	if s.routed.leader {
		t.OnLeader.note(took)
	} else {
		t.OnFollowers.note(took)
	}
	if s.status == wire.Idle {
		t.Transactions++
		t.InTransactions += now - s.since
	}
}

// Traffic returns what is counted of each database that has had clients, by their names. It
// waits for every loop, so it must not be called on one.
func (s *Server) Traffic() []Traffic {
	all := s.countUp()
	return all.traffic()
}

func (c *counts) traffic() []Traffic {
	rows := make([]Traffic, 0, len(c.databases))
	for _, name := range slices.Sorted(maps.Keys(c.databases)) {
		if name != "" {
			rows = append(rows, *c.databases[name])
		}
	}
	return rows
}
