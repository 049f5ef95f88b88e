package session

import (
	"iter"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file describes the current batch to the transaction's record (txn.Record).

// batchText returns the SQL text of the current batch's first statement, or the whole string of a
// Query.
func (s *session) batchText() string {
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		var text []byte
		switch {
		case st.Type == wire.Query:
			text, _, _ = wire.CString(s.stepBody(st))
		case (st.Type == wire.Parse || st.Type == wire.Bind) && st.Stmt != nil:
			text, _, _ = wire.CString(st.Stmt.Body)
		default:
			continue
		}
		return string(text)
	}
	return ""
}

// batchEntry returns what to record for the batch's Query, or for the snapshot that one of its Parse or Bind messages takes.
// Executed portals have their own entries.
func (s *session) batchEntry(class *route.Class) txn.Entry {
	for i := range s.cycle.Steps {
		switch st := &s.cycle.Steps[i]; {
		case st.Type == wire.Query:
			text, _, _ := wire.CString(s.stepBody(st))
			return txn.EntryFor(class, text)
		case (st.Type == wire.Parse || st.Type == wire.Bind) && st.Stmt != nil:
			if c := s.classifyStatement(st.Stmt); txn.ParseMayTakeSnapshot(&c) && route.AnalyzesAtParse(st.Stmt.SQL()) {
				return txn.ReadEntry()
			}
		}
	}
	return txn.Entry{}
}

// linkMessagesToPortals links each Bind, Execute and Close message of the batch to the portal that
// it refers to. It runs before the batch is sent.
func (s *session) linkMessagesToPortals(b *batch) {
	if !b.complete && !b.leadingBegin { // portals are not tracked through the rest of an incomplete batch
		s.txn.Record().ForgetPortals()
		return
	}
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		if st.Form == exchange.FormMalformed {
			continue
		}
		body := s.stepBody(st)
		switch {
		case st.Type == wire.Bind:
			st.Portal = s.newPortal(st.Stmt, body)
		case st.Type == wire.Close && st.TargetType == 'P':
			st.Portal = s.portalForMessage(i, body[1:])
		case st.Type == wire.Execute:
			st.Portal = s.portalForMessage(i, body)
		}
	}
}

// portalForMessage returns the portal that the batch's message at the given index refers to, or nil if
// the portal is unknown. The body argument begins with the portal's name.
func (s *session) portalForMessage(index int, body []byte) *txn.Portal {
	name, _, _ := wire.CString(body)
	for i := index - 1; i >= 0; i-- {
		if st := &s.cycle.Steps[i]; st.Type == wire.Bind && st.Portal != nil && st.Portal.Name() == string(name) {
			return st.Portal
		}
	}
	return s.txn.Record().FindPortal(string(name))
}

// newPortal returns the portal that a Bind message creates.
func (s *session) newPortal(stmt *prepared.Statement, bind []byte) *txn.Portal {
	name, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if stmt == nil {
		return txn.NewPortal(string(name), nil, nil, nil)
	}
	class := s.classifyStatement(stmt)
	return txn.NewPortal(string(name), stmt, &class, rest)
}

// portalEvents yields what the messages of a successful batch have done to the portals of linkMessagesToPortals.
func (c *cycle) portalEvents() iter.Seq[txn.PortalEvent] {
	return func(yield func(txn.PortalEvent) bool) {
		if !c.hasExecute || c.class.Frees&route.PinCursor == 0 || yield(txn.PortalEvent{Kind: txn.AnyClosed}) {
			c.PortalEvents(yield)
		}
	}
}
