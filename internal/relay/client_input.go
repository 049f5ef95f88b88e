package relay

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// forwardClientInput forwards more client input while a request is already running on the server.
// The input is COPY data, part of a message that is too long to buffer, or further messages of a
// batch that was forwarded before it was complete.
func (r *Relay) forwardClientInput() error {
	c := &r.Request.Cycle
	if r.Client.In.Len() == 0 || r.hasPartialMessage() {
		if err := r.Client.GrowAndRead(r.clientBytesNeeded()); err != nil {
			return err
		}
	}
	if r.Session.IsReadOnly() && r.Held.IsPromoted() { // a client can keep a batch open for as long as it likes
		return &ConnLostError{Cause: ErrFollowerPromoted}
	}
	r.LastInputAt = r.Client.Loop.Clock()
	r.Queue.EnsureBuffer()
	switch {
	case c.ClientBytesLeft > 0:
		n := min(c.ClientBytesLeft, r.Client.In.Len())
		r.Request.Out = append(r.Request.Out, r.Client.In.Bytes()[:n]...)
		c.ClientBytesLeft -= n
		r.scanLongQueryChunk(r.Client.In.Bytes()[:n])
		r.Client.In.Consume(n)
		c.FlushIfInputWaits(r.Client.In.Bytes())
		return nil
	case r.Client.BytesToSkip > 0:
		r.Client.DiscardSkipped()
		return nil
	case c.IsCopying():
		terminated, err := c.ForwardCopyData(&r.Client.In)
		if terminated {
			return clienterr.ErrDisconnect
		}
		c.FlushIfInputWaits(r.Client.In.Bytes())
		return err
	default:
		return r.forwardRestOfBatch()
	}
}

// clientBytesNeeded returns how many bytes of the client's next message must be buffered before it
// can be processed: the whole message, the prefix of a long message, or only the header of streamed
// data.
func (r *Relay) clientBytesNeeded() int {
	typ, size, ok, _ := wire.Header(r.Client.In.Bytes())
	switch {
	case !ok || r.Request.ClientBytesLeft > 0 || r.Client.BytesToSkip > 0 || r.Request.IsCopying():
		return wire.HeaderLen
	case r.Request.MustStream(r.Client.In.Bytes(), typ, size):
		return min(size, LongMessagePrefix)
	}
	return size
}

// LongMessagePrefix is how many bytes of a long message are buffered before the message is
// streamed.
const LongMessagePrefix = frontend.BufferSize / 2

// forwardRestOfBatch forwards the newly buffered messages of a batch whose Sync has not arrived yet.
func (r *Relay) forwardRestOfBatch() error {
	var b request.Batch
	flush := false
	for !b.Complete && !flush {
		data := r.Client.In.Bytes()[b.Size:]
		typ, size, ok, err := exchange.ClientHeader(data)
		if r.Request.MustAwaitResponses(typ, ok, err) && !r.Request.IsSkipping() && r.Request.HasPending() {
			flush = true
			break
		}
		if err != nil {
			return err
		}
		if flush = r.Request.IsFull(); flush || ok && b.MustBeCutBefore(typ) {
			break
		}
		if stream := ok && r.Request.MustStream(data, typ, size); stream || !ok || size > len(data) {
			if !stream || b.Size > 0 || len(data) < min(size, LongMessagePrefix) {
				break
			}
			if r.Request.IsSkipping() || exchange.IsCopyMessage(typ) {
				r.Request.RecordSkipped(typ)
				r.Client.BytesToSkip = size
				r.Client.DiscardSkipped()
				return nil
			}
			return r.forwardLongMessage(typ, size)
		}
		switch {
		case r.Request.IsSkipping() && typ != wire.Sync && typ != wire.Terminate:
			r.Request.RecordSkipped(typ)
			b.Size += size
			r.Client.In.Consume(b.Size) // after an error, the server would ignore the message too
			b.Size = 0
		case typ == wire.Flush && size == wire.HeaderLen:
			b.Size += size
			flush, r.Request.OutputIsDue = true, true
		default:
			if err := r.Request.AddMessage(&b, typ, data[:size]); err != nil {
				return err
			}
		}
	}
	r.Request.NeedsClientNames = b.Class.Prepared > route.PreparedEnds && r.Held.Conn.Statements.Own == nil
	r.mergeClassIntoRunningBatch(b.Class, b.NumStatements)
	r.Queue.AddUnsent(r.Held.Conn, nil)
	if r.Request.ForwardedBytes += b.Size; r.Request.ForwardedBytes >= longBatchPeriod && !b.Complete {
		r.dropCompletedSteps()
		r.Request.ForwardedBytes, flush = 0, true // the Flush completes the remaining steps before the next call
	}
	if flush || !b.Complete && r.Request.IsFull() {
		r.Request.Flush()
	}
	r.Client.In.Consume(b.Size)
	r.Request.AwaitingSync = !b.Complete
	r.respondItself()
	return r.flushUnlessEarly()
}

