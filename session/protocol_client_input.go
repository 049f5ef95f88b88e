package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// forwardClientInput forwards more client input while a request is already running on the server.
// The input is COPY data, part of a message that is too long to buffer, or further messages of a
// batch that was forwarded before it was complete.
func (s *session) forwardClientInput() error {
	c := &s.cycle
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
		s.cycle.Out = append(s.cycle.Out, s.front.In.Bytes()[:n]...)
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
	case !ok || s.cycle.ClientBytesLeft > 0 || s.front.BytesToSkip > 0 || s.cycle.IsCopying():
		return wire.HeaderLen
	case s.mustStreamMessage(s.front.In.Bytes(), typ, size):
		return min(size, longMessagePrefix)
	}
	return size
}

// longMessagePrefix is how many bytes of a long message are buffered before the message is
// streamed.
const longMessagePrefix = BufferSize / 2

// forwardRestOfBatch forwards the newly buffered messages of a batch whose Sync has not arrived yet.
func (s *session) forwardRestOfBatch() error {
	var b batch
	flush := false
	for !b.complete && !flush {
		data := s.front.In.Bytes()[b.size:]
		typ, size, ok, err := exchange.ClientHeader(data)
		if exchange.MustFollowEarlierMessages(typ, ok, err) && !s.cycle.IsSkipping() && s.cycle.HasPending() {
			flush = true
			break
		}
		if err != nil {
			return err
		}
		if flush = s.cycle.IsFull(); flush || ok && b.mustBeCutBefore(typ) {
			break
		}
		if stream := ok && s.mustStreamMessage(data, typ, size); stream || !ok || size > len(data) {
			if !stream || b.size > 0 || len(data) < min(size, longMessagePrefix) {
				break
			}
			if s.cycle.IsSkipping() || exchange.IsCopyMessage(typ) {
				s.front.BytesToSkip = size
				s.front.DiscardSkipped()
				return nil
			}
			return s.forwardLongMessage(typ, size)
		}
		switch {
		case s.cycle.IsSkipping() && typ != wire.Sync && typ != wire.Terminate:
			b.size += size
			s.front.In.Consume(b.size) // after an error, the server would ignore the message too
			b.size = 0
		case typ == wire.Flush && size == wire.HeaderLen:
			b.size += size
			flush, s.cycle.OutputIsDue = true, true
		default:
			if err := s.addMessage(&b, typ, data[:size]); err != nil {
				return err
			}
		}
	}
	s.cycle.needsClientNames = b.class.Prepared > route.PreparedEnds && s.held.Conn.Statements.Own == nil
	s.mergeClassIntoRunningBatch(b.class, b.numStatements)
	s.queueUnsentMessages(s.held.Conn, nil)
	if s.cycle.forwardedBytes += b.size; s.cycle.forwardedBytes >= longBatchPeriod && !b.complete {
		s.dropCompletedSteps()
		s.cycle.forwardedBytes, flush = 0, true // the Flush completes the remaining steps before the next call
	}
	if flush || !b.complete && s.cycle.IsFull() {
		s.cycle.Flush()
	}
	s.front.In.Consume(b.size)
	s.cycle.AwaitingSync = !b.complete
	s.respondToProxyHandledMessages()
	return s.flushUnlessEarly()
}

// forwardLongMessage starts streaming a client message to the server when the message is too long
// to buffer or to store. A long Query, Parse or FunctionCall is not classified and counts as a write. A long
// Parse also pins the session to its connection, because no other connection has the statement.
func (s *session) forwardLongMessage(typ byte, size int) error {
	data := s.front.In.Bytes()
	data = data[:min(size, len(data))]
	s.cycle.forwardedBytes += size
	st := step{Type: typ}
	class := sqltext.Unreadable
	rest := data
	switch typ {
	case wire.Query, wire.FunctionCall:
		st.SetsUnnamed, st.Form = typ == wire.Query, exchange.FormMaybeUnreadable
		s.cycle.AwaitingSync = false
		class.Pin = route.PinNone
		if typ == wire.Query {
			st.Query = s.statsEntryForUnparsableSQL()
		}
	case wire.Parse:
		name, after, ok := wire.CString(data[wire.HeaderLen:])
		if !ok {
			return newProtocolError("statement name too long")
		}
		// With the client's names on the connection, the server itself finds a name in use. After a
		// DEALLOCATE in this batch, the name may be free.
		if len(name) > 0 && s.lookupStatement(name) != nil && s.held.Conn.Statements.Own == nil && s.cycle.class.Reset < route.ResetDeallocate {
			st.Form, st.Name, st.Stmt, class = exchange.FormDuplicateName, string(name), prepared.Scratch, malformedClass
			s.cycle.ParseAsScratch([]byte{0, 0, 0}) // so that the server finds the name in use
			rest = after
			s.cycle.Out = wire.AppendParseHead(s.cycle.Out, prepared.Scratch.Name, size-(len(data)-len(after)))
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
		st.Stmt = s.lookupStatement(name)
		if st.Stmt != nil {
			class = s.classifyStatement(st.Stmt)
			s.attachStatsEntryToBind(new(batch), &st)
		}
		s.recordPortalPurpose(portal, st.Stmt, class.Kind)
		fixed := wire.HeaderLen + len(portal) + 1 + len(name) + 1
		if st.Form == exchange.FormBlocked {
			s.cycle.Out = wire.AppendBindHead(s.cycle.Out, portal, prepared.MissingName, size-fixed)
			rest = after
		} else if st.Stmt != nil && s.held.Conn.Statements.Own == nil {
			st.Name = string(name)
			s.ensurePrepared(s.held.Conn, st.Stmt, st.Name)
			s.cycle.Out = wire.AppendBindHead(s.cycle.Out, portal, st.Stmt.Name, size-fixed)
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
	s.cycle.Add(st)
	s.cycle.MarkQueued()
	s.cycle.Out = append(s.cycle.Out, rest...)
	s.cycle.ClientBytesLeft = size - len(data)
	if typ == wire.Query {
		s.beginScanningLongQuery(data[wire.HeaderLen:])
	}
	s.front.In.Consume(len(data))
	s.cycle.hasBind, s.cycle.hasExecute = true, typ == wire.Query
	s.mergeClassIntoRunningBatch(class, 1)
	return nil
}

// mergeClassIntoRunningBatch merges the classification c into that of the running request. It is used
// for statements that arrive after the request was routed.
func (s *session) mergeClassIntoRunningBatch(c route.Class, numStatements int) {
	if numStatements == 0 {
		return
	}
	sqltext.Merge(&s.cycle.class, &c, false)
	s.reuse.RecordBatch(&s.cycle.class)
}
