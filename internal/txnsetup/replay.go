package txnsetup

import (
	"errors"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Replay begins a transaction that is moving on the session's server connection. afterBegin returns commands to
// run directly after the BEGIN.
func Replay(r *relay.Relay, b *request.Batch, afterBegin func() []string) error {
	record := r.Txn.Record()
	next := txn.Next{ReplacesUnnamedPortal: r.Request.ReplacesUnnamedPortal(), TakesSnapshot: r.Request.TakesSnapshot(&b.Class)}
	for step := range record.Replay(next) {
		switch err := runReplayStep(r, &step, afterBegin); {
		case err != nil:
			return err
		case r.Txn.ServerStatus() == wire.InTx:
		case r.Client.Waiter.Cancelled:
			return clienterr.ErrCanceled
		default:
			return &relay.ConnLostError{Cause: errors.New("could not recreate the transaction")}
		}
	}
	record.Replayed()
	r.Txn.Arrive()
	return nil
}

func runReplayStep(r *relay.Relay, step *txn.Step, afterBegin func() []string) error {
	queue := func() { queueReplayStep(r, step, afterBegin) }
	if step.Kind == txn.TryInPortal || step.Kind == txn.EmptyPortal {
		return r.RunQueries(func() error { return r.QueryIgnoringErrors(queue) })
	}
	status, err := r.QueryTxnStatus(queue)
	r.Txn.ServerReported(status)
	return err
}

func queueReplayStep(r *relay.Relay, step *txn.Step, afterBegin func() []string) {
	r.Request.RepeatsStatement = true
	for _, sql := range r.Request.Reuse.ClearSequenceStateBeforeTxn() {
		r.Queue.AddQuery(sql)
	}
	if step.Kind == txn.RunSQL {
		r.Queue.AddQuery(step.SQL)
	} else {
		stmt, bind := step.Portal.Bound()
		name, body := step.Portal.Name(), stmt.ParseBody(r.Held.Conn.DatabaseOID)
		switch step.Kind {
		case txn.RunBound:
			name = exchange.InternalName
		case txn.EmptyPortal:
			body = WithoutRows(body, r.Settings.Syntax.StandardStrings)
		}
		r.Request.QueryInPortal(name, body, bind)
	}
	if r.Txn.IsOnServer() {
		return
	}
	// The step is the BEGIN.
	if sql := r.Txn.Record().PinIsolationSQL(); sql != "" {
		r.Request.ExtendedQuery(sql)
	}
	for _, sql := range afterBegin() {
		r.Request.ExtendedQuery(sql)
	}
}

// WithoutRows turns the body of a query's Parse into that of a query with the same parameters and columns, which a server
// neither plans nor runs.
func WithoutRows(body []byte, standardStrings bool) []byte {
	text, types, _ := wire.CString(body)
	return slices.Concat([]byte("SELECT * FROM ("), route.First(text, standardStrings), []byte("\n) AS finished WHERE false\x00"), types)
}

// Recover runs the given ROLLBACK TO SAVEPOINT or ROLLBACK AND CHAIN command to make a
// failed transaction usable again. The resulting parameter changes are reported to the client.
func Recover(r *relay.Relay, text string) error {
	status, err := r.QueryTxnStatus(func() {
		r.Request.ForwardParams = true
		r.Request.ExtendedQuery(text)
	})
	if err == nil {
		r.Txn.ServerReported(status)
	}
	r.Request.ParamReported = r.Request.ParamReported || r.Settings.HasDeferredParams()
	return err
}

// ClosePortals closes portals of the transaction before the batch is sent. A second Close of a portal is not an error.
func ClosePortals(r *relay.Relay, portals ...*txn.Portal) error {
	if len(portals) == 0 {
		return nil
	}
	return r.RunQueries(func() error {
		r.Queue.EnsureBuffer()
		for _, p := range portals {
			r.Txn.Record().ClosePortal(p.Name())
			r.Request.ClosePortal(p.Name(), exchange.Step{})
		}
		return r.SyncAndAwait()
	})
}
