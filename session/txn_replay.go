package session

import (
	"errors"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// replayTxn begins a transaction that is moving on the session's server connection.
func (s *session) replayTxn(b *request.Batch) error {
	record := s.txn.Record()
	next := txn.Next{ReplacesUnnamedPortal: s.req.ReplacesUnnamedPortal(), TakesSnapshot: s.req.TakesSnapshot(&b.Class)}
	for step := range record.Replay(next) {
		switch err := s.runReplayStep(&step); {
		case err != nil:
			return err
		case s.txn.ServerStatus() == wire.InTx:
		case s.waiter.Cancelled:
			return errCancelled
		default:
			return &relay.ConnLostError{Cause: errors.New("could not recreate the transaction")}
		}
	}
	record.Replayed()
	s.txn.Arrive()
	return nil
}

func (s *session) runReplayStep(step *txn.Step) error {
	queue := func() { s.queueReplayStep(step) }
	if step.Kind == txn.TryInPortal || step.Kind == txn.EmptyPortal {
		return s.relay.Internally(func() error { return s.relay.IgnoringErrors(queue) })
	}
	status, err := s.relay.TxnStatus(queue)
	s.txn.ServerReported(status)
	return err
}

func (s *session) queueReplayStep(step *txn.Step) {
	s.req.RepeatsStatement = true
	for _, sql := range s.reuse.ClearSequenceStateBeforeTxn() {
		s.out.Query(sql)
	}
	if step.Kind == txn.RunSQL {
		s.out.Query(step.SQL)
	} else {
		stmt, bind := step.Portal.Bound()
		name, body := step.Portal.Name(), stmt.ParseBody(s.held.Conn.DatabaseOID)
		switch step.Kind {
		case txn.RunBound:
			name = exchange.InternalName
		case txn.EmptyPortal:
			body = withoutRows(body, s.settings.Syntax.StandardStrings)
		}
		s.req.QueryInPortal(name, body, bind)
	}
	if s.txn.IsOnServer() {
		return
	}
	// The step is the BEGIN.
	if sql := s.txn.Record().PinIsolationSQL(); sql != "" {
		s.req.ExtendedQuery(sql)
	}
	for _, sql := range s.restartTxnTimeoutSQL() {
		s.req.ExtendedQuery(sql)
	}
}

// withoutRows turns the body of a query's Parse into that of a query with the same parameters and columns, which a server
// neither plans nor runs.
func withoutRows(body []byte, standardStrings bool) []byte {
	text, types, _ := wire.CString(body)
	return slices.Concat([]byte("SELECT * FROM ("), route.First(text, standardStrings), []byte("\n) AS finished WHERE false\x00"), types)
}
