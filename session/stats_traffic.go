package session

import (
	"slices"
	"time"
)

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
			delta[i].Subtract(before[t.Database])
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

// countLogin counts a login and attaches the session to its database's counters.
func (s *session) countLogin() {
	s.traffic = s.loopState.counts.TrafficFor(s.source.Spec.Login.Database)
	s.traffic.Logins++
	s.connectClient()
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
	if s.req.HasExecute {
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
		t.OnLeader.Observe(took)
	} else {
		t.OnFollowers.Observe(took)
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
	return all.SortedTraffic()
}
