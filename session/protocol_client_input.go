package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// forwardClientInput forwards more client input while a request is already running on the server.
// The input is COPY data, part of a message that is too long to buffer, or further messages of a
// batch that was forwarded before it was complete.
func (s *session) forwardClientInput() error {
	c := &s.req.Cycle
	if s.front.In.Len() == 0 || s.hasPartialMessage() {
		if err := s.front.GrowAndRead(s.clientBytesNeeded()); err != nil {
			return err
		}
	}
	if s.readOnly && s.held.IsPromoted() { // a client can keep a batch open for as long as it likes
		return &connLostError{cause: errFollowerPromoted}
	}
	s.lastInputAt = s.loop.Clock()
	s.ensureServerWriteBuffer()
	switch {
	case c.ClientBytesLeft > 0:
		n := min(c.ClientBytesLeft, s.front.In.Len())
		s.req.Out = append(s.req.Out, s.front.In.Bytes()[:n]...)
		c.ClientBytesLeft -= n
		s.scanLongQueryChunk(s.front.In.Bytes()[:n])
		s.front.In.Consume(n)
		return nil
	case s.front.BytesToSkip > 0:
		s.front.DiscardSkipped()
		return nil
	case c.IsCopying():
		terminated, err := c.ForwardCopyData(&s.front.In)
		if terminated {
			return errSessionEnded
		}
		return err
	default:
		return s.forwardRestOfBatch()
	}
}

// clientBytesNeeded returns how many bytes of the client's next message must be buffered before it
// can be processed: the whole message, the prefix of a long message, or only the header of streamed
// data.
func (s *session) clientBytesNeeded() int {
	typ, size, ok, _ := wire.Header(s.front.In.Bytes())
	switch {
	case !ok || s.req.ClientBytesLeft > 0 || s.front.BytesToSkip > 0 || s.req.IsCopying():
		return wire.HeaderLen
	case s.req.MustStream(s.front.In.Bytes(), typ, size):
		return min(size, longMessagePrefix)
	}
	return size
}

// longMessagePrefix is how many bytes of a long message are buffered before the message is
// streamed.
const longMessagePrefix = BufferSize / 2

// forwardRestOfBatch forwards the newly buffered messages of a batch whose Sync has not arrived yet.
func (s *session) forwardRestOfBatch() error {
	var b request.Batch
	flush := false
	for !b.Complete && !flush {
		data := s.front.In.Bytes()[b.Size:]
		typ, size, ok, err := exchange.ClientHeader(data)
		if exchange.MustFollowEarlierMessages(typ, ok, err) && !s.req.IsSkipping() && s.req.HasPending() {
			flush = true
			break
		}
		if err != nil {
			return err
		}
		if flush = s.req.IsFull(); flush || ok && b.MustBeCutBefore(typ) {
			break
		}
		if stream := ok && s.req.MustStream(data, typ, size); stream || !ok || size > len(data) {
			if !stream || b.Size > 0 || len(data) < min(size, longMessagePrefix) {
				break
			}
			if s.req.IsSkipping() || exchange.IsCopyMessage(typ) {
				s.front.BytesToSkip = size
				s.front.DiscardSkipped()
				return nil
			}
			return s.forwardLongMessage(typ, size)
		}
		switch {
		case s.req.IsSkipping() && typ != wire.Sync && typ != wire.Terminate:
			b.Size += size
			s.front.In.Consume(b.Size) // after an error, the server would ignore the message too
			b.Size = 0
		case typ == wire.Flush && size == wire.HeaderLen:
			b.Size += size
			flush, s.req.OutputIsDue = true, true
		default:
			if err := s.req.AddMessage(&b, typ, data[:size]); err != nil {
				return err
			}
		}
	}
	s.req.NeedsClientNames = b.Class.Prepared > route.PreparedEnds && s.held.Conn.Statements.Own == nil
	s.mergeClassIntoRunningBatch(b.Class, b.NumStatements)
	s.queueUnsentMessages(s.held.Conn, nil)
	if s.req.ForwardedBytes += b.Size; s.req.ForwardedBytes >= longBatchPeriod && !b.Complete {
		s.dropCompletedSteps()
		s.req.ForwardedBytes, flush = 0, true // the Flush completes the remaining steps before the next call
	}
	if flush || !b.Complete && s.req.IsFull() {
		s.req.Flush()
	}
	s.front.In.Consume(b.Size)
	s.req.AwaitingSync = !b.Complete
	s.respondToProxyHandledMessages()
	return s.flushUnlessEarly()
}

