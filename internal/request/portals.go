package request

import (
	"encoding/binary"
	"iter"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// LinkMessagesToPortals links each Bind, Execute and Close message of the batch to the portal that
// it refers to. It runs before the batch is sent.
func (r *Request) LinkMessagesToPortals(b *Batch) {
	if !b.Complete && !b.LeadingBegin { // portals are not tracked through the rest of an incomplete batch
		r.Txn.Record().ForgetPortals()
		return
	}
	for i := range r.Steps {
		st := &r.Steps[i]
		if st.Form == exchange.FormMalformed {
			continue
		}
		body := r.StepBody(st)
		switch {
		case st.Type == wire.Bind:
			st.Portal = r.newPortal(st.Stmt, body)
		case st.Type == wire.Close && st.TargetType == 'P':
			st.Portal = r.portalForMessage(i, body[1:])
		case st.Type == wire.Execute:
			st.Portal = r.portalForMessage(i, body)
		}
	}
}

// portalForMessage returns the portal that the batch's message at the given index refers to, or nil if
// the portal is unknown. The body argument begins with the portal's name.
func (r *Request) portalForMessage(index int, body []byte) *txn.Portal {
	name, _, _ := wire.CString(body)
	for i := index - 1; i >= 0; i-- {
		if st := &r.Steps[i]; st.Type == wire.Bind && st.Portal != nil && st.Portal.Name() == string(name) {
			return st.Portal
		}
	}
	return r.Txn.Record().FindPortal(string(name))
}

// newPortal returns the portal that a Bind message creates.
func (r *Request) newPortal(stmt *prepared.Statement, bind []byte) *txn.Portal {
	name, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if stmt == nil {
		return txn.NewPortal(string(name), nil, nil, nil)
	}
	class := r.ClassifyStatement(stmt)
	return txn.NewPortal(string(name), stmt, &class, rest)
}

// PortalChanges yields what the batch's successful messages have done to the portals of LinkMessagesToPortals.
func (c *Cycle) PortalChanges() iter.Seq[txn.PortalEvent] {
	return func(yield func(txn.PortalEvent) bool) {
		if !c.HasExecute || c.Class.Frees&route.PinCursor == 0 || c.Failed && !c.sawClose || yield(txn.PortalEvent{Kind: txn.AnyClosed}) {
			c.PortalEvents(yield)
		}
	}
}

// UsesPortalAcrossBatches reports whether the current batch may use a portal from an earlier batch,
// or leave one for a later batch. Such a portal needs a transaction on the server.
func (r *Request) UsesPortalAcrossBatches() bool {
	bound, unfinished := false, false
	for i := range r.Steps {
		st := &r.Steps[i]
		portal, rest, ok := wire.CString(r.StepBody(st))
		switch {
		case st.Type == wire.Bind:
			if !ok || len(portal) > 0 {
				return true
			}
			bound, unfinished = true, true
		case st.Type == wire.Execute:
			if !ok || !bound || len(portal) > 0 || len(rest) != 4 || binary.BigEndian.Uint32(rest) != 0 {
				return true
			}
			unfinished = false
		case st.Type == wire.Describe && st.TargetType == 'P' && !bound:
			return true
		}
	}
	return unfinished
}

// Drivers leave unfinished portals that the application no longer uses. Such a portal would keep its transaction on
// the follower, and its snapshot may block the replay that the transaction then waits for.

// PortalsClosedFirst returns the unfinished portals that the batch begins by closing, as pgjdbc's batches do.
func (r *Request) PortalsClosedFirst() (closed []*txn.Portal) {
	for i := range r.Steps {
		st := &r.Steps[i]
		if st.Type != wire.Close || st.Form != exchange.FormNormal {
			break
		}
		name, _, _ := wire.CString(r.StepBody(st)[1:])
		p := r.Txn.Record().FindPortal(string(name))
		if st.TargetType == 'P' && p != nil && p.IsAbandonable() && !slices.Contains(closed, p) {
			closed = append(closed, p)
		}
	}
	return closed
}

// UnusedUnnamedPortal returns the unnamed portal if it has been executed in part, as by asyncpg's fetchrow and pgjdbc's
// setMaxRows, and the batch neither uses nor replaces it. No message tells whether the client will use it again.
func (r *Request) UnusedUnnamedPortal() *txn.Portal {
	if p := r.Txn.Record().FindPortal(""); p != nil && p.IsSuspended() && r.firstUseOfUnnamedPortal() == portalUnused {
		return p
	}
	return nil
}

// portalUse is what a batch does with a portal.
type portalUse uint8

const (
	portalUsed portalUse = iota
	portalReplaced
	portalUnused
)

// ReplacesUnnamedPortal reports whether the current batch replaces or drops the unnamed portal
// before using it.
func (r *Request) ReplacesUnnamedPortal() bool { return r.firstUseOfUnnamedPortal() == portalReplaced }

func (r *Request) firstUseOfUnnamedPortal() portalUse {
	for i := range r.Steps {
		st := &r.Steps[i]
		body := r.StepBody(st)
		if st.Type == wire.Describe && len(body) > 0 && st.TargetType == 'P' {
			body = body[1:]
		}
		switch portal, _, _ := wire.CString(body); {
		case st.Type == wire.Query, st.Type == wire.Bind && len(portal) == 0:
			return portalReplaced
		case st.Type == wire.Execute && len(portal) == 0, st.Type == wire.Describe && st.TargetType == 'P' && len(portal) == 0:
			return portalUsed
		}
	}
	return portalUnused
}
