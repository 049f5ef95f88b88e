package session

import (
	"bytes"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Each Query and Bind step refers to its statement's entry in the loop's querystats.Table. The entry
// is looked up when the message is read, because the text has left the buffer by the time the
// response is complete. A server sends the responses to a pipeline together, so the statements of
// one request share its duration equally.
//
// In invalid SQL, such as a string with an unescaped quote, a value may look like an identifier. So
// a statement's text is listed and logged only after a server has accepted it.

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

// attachStatsEntryOrBlock links a Query or Bind message to the statistics entry of its statement. If the
// administrator has blocked the statement, it marks the message as blocked instead.
func (s *session) attachStatsEntryOrBlock(b *batch, st *step, text []byte, class *route.Class, fingerprint route.Fingerprint) {
	// Skip the check for blocked statements if the read began on the fast path (the shortcut). That
	// path has already done the check, and the read may be running.
	if !s.onShortcut() && s.capture == nil && s.markIfStatementBlocked(st, text, class, fingerprint) {
		b.startsBlocked = b.startsBlocked || !s.cycle.hasBind && !s.cycle.hasExecute
		return
	}
	if class.Kind == route.Empty || class.Kind == route.Own {
		return
	}
	st.Query = s.statsEntryForStatement(text, class, fingerprint)
	cause := st.Query.Cause
	if b.cause == nil {
		b.cause = cause
	}
	if cause != nil && cause.OnlyReads {
		b.numLeaderReads++
	} else if class.Kind != route.Read {
		b.hasWrite = true
	}
}

// attachStatsEntryToBind links a Bind message to the statistics entry of its prepared statement, or marks the
// message as blocked.
func (s *session) attachStatsEntryToBind(b *batch, st *step) {
	names := s.db.CatalogOrBuiltin()
	k := st.Stmt.Classify(names)
	class := &k.Class
	if s.settings.Syntax.Encoding != route.EncodingASCIISafe { // that class is for the unmasked text
		class = &s.settings.Classify(st.Stmt, names).Class
	}
	s.attachStatsEntryOrBlock(b, st, st.Stmt.SQL(), class, st.Stmt.Fingerprint(k))
}

// countsAsWrite reports whether the statistics should count a batch as a write. It is called only
// for batches that were not routed as reads.
func (s *session) countsAsWrite(b *batch) bool {
	return (b.hasWrite || b.numLeaderReads == 0) && (s.cycle.hasBind || s.cycle.hasExecute || !b.complete)
}

// statsEntryForStatement returns the statistics entry of a statement, creating the entry if necessary. It also
// updates the entry's explanation of why the statement must run on the leader.
func (s *session) statsEntryForStatement(text []byte, class *route.Class, fingerprint route.Fingerprint) *querystats.Entry {
	table, key := &s.loopState.counts.Queries, querystats.Key{Database: s.connSpec.login.Database, Fingerprint: fingerprint}
	if fingerprint == route.Unparsable {
		return s.statsEntryForUnparsableSQL()
	}
	e := table.Find(key)
	if e == nil {
		normalized, check := route.Normalize(s.settings.Syntax.Masked(text), s.settings.Syntax.StandardStrings)
		if check != fingerprint { // the syntax has changed since the statement was prepared
			return s.statsEntryForUnparsableSQL()
		}
		e = table.Add(key, normalized)
	}
	catalog := s.db.CatalogOrBuiltin()
	if e.CatalogID == catalog.ID() && e.Reason == class.Reason {
		return e
	}
	e.CatalogID, e.Reason, e.Cause = catalog.ID(), class.Reason, nil
	if class.Kind == route.Write && s.settings.Syntax == sqltext.DefaultSyntax {
		e.Cause = route.FindCause(text, true, catalog)
	}
	if e.Cause == nil && class.Kind != route.Read {
		e.Cause = &route.Cause{Text: class.Reason.String()}
	}
	return e
}

// statsEntryForUnparsableSQL returns the entry that counts the statements whose text cannot be listed.
func (s *session) statsEntryForUnparsableSQL() *querystats.Entry {
	table, key := &s.loopState.counts.Queries, querystats.Key{Database: s.connSpec.login.Database, Fingerprint: route.Unparsable}
	if e := table.Find(key); e != nil {
		return e
	}
	return table.Add(key, "(invalid or unreadable statements)")
}

// recordFailedStep records that the server has answered the oldest pending message of the request
// with the ErrorResponse msg. Only the first failure is recorded.
func (c *cycle) recordFailedStep(msg []byte) {
	if !c.MarkFailed() {
		return
	}
	code := wire.Field(msg, 'C')
	c.failedAfterSnapshot = txn.FollowsSnapshot(string(code))
	c.textRejected = bytes.HasPrefix(code, []byte("42")) && string(code) != sqlstate.InsufficientPrivilege || exchange.IsMalformedMessageCode(string(code)) ||
		string(code) == sqlstate.InFailedTransaction || wire.Field(msg, 'P') != nil // an error with a position has ended the parsing
}

// mayBeUnchecked reports whether the statement of a failed request may have failed before the server
// had looked up all its names. The statements that follow an error in a query string are skipped.
func (c *cycle) mayBeUnchecked(e *querystats.Entry) bool {
	return c.textRejected || !c.HasFailed() || e.Reason == route.ReasonMultiple || e.Reason == route.ReasonUnreadable
}

// recordQueryStats adds the statements of the finished request to the per-statement statistics, and
// logs them if the request was slow.
func (s *session) recordQueryStats() {
	c, table := &s.cycle, &s.loopState.counts.Queries
	steps, failed := c.Steps, false
	if c.SentToServer {
		steps, failed = c.Executed()
	} else if c.HasPending() || c.class.Reason != route.ReasonTransaction && c.class.Reason != route.ReasonSavepoint {
		steps = nil // the proxy has refused the request
	}
	count := 0
	for i := range steps {
		if steps[i].Query != nil {
			count++
		}
	}
	took := s.loop.Clock() - s.requestStart
	var logged []*querystats.Entry
	for i := range c.Steps {
		e := c.Steps[i].Query
		if e == nil {
			continue
		}
		isFailed := failed && i == len(steps)-1
		if i >= len(steps) {
			table.Discard(e)
			continue
		} else if isFailed && e.Count == 0 && c.mayBeUnchecked(e) {
			table.Discard(e)
			e = s.statsEntryForUnparsableSQL()
		}
		e = s.recordQuery(e, took/time.Duration(count), c.SentToServer)
		if isFailed {
			e.Errors++
		}
		if s.isSlow(took) && len(logged) < maxLoggedPerRequest && !slices.Contains(logged, e) {
			logged = append(logged, e)
			s.logSlowQuery(e, took, count, isFailed)
		}
	}
}

// recordShortcutQuery adds a read that the event loop served on the fast path (the shortcut) to the
// per-statement statistics, and logs the read if it was slow.
func (s *session) recordShortcutQuery() {
	r, took := &s.shortcut.request, s.loop.Clock()-s.requestStart
	if e := s.recordQuery(s.statsEntryForStatement(r.text, r.class, r.fingerprint), took, true); s.isSlow(took) {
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

// appendStatsEntries appends the statistics entry of each statement in the current request to the
// given list.
func (c *cycle) appendStatsEntries(list []*querystats.Entry) []*querystats.Entry {
	for i := range c.Steps {
		if e := c.Steps[i].Query; e != nil {
			list = append(list, e)
		}
	}
	return list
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
		"statements", count, "failed", failed, "node", node, "client", s.clientAddrForLog(), "user", s.connSpec.clientName(), "database", e.Database)
}
