package relay

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/wire"
)

// SendReadyForQuery ends the response to a batch with ReadyForQuery.
func (r *Relay) SendReadyForQuery() error {
	r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return r.Settings.AppendReadyForQuery(b, r.Txn.Status()) })
	return r.Flush()
}

// RespondWithoutServer responds to a batch that needs no server, such as a lone Sync or a Close of
// statements.
func (r *Relay) RespondWithoutServer() error {
	for i := range r.Request.Steps {
		st := &r.Request.Steps[i]
		st.Action = exchange.ActionRespond
		if st.Type == wire.Sync {
			r.Request.ReadyStatus = r.Txn.Status()
		}
	}
	if r.Request.ReadyStatus != 0 {
		r.Request.Steps = r.Request.Steps[:len(r.Request.Steps)-1]
	}
	r.Client.In.Consume(r.Request.BatchLen)
	r.respondItself()
	if r.Request.ReadyStatus != 0 {
		return r.SendReadyForQuery()
	}
	return r.Flush()
}

// RespondToTxnControl responds to a BEGIN, COMMIT, ROLLBACK or savepoint command without a server.
// The caller must have checked the batch with isSingleParameterlessCommand, and applied it to the transaction.
func (r *Relay) RespondToTxnControl(b *request.Batch, tag string) error {
	c := &r.Request.Cycle
	if r.Txn.IsOpen() {
		entry := r.Request.TxnEntry(&b.Class)
		r.Request.LinkMessagesToPortals(b)
		r.Txn.Record().AddBatch(entry, c.PortalChanges())
	} else {
		r.Request.ForgetPortals()
	}
	reply := func(typ byte) {
		r.Client.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendEmpty(p, typ) })
	}
	for i := range c.Steps {
		switch st := &c.Steps[i]; st.Type {
		case wire.Close:
			if reply(wire.CloseComplete); st.TargetType == 'S' {
				r.Statements.Forget(st.Name)
			}
		case wire.Parse:
			r.Request.CompleteParse(st)
			reply(wire.ParseComplete)
		case wire.Bind:
			reply(wire.BindComplete)
		case wire.Describe:
			reply(wire.NoData)
		case wire.Query:
			r.Statements.Unnamed = nil // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
			fallthrough
		case wire.Execute:
			r.Client.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendCommandComplete(p, tag) })
		}
	}
	c.ConsumeBatch(&r.Client.In)
	c.MarkAnswered()
	if b.LeadingBegin {
		return r.Flush()
	}
	return r.SendReadyForQuery()
}