// forwardLongMessage starts streaming a client message to the server when the message is too long
// to buffer or to store. A long Query, Parse or FunctionCall is not classified and counts as a write. A long
// Parse also pins the session to its connection, because no other connection has the statement.
func (r *Relay) forwardLongMessage(typ byte, size int) error {
	data := r.Client.In.Bytes()
	data = data[:min(size, len(data))]
	r.Request.ForwardedBytes += size
	st := exchange.Step{Type: typ}
	class := sqltext.Unreadable
	rest := data
	switch typ {
	case wire.Query, wire.FunctionCall:
		st.SetsUnnamed, st.Form = typ == wire.Query, exchange.FormMaybeUnreadable
		r.Request.AwaitingSync = false
		class.Pin = route.PinNone
		if typ == wire.Query {
			st.Query = r.Request.Loop.Queries.Unparsable(r.Request.Database)
		}
	case wire.Parse:
		name, after, ok := wire.CString(data[wire.HeaderLen:])
		if !ok {
			return newProtocolError("statement name too long")
		}
		// With the client's names on the connection, the server itself finds a name in use. After a
		// DEALLOCATE in this batch, the name may be free.
		if len(name) > 0 && r.Request.LookupStatement(name) != nil && r.Held.Conn.Statements.Own == nil && r.Request.Class.Reset < route.ResetDeallocate {
			st.Form, st.Name, st.Stmt, class = exchange.FormDuplicateName, string(name), prepared.Scratch, request.MalformedClass
			r.Request.ParseAsScratch([]byte{0, 0, 0}) // so that the server finds the name in use
			rest = after
			r.Request.Out = wire.AppendParseHead(r.Request.Out, prepared.Scratch.Name, size-(len(data)-len(after)))
			break
		}
		st.SetsUnnamed, st.UnnamedID = len(name) == 0, backend.Unknown
		st.Form, st.Name, st.Stmt = exchange.FormLongParse, string(name), prepared.NewUnnamed("", nil)
	case wire.Bind:
		portal, after, ok := wire.CString(data[wire.HeaderLen:])
		name, after, ok2 := wire.CString(after)
		if !ok || !ok2 {
			return newProtocolError("statement or portal name too long")
		}
		st.Stmt = r.Request.LookupStatement(name)
		if st.Stmt != nil {
			class = r.Request.ClassifyStatement(st.Stmt)
			r.Request.AttachStatsEntryToBind(new(request.Batch), &st)
		}
		r.Request.RecordPortalPurpose(portal, st.Stmt, class.Kind)
		fixed := wire.HeaderLen + len(portal) + 1 + len(name) + 1
		if st.Form == exchange.FormBlocked {
			r.Request.Out = wire.AppendBindHead(r.Request.Out, portal, prepared.MissingName, size-fixed)
			rest = after
		} else if st.Stmt != nil && r.Held.Conn.Statements.Own == nil {
			st.Name = string(name)
			r.Queue.EnsurePrepared(r.Held.Conn, st.Stmt, st.Name)
			r.Request.Out = wire.AppendBindHead(r.Request.Out, portal, st.Stmt.Name, size-fixed)
			rest = after
		} else if st.Stmt != nil {
			st.Name = string(name)
			r.Queue.AddMessageWithClientName(r.Held.Conn, &st, nil)
		} else {
			r.Queue.CloseOtherSessionsStatement(r.Held.Conn, name)
		}
	default:
		return wire.ErrFraming
	}
	r.Request.Add(st)
	r.Request.MarkQueued()
	r.Request.Out = append(r.Request.Out, rest...)
	r.Request.ClientBytesLeft = size - len(data)
	if typ == wire.Query {
		r.beginScanningLongQuery(data[wire.HeaderLen:])
	}
	r.Client.In.Consume(len(data))
	r.Request.HasBind, r.Request.HasExecute = true, typ == wire.Query
	r.mergeClassIntoRunningBatch(class, 1)
	return nil
}

// mergeClassIntoRunningBatch merges the classification c into that of the running request. It is used
// for statements that arrive after the request was routed.
func (r *Relay) mergeClassIntoRunningBatch(c route.Class, numStatements int) {
	if numStatements == 0 {
		return
	}
	sqltext.Merge(&r.Request.Class, &c, false)
	r.Request.Reuse.RecordBatch(&r.Request.Class)
}

// longBatchPeriod is how many bytes of a batch are forwarded between two calls of dropCompletedSteps.
const longBatchPeriod = 1 << 20

// dropCompletedSteps adds the messages that have their responses to the statistics, and forgets them.
func (r *Relay) dropCompletedSteps() {
	if c := &r.Request.Cycle; !c.HasFailed() && !c.ResponseHeld {
		c.DropAnswered(r.Session.FinishAnsweredSteps)
	}
}

// DiscardRestOfBatch discards the rest of a batch after the client has been sent an error, up to
// the Sync or the end of the Query. A malformed Sync stays in the buffer so that the server can
// report it, and done is then false.
func (r *Relay) DiscardRestOfBatch() (done bool, err error) {
	c := &r.Request.Cycle
	c.ConsumeBatch(&r.Client.In)
	r.Client.BytesToSkip += c.ClientBytesLeft
	c.ClientBytesLeft = 0
	for c.AwaitingSync = c.AwaitingSync || c.EndsWithProxySync; c.AwaitingSync; {
		if r.Client.In.Len() == 0 || r.Client.BytesToSkip == 0 && r.Client.In.Len() < wire.HeaderLen {
			if err := r.Client.GrowAndRead(wire.HeaderLen); err != nil {
				return false, err
			}
			continue
		}
		if r.Client.BytesToSkip > 0 {
			r.Client.DiscardSkipped()
			continue
		}
		typ, size, _, err := exchange.ClientHeader(r.Client.In.Bytes())
		if err != nil {
			return false, err
		}
		switch typ {
		case wire.Terminate:
			return false, clienterr.ErrDisconnect
		case wire.Sync, wire.Query, wire.FunctionCall:
			if typ == wire.Sync && size != wire.HeaderLen {
				c.AwaitingSync = false
				return false, nil
			}
			c.AwaitingSync = typ != wire.Sync && len(c.Steps) > 0
		}
		r.Client.BytesToSkip = size
		r.Client.DiscardSkipped()
	}
	return true, nil
}
