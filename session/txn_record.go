package session

import (
	"iter"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file describes the current batch to the transaction's record (txn.Record).

// batchText returns the SQL text of the current batch's first statement, or the whole string of a
// Query.
func (s *session) batchText() string {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		var text []byte
		switch {
		case st.typ == wire.Query:
			text, _, _ = wire.CString(s.stepBody(st))
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			text, _, _ = wire.CString(st.stmt.Body)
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
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query:
			text, _, _ := wire.CString(s.stepBody(st))
			return txn.EntryFor(class, text)
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			if c := s.classifyStatement(st.stmt); txn.ParseMayTakeSnapshot(&c) && route.AnalyzesAtParse(st.stmt.SQL()) {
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
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		if st.form == formMalformed {
			continue
		}
		body := s.stepBody(st)
		switch {
		case st.typ == wire.Bind:
			st.portal = s.newPortal(st.stmt, body)
		case st.typ == wire.Close && st.targetType == 'P':
			st.portal = s.portalForMessage(i, body[1:])
		case st.typ == wire.Execute:
			st.portal = s.portalForMessage(i, body)
		}
	}
}

// portalForMessage returns the portal that the batch's message at the given index refers to, or nil if
// the portal is unknown. The body argument begins with the portal's name.
func (s *session) portalForMessage(index int, body []byte) *txn.Portal {
	name, _, _ := wire.CString(body)
	for i := index - 1; i >= 0; i-- {
		if st := &s.cycle.steps[i]; st.typ == wire.Bind && st.portal != nil && st.portal.Name() == string(name) {
			return st.portal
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
		if c.hasExecute && c.class.Frees&route.PinCursor != 0 && !yield(txn.PortalEvent{Kind: txn.AnyClosed}) {
			return
		}
		for i := range c.steps {
			st := &c.steps[i]
			event := txn.PortalEvent{Kind: txn.Executed, Portal: st.portal}
			switch {
			case st.typ == wire.Query && st.action == actionForward:
				event.Kind = txn.UnnamedDropped
			case st.portal == nil:
				continue
			case st.typ == wire.Bind:
				event.Kind = txn.Bound
			case st.typ == wire.Close:
				event.Kind = txn.Closed
			case st.suspended:
				event.Kind = txn.Suspended
			}
			if !yield(event) {
				return
			}
		}
	}
}