// forwardLongMessage starts streaming a client message to the server when the message is too long
// to buffer or to store. A long Query, Parse or FunctionCall is not classified and counts as a write. A long
// Parse also pins the session to its connection, because no other connection has the statement.
func (s *session) forwardLongMessage(typ byte, size int) error {
	data := s.front.In.Bytes()
	data = data[:min(size, len(data))]
	s.req.ForwardedBytes += size
	st := exchange.Step{Type: typ}
	class := sqltext.Unreadable
	rest := data
	switch typ {
	case wire.Query, wire.FunctionCall:
		st.SetsUnnamed, st.Form = typ == wire.Query, exchange.FormMaybeUnreadable
		s.req.AwaitingSync = false
		class.Pin = route.PinNone
		if typ == wire.Query {
			st.Query = s.loopState.counts.Queries.Unparsable(s.connSpec.login.Database)
		}
	case wire.Parse:
		name, after, ok := wire.CString(data[wire.HeaderLen:])
		if !ok {
			return newProtocolError("statement name too long")
		}
		// With the client's names on the connection, the server itself finds a name in use. After a
		// DEALLOCATE in this batch, the name may be free.
		if len(name) > 0 && s.req.LookupStatement(name) != nil && s.held.Conn.Statements.Own == nil && s.req.Class.Reset < route.ResetDeallocate {
			st.Form, st.Name, st.Stmt, class = exchange.FormDuplicateName, string(name), prepared.Scratch, request.MalformedClass
			s.req.ParseAsScratch([]byte{0, 0, 0}) // so that the server finds the name in use
			rest = after
			s.req.Out = wire.AppendParseHead(s.req.Out, prepared.Scratch.Name, size-(len(data)-len(after)))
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
		st.Stmt = s.req.LookupStatement(name)
		if st.Stmt != nil {
			class = s.req.ClassifyStatement(st.Stmt)
			s.req.AttachStatsEntryToBind(new(request.Batch), &st)
		}
		s.req.RecordPortalPurpose(portal, st.Stmt, class.Kind)
		fixed := wire.HeaderLen + len(portal) + 1 + len(name) + 1
		if st.Form == exchange.FormBlocked {
			s.req.Out = wire.AppendBindHead(s.req.Out, portal, prepared.MissingName, size-fixed)
			rest = after
		} else if st.Stmt != nil && s.held.Conn.Statements.Own == nil {
			st.Name = string(name)
			s.ensurePrepared(s.held.Conn, st.Stmt, st.Name)
			s.req.Out = wire.AppendBindHead(s.req.Out, portal, st.Stmt.Name, size-fixed)
			rest = after
		} else if st.Stmt != nil {
			st.Name = string(name)
			s.queueMessageWithClientStatementName(s.held.Conn, &st, nil)
		} else {
			s.closeOtherSessionsStatement(s.held.Conn, name)
		}
	default:
		return wire.ErrFraming
	}
	s.req.Add(st)
	s.req.MarkQueued()
	s.req.Out = append(s.req.Out, rest...)
	s.req.ClientBytesLeft = size - len(data)
	if typ == wire.Query {
		s.beginScanningLongQuery(data[wire.HeaderLen:])
	}
	s.front.In.Consume(len(data))
	s.req.HasBind, s.req.HasExecute = true, typ == wire.Query
	s.mergeClassIntoRunningBatch(class, 1)
	return nil
}

// mergeClassIntoRunningBatch merges the classification c into that of the running request. It is used
// for statements that arrive after the request was routed.
func (s *session) mergeClassIntoRunningBatch(c route.Class, numStatements int) {
	if numStatements == 0 {
		return
	}
	sqltext.Merge(&s.req.Class, &c, false)
	s.reuse.RecordBatch(&s.req.Class)
}
