package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// detectLeadingBegin reports whether the messages read so far are a BEGIN that the proxy can respond to
// before it reads the rest of the request, and sets b.leadingBegin accordingly. Drivers send BEGIN
// together with the first query, which can then be routed separately.
func (s *session) detectLeadingBegin(b *request.Batch) bool {
	if b.Class.Reason != route.ReasonTransaction || !s.req.HasExecute || !s.mayDeferBegin(&b.Class) || s.policy.Session.Advise ||
		len(s.cursors) > 0 || b.Class.Kind == route.Begin && !s.policy.Session.Optimistic {
		return false
	}
	b.LeadingBegin = true
	_, ok := s.req.ParseTxnControl(b)
	b.LeadingBegin = ok && s.req.MaySplit(b, b.Class.Kind == route.BeginReadOnly)
	return b.LeadingBegin
}

// respondToTxnControl responds to a BEGIN, COMMIT, ROLLBACK or savepoint command without a server.
// The caller must have checked the batch with isSingleParameterlessCommand, and applied it to the transaction.
func (s *session) respondToTxnControl(b *request.Batch, tag string) error {
	c := &s.req.Cycle
	if s.txn.IsOpen() {
		entry := s.req.TxnEntry(&b.Class)
		s.req.LinkMessagesToPortals(b)
		s.txn.Record().AddBatch(entry, c.PortalChanges())
	} else {
		s.req.ForgetPortals()
	}
	reply := func(typ byte) {
		s.front.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendEmpty(p, typ) })
	}
	for i := range c.Steps {
		switch st := &c.Steps[i]; st.Type {
		case wire.Close:
			if reply(wire.CloseComplete); st.TargetType == 'S' {
				s.statements.Forget(st.Name)
			}
		case wire.Parse:
			s.req.CompleteParse(st)
			reply(wire.ParseComplete)
		case wire.Bind:
			reply(wire.BindComplete)
		case wire.Describe:
			reply(wire.NoData)
		case wire.Query:
			s.statements.Unnamed = nil // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
			fallthrough
		case wire.Execute:
			s.front.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendCommandComplete(p, tag) })
		}
	}
	c.ConsumeBatch(&s.front.In)
	c.MarkAnswered()
	if b.LeadingBegin {
		return s.flushToClient()
	}
	return s.sendReadyForQuery()
}
