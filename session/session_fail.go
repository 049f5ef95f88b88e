package session

import (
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

// sendErrorAndReadyForQuery responds to the batch with an error from the proxy, followed by ReadyForQuery.
// An open transaction is failed afterwards; one on a server must already have failed there.
func (s *session) sendErrorAndReadyForQuery(e *wire.Error) error {
	s.txn.Fail()
	if s.held.Conn == nil {
		paramMessages := s.revertReportedParams()
		s.front.Out.AppendMessage(nil, func(p []byte) []byte { return append(p, paramMessages...) })
	}
	s.front.Out.AppendMessage(s.held.Conn, e.Append)
	if err := s.relay.Flush(); err != nil {
		return err
	}
	s.req.ExpectSyncAfterProxyError(s.req.Answered())
	if done, err := s.relay.DiscardRestOfBatch(); err != nil || !done {
		return err
	}
	if !s.txn.IsOpen() && s.req.Class.LeavesTransactionOpen() && s.front.HasSentMoreInput() {
		return errInputAfterFailedBegin
	}
	return s.relay.SendReadyForQuery()
}
