package request

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/stats"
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

// attachStatsEntryOrBlock links a Query or Bind message to the statistics entry of its statement. If the
// administrator has blocked the statement, it marks the message as blocked instead.
func (r *Request) attachStatsEntryOrBlock(b *Batch, st *exchange.Step, text []byte, class *route.Class, fingerprint route.Fingerprint) {
	if !r.SkipsBlockCheck && r.markIfStatementBlocked(st, text, class, fingerprint) {
		b.StartsBlocked = b.StartsBlocked || !r.HasBind && !r.HasExecute
		return
	}
	if class.Kind == route.Empty || class.Kind == route.Own {
		return
	}
	st.Query = r.Loop.Queries.EntryFor(&querystats.Statement{
		Database: r.Database, Text: text, Syntax: r.Settings.Syntax, Fingerprint: fingerprint, Class: class, Catalog: r.DB.CatalogOrBuiltin(),
	})
	cause := st.Query.Cause
	if b.Cause == nil {
		b.Cause = cause
	}
	if cause != nil && cause.OnlyReads {
		b.NumLeaderReads++
	} else if class.Kind != route.Read {
		b.hasWrite = true
	}
}

// AttachStatsEntryToBind links a Bind message to the statistics entry of its prepared statement, or marks the
// message as blocked.
func (r *Request) AttachStatsEntryToBind(b *Batch, st *exchange.Step) {
	names := r.DB.CatalogOrBuiltin()
	k := st.Stmt.Classify(names)
	class := &k.Class
	if r.Settings.Syntax.Encoding != route.EncodingASCIISafe { // that class is for the unmasked text
		class = &r.Settings.Classify(st.Stmt, names).Class
	}
	r.attachStatsEntryOrBlock(b, st, st.Stmt.SQL(), class, st.Stmt.Fingerprint(k))
}

// CountsAsWrite reports whether the statistics should count a batch as a write. It is called only
// for batches that were not routed as reads.
func (r *Request) CountsAsWrite(b *Batch) bool {
	return (b.hasWrite || b.NumLeaderReads == 0) && (r.HasBind || r.HasExecute || !b.Complete)
}

// RecordFailedStep records that the server has answered the oldest pending message of the request
// with the ErrorResponse msg. Only the first failure is recorded.
func (c *Cycle) RecordFailedStep(msg []byte) {
	if !c.MarkFailed() {
		return
	}
	code := wire.Field(msg, 'C')
	c.FailedAfterSnapshot = txn.FollowsSnapshot(string(code))
	c.textRejected = bytes.HasPrefix(code, []byte("42")) && string(code) != sqlstate.InsufficientPrivilege || exchange.IsMalformedMessageCode(string(code)) ||
		string(code) == sqlstate.InFailedTransaction || wire.Field(msg, 'P') != nil // an error with a position has ended the parsing
}

// mayBeUnchecked reports whether the statement of a failed request may have failed before the server
// had looked up all its names. The statements that follow an error in a query string are skipped.
func (c *Cycle) mayBeUnchecked(e *querystats.Entry) bool {
	return c.textRejected || !c.HasFailed() || e.Reason == route.ReasonMultiple || e.Reason == route.ReasonUnreadable
}

// ForEachExecution calls record with the statistics entry of each statement that the finished request has run, and with the
// number of those statements. It discards the entries of the others.
func (r *Request) ForEachExecution(record func(e *querystats.Entry, count int, failed bool)) {
	c, table := &r.Cycle, r.Loop.Queries
	steps, failed := c.Steps, false
	if c.SentToServer {
		steps, failed = c.Executed()
	} else if c.HasPending() || c.Class.Reason != route.ReasonTransaction && c.Class.Reason != route.ReasonSavepoint {
		steps = nil // the proxy has refused the request
	}
	count := 0
	for i := range steps {
		if steps[i].Query != nil {
			count++
		}
	}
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
			e = r.Loop.Queries.Unparsable(r.Database)
		}
		record(e, count, isFailed)
	}
}

// AppendStatsEntries appends the statistics entry of each statement in the current request to the
// given list.
func (c *Cycle) AppendStatsEntries(list []*querystats.Entry) []*querystats.Entry {
	for i := range c.Steps {
		if e := c.Steps[i].Query; e != nil {
			list = append(list, e)
		}
	}
	return list
}

// ReleaseSteps counts the batch's Parse and Bind messages, and releases the named statements for which the client has not
// received ParseComplete.
func (r *Request) ReleaseSteps() {
	for i := range r.Steps {
		st := &r.Steps[i]
		countParseOrBind(r.Client.Traffic, st)
		switch {
		case st.Type != wire.Parse || st.Form == exchange.FormMalformed || st.Action == exchange.ActionConsume || st.Stmt.Unnamed || st.Form == exchange.FormDuplicateName:
		case !st.Applied:
			r.Statements.Registry().Release(st.Stmt)
		case st.ResponseDiscarded:
			r.Statements.Forget(st.Name)
		}
	}
	r.Statements.CountIncoming(0)
}

// countParseOrBind counts a Parse or Bind of a named statement in a finished batch.
func countParseOrBind(t *stats.Traffic, st *exchange.Step) {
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
