package relay

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file runs internal queries on the held connection. The wrapper to use depends on the state
// of the client's batch:
//
//   - RunSilentQueries: the batch has been read but not sent. Notices and parameter reports are
//     dropped, so the query can be repeated on another connection.
//   - RunQueries: no client message awaits a response. The server's asynchronous messages are
//     forwarded to the client in order.
//
// Inside a wrapper, QueryValue runs SQL, and QueryLSN calls a function by OID, which is the cheapest way to get one value.
// The methods of outbound.Queue only append messages, so those can be sent together with the client's batch.
//
// In a transaction, an internal query uses the extended protocol and its own name, because a Query
// would drop the client's unnamed portal.

// RunSilentQueries executes the proxy's own queries, by calling the run function, while the client's
// batch waits. Any output that they produce for the client is discarded.
func (r *Relay) RunSilentQueries(run func() error) error {
	saved := r.Request.Replace(request.Cycle{})
	r.Request.Steps = r.Request.Loop.TakeSteps()
	defer func() {
		r.Request.Loop.ReturnSteps(r.Request.Steps)
		r.Request.Replace(saved)
	}()
	err := run()
	r.Client.Out.Reset(r.Held.Conn)
	if err != nil {
		r.Queue.ReleaseBuffer()
	}
	return err
}

// RunQueries executes the proxy's own queries, by calling the run function, while no client
// message awaits a response. It first applies the session's pending settings, and it forwards the
// server's asynchronous messages to the client.
//
// If a query aborts the client's transaction, the batch fails with that error, even if it has already run
// (reportAbortedTxn). Otherwise a COMMIT would roll back without any error.
func (r *Relay) RunQueries(run func() error) error {
	inClientTxn := cmp.Or(r.Request.ReadyStatus, r.Txn.ServerStatus()) == wire.InTx
	// On a direct connection, a cancel does nothing once the statement has completed.
	saved := r.Request.Replace(request.Cycle{Internal: true, IgnoresCancel: r.Request.ReadyStatus == wire.InTx})
	if r.Request.IgnoresCancel {
		cancel.AwaitSent(r.Client.Waiter, r.Held.Conn)
	}
	if r.Queue.Pending != nil {
		r.Queue.EnsureBuffer()
		r.Queue.AddPendingSettings(false)
	}
	err := run()
	if c := &r.Request.Cycle; err == nil && inClientTxn && c.InternalStatus == wire.Failed && !c.RepeatsStatement {
		if abortErr := newAbortedTxnError(c.ErrorResponse); saved.ReadyStatus == 0 {
			err = abortErr
		} else {
			r.Txn.Abort(abortErr)
		}
	}
	saved.FatalErr = r.Request.FatalErr
	r.Request.Replace(saved)
	if err != nil {
		r.Queue.ReleaseBuffer()
		return err
	}
	return r.Flush()
}

// QueryTxnStatus calls the queue function to append internal queries, runs them, and returns the
// resulting transaction status.
func (r *Relay) QueryTxnStatus(queue func()) (status byte, err error) {
	err = r.RunQueries(func() error {
		r.Queue.EnsureBuffer()
		queue()
		err := r.AwaitQueries()
		status = r.Request.InternalStatus
		return err
	})
	return status, err
}

// QueryValue runs an internal query and returns the first column of its last row. The result is
// empty if the query fails or returns no row.
func (r *Relay) QueryValue(sql string) (string, error) {
	c := &r.Request.Cycle
	r.Queue.EnsureBuffer()
	first := len(c.Steps)
	r.Queue.AddQuery(sql)
	for i := first; i < len(c.Steps); i++ {
		c.Steps[i].Result = exchange.ResultText
	}
	c.Text = ""
	err := r.AwaitQueries()
	return c.Text, err
}

// QueryLSN calls the function with the given OID and returns its result as an LSN, or 0 if the
// server returned none.
func (r *Relay) QueryLSN(oid uint32) (lsn.LSN, error) {
	r.Queue.EnsureBuffer()
	r.Queue.AddLSNCall(oid)
	err := r.AwaitQueries()
	r.Request.LsnQueued = false
	return r.Request.LSN, err
}

// AwaitQueries sends the queued internal messages and waits for all their responses. No
// client message may be pending.
func (r *Relay) AwaitQueries() error {
	r.Request.MarkQueued()
	ready := r.Request.ReadyStatus
	r.Request.ReadyStatus = wire.Idle // a nonzero status keeps the relay loop from waiting for the ReadyForQuery of a client request
	err := r.Run()
	r.Request.ReadyStatus = ready
	return err
}

// SyncAndAwait ends the queued internal messages with a Sync and waits for their responses.
func (r *Relay) SyncAndAwait() error {
	r.Request.Sync()
	return r.AwaitQueries()
}

// QueryIgnoringErrors calls the queue function to append internal messages, and runs them. In a
// transaction it uses a savepoint, so that an error does not abort the client's transaction.
func (r *Relay) QueryIgnoringErrors(queue func()) error {
	r.Queue.EnsureBuffer()
	if r.Txn.ServerStatus() == wire.InTx {
		r.Queue.AddQuery("SAVEPOINT lsnproxy_names")
	}
	queue()
	r.Request.Sync()
	if err := r.AwaitQueries(); err != nil || r.Txn.ServerStatus() != wire.InTx {
		return err
	}
	if r.Request.InternalStatus == wire.Failed {
		if _, err := r.QueryValue("ROLLBACK TO SAVEPOINT lsnproxy_names"); err != nil {
			return err
		}
	}
	_, err := r.QueryValue("RELEASE SAVEPOINT lsnproxy_names")
	return err
}
