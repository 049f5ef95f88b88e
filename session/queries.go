package session

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/route"
)

// QueryStat holds the statistics of one normalized statement in one database.
type QueryStat struct {
	Database    string
	Fingerprint string // empty in the two entries that total the unparsable statements and the evicted statements
	Text        string // the statement without its literals

	Count, Errors, OnFollowers uint64
	Total, P99                 time.Duration

	Reason string // why the statement runs on the leader, or last did; empty if it never has
	Remedy string // the commands that would let it run on followers, if any

	DryRun          uint64 // executions in dry-run mode, in which everything runs on the leader
	DryRunFollowers uint64 // dry-run executions that would have run on a follower
	// DryRunStale counts the dry-run executions that would have returned stale data behind a
	// round-robin load balancer.
	DryRunStale uint64
}

// Queries returns the statistics per statement, by descending total time. It waits for every event
// loop, so it must not be called from an event loop.
func (s *Server) Queries() []QueryStat {
	var sum querystats.Summary
	for _, ls := range s.loops {
		if !ls.loop.Call(func() { sum.Add(&ls.counts.Queries) }) { // the loop has stopped
			sum.Add(&ls.counts.Queries)
		}
	}
	var all []QueryStat
	for _, e := range sum.Entries() {
		q := QueryStat{
			Database: e.Database, Text: e.Text, Count: e.Count, Errors: e.Errors, OnFollowers: e.OnFollowers, Total: e.Total, P99: e.P99(),
			Reason: e.LeaderReason, DryRun: e.DryRun, DryRunFollowers: e.DryRunFollowers, DryRunStale: e.DryRunStale,
		}
		if e.Fingerprint != route.Unparsable {
			q.Fingerprint = e.Fingerprint.String()
		}
		if e.Cause != nil {
			q.Reason, q.Remedy = e.Cause.Text, e.Cause.Remedy
		}
		all = append(all, q)
	}
	return all
}

// recordQueryStats adds the statements of the finished request to the per-statement statistics, and
// logs them if the request was slow.
func (s *session) recordQueryStats() {
	took := s.loop.Clock() - s.requestStart
	var logged []*querystats.Entry
	s.req.ForEachExecution(func(e *querystats.Entry, count int, failed bool) {
		if e = s.recordQuery(e, took/time.Duration(count), s.req.SentToServer); failed {
			e.Errors++
		}
		if s.isSlow(took) && len(logged) < maxLoggedPerRequest && !slices.Contains(logged, e) {
			logged = append(logged, e)
			s.logSlowQuery(e, took, count, failed)
		}
	})
}

// recordShortcutQuery adds a read that the event loop served on the fast path (the shortcut) to the
// per-statement statistics, and logs the read if it was slow.
func (s *session) recordShortcutQuery() {
	r, took := &s.shortcut.read, s.loop.Clock()-s.requestStart
	e := s.loopState.counts.Queries.EntryFor(&querystats.Statement{
		Database: s.source.Spec.Login.Database, Text: r.Text, Syntax: s.settings.Syntax, Fingerprint: r.Fingerprint, Class: r.Class, Catalog: s.db.CatalogOrBuiltin(),
	})
	if e = s.recordQuery(e, took, true); s.isSlow(took) {
		s.logSlowQuery(e, took, 1, false)
	}
}

// recordQuery adds one execution of a statement to the statistics, and returns the entry that was
// updated.
func (s *session) recordQuery(e *querystats.Entry, took time.Duration, onServer bool) *querystats.Entry {
	e = s.loopState.counts.Queries.Record(e, took)
	if s.policy.Current.Advise {
		e.DryRun++
	}
	switch {
	case !onServer:
	case !s.lastRoute.onLeader:
		e.OnFollowers++
	default:
		e.LeaderReason = s.lastRoute.why.String()
	}
	return e
}

// maxLoggedPerRequest limits the lines that one slow pipeline adds to the log.
const maxLoggedPerRequest = 8

func (s *session) isSlow(took time.Duration) bool {
	limit := s.srv.options().Logging.SlowQueries
	return limit > 0 && took >= limit
}

// logSlowQuery logs one statement of a slow request. The argument count is the number of statements
// in that request.
func (s *session) logSlowQuery(e *querystats.Entry, took time.Duration, count int, failed bool) {
	node := ""
	if nodes := s.srv.board.View().Nodes; s.lastRoute.node >= 0 && s.lastRoute.node < len(nodes) {
		node = nodes[s.lastRoute.node].Address
	}
	s.srv.log.Info("slow query", "duration", took.Round(time.Microsecond), "fingerprint", e.Fingerprint.String(), "query", e.Text,
		"statements", count, "failed", failed, "node", node, "client", s.clientAddrForLog(), "user", s.source.Spec.ClientName(), "database", e.Database)
}

// ParseFingerprint validates a fingerprint as [Server.Queries] lists it, and returns its canonical
// spelling.
func ParseFingerprint(text string) (string, error) {
	f, err := route.ParseFingerprint(text)
	if err != nil {
		return "", err
	}
	return f.String(), nil
}

// SetBlocked replaces the set of blocked statements. They fail with SQLSTATE 42501 in every
// database; those that are already running continue. Transaction control commands are never blocked.
// If a fingerprint is invalid, the set stays as it was.
func (s *Server) SetBlocked(fingerprints []string) error { return s.blocked.Set(fingerprints) }
