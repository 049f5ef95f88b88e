package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Once its BEGIN has returned, a client does not expect to wait for other transactions. pgbench, for
// example, prepares statements with a blocking call, while other clients of the same thread hold
// every pooled connection. So in an optimistic transaction, a batch that executes nothing must not
// wait for those connections. It may use the pool's spare connection (pool.Request.Brief). The spare
// is never held across requests: the proxy rolls back there, and the transaction is optimistic again.

// serveWithoutWaitingForPool serves a batch for which ExecutesNothing holds.
func (s *session) serveWithoutWaitingForPool(b *request.Batch, toLeader bool) error {
	s.source.Brief = true
	if toLeader && s.req.OnlyParsesOrCloses() {
		s.checkout.Options.GiveUp = s.checkout.GiveUpSoon()
	}
	err := s.beginTxnOnServer(b, toLeader)
	s.checkout.Options = checkout.Options{}
	if errors.Is(err, pool.ErrAlternative) {
		return s.relay.RespondWithoutServer()
	} else if err != nil {
		return err
	}
	entry := s.req.TxnEntry(&b.Class)
	if err = s.serveOnHeldConn(b); err != nil || s.held.Conn == nil || !s.txn.IsOpen() || !s.held.Group.IsOverLimit() {
		return err
	}
	if s.txn.Status() == wire.InTx {
		s.txn.Record().AddBatch(entry, s.req.PortalChanges())
	}
	s.makeTxnOptimisticAgain()
	return nil
}

// spareConnTimeout is how long a Parse waits for the spare connection, which a per-database limit or
// a full server may forbid. After that the proxy accepts the statement unchecked, and a server
// reports any error when the statement is first used.
const spareConnTimeout = 500 * time.Millisecond

// makeTxnOptimisticAgain rolls back a transaction that has executed nothing on its server, and
// releases the connection. The recorded statements still describe the transaction.
func (s *session) makeTxnOptimisticAgain() {
	s.clearUnclassifiedStatements()
	s.held.SetPins(route.PinNone)
	s.held.RecheckPins = false
	s.held.Conn.ScopedPins, s.held.Conn.PinSchemas = 0, ""
	s.rollBackAndReleaseConn()
	s.txn.DeferAgain()
}
