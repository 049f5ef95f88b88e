package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// When the proxy fails a batch itself, the client may already have sent more. That input must not
// run if a server would skip it, or if it belongs to a transaction that has not begun.

// errInputAfterFailedBegin ends a session whose next statements would each commit by themselves. BEGIN
// does not wait or fail on a server, so drivers send them without waiting for its response.
var errInputAfterFailedBegin = &wire.Error{
	Severity: "FATAL", Code: sqlstate.InFailedTransaction,
	Message: "terminating connection because BEGIN has failed, and the requests after it would run outside a transaction",
}

// discardRestOfBatch discards the rest of a batch after the client has been sent an error, up to
// the Sync or the end of the Query. A malformed Sync stays in the buffer so that the server can
// report it, and done is then false.
func (s *session) discardRestOfBatch() (done bool, err error) {
	c := &s.req.Cycle
	c.ConsumeBatch(&s.front.In)
	s.front.BytesToSkip += c.ClientBytesLeft
	c.ClientBytesLeft = 0
	for c.AwaitingSync = c.AwaitingSync || c.EndsWithProxySync; c.AwaitingSync; {
		if s.front.In.Len() == 0 || s.front.BytesToSkip == 0 && s.front.In.Len() < wire.HeaderLen {
			if err := s.front.GrowAndRead(wire.HeaderLen); err != nil {
				return false, err
			}
			continue
		}
		if s.front.BytesToSkip > 0 {
			s.front.DiscardSkipped()
			continue
		}
		typ, size, _, err := exchange.ClientHeader(s.front.In.Bytes())
		if err != nil {
			return false, err
		}
		switch typ {
		case wire.Terminate:
			return false, errSessionEnded
		case wire.Sync, wire.Query, wire.FunctionCall:
			if typ == wire.Sync && size != wire.HeaderLen {
				c.AwaitingSync = false
				return false, nil
			}
			c.AwaitingSync = typ != wire.Sync && len(c.Steps) > 0
		}
		s.front.BytesToSkip = size
		s.front.DiscardSkipped()
	}
	return true, nil
}

// sendErrorAndReadyForQuery responds to the batch with an error from the proxy, followed by ReadyForQuery.
// An open transaction is failed afterwards; one on a server must already have failed there.
func (s *session) sendErrorAndReadyForQuery(e *wire.Error) error {
	s.txn.Fail()
	if s.held.Conn == nil {
		paramMessages := s.revertReportedParams()
		s.front.Out.AppendMessage(nil, func(p []byte) []byte { return append(p, paramMessages...) })
	}
	s.front.Out.AppendMessage(s.held.Conn, e.Append)
	if err := s.flushToClient(); err != nil {
		return err
	}
	s.req.ExpectSyncAfterProxyError(s.req.Answered())
	if done, err := s.discardRestOfBatch(); err != nil || !done {
		return err
	}
	if !s.txn.IsOpen() && s.req.Class.LeavesTransactionOpen() && s.front.HasSentMoreInput() {
		return errInputAfterFailedBegin
	}
	return s.sendReadyForQuery()
}

// sendReadyForQuery ends the response to a batch with ReadyForQuery.
func (s *session) sendReadyForQuery() error {
	s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return s.settings.AppendReadyForQuery(b, s.txn.Status()) })
	return s.flushToClient()
}

// asNonFatalError returns err as an error message for the client, and reports whether the session
// can continue after that error.
func asNonFatalError(err error) (*wire.Error, bool) {
	e, ok := errors.AsType[*wire.Error](err)
	return e, ok && e.Severity != "FATAL"
}
