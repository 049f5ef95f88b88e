package txn

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/wire"
)

type place uint8

const (
	none place = iota
	deferred
	moving
	onServer
	lost
)

// Txn is the transaction of one session. The zero value is a session outside a transaction. Every session has one, so
// what only some transactions need is in the Record.
type Txn struct {
	place   place
	failed  bool
	server  byte // the server's status while the transaction is moving
	aborted bool // it has failed because of a query of the proxy, and the client was told
	effects Effects

	unreported *wire.Error
	record     *Record
	scope      *scope
}

// Status returns the status that the client has last been told, or is about to be told.
func (t *Txn) Status() byte {
	switch {
	case t.place == none:
		return wire.Idle
	case t.failed:
		return wire.Failed
	}
	return wire.InTx
}

// ServerStatus returns the status on the session's server connection, as of the end of the last batch.
func (t *Txn) ServerStatus() byte {
	switch t.place {
	case onServer:
		return t.Status()
	case moving:
		return t.server
	}
	return wire.Idle
}

// IsOpen reports whether the client is in a transaction block.
func (t *Txn) IsOpen() bool { return t.place != none }

// IsOnServer reports whether the session's server connection is in a transaction block.
func (t *Txn) IsOnServer() bool { return t.ServerStatus() != wire.Idle }

// IsDeferred reports whether the client is in a transaction that has begun on no server.
func (t *Txn) IsDeferred() bool { return t.place == deferred }

// IsLost reports whether the client is in a transaction whose server connection is gone.
func (t *Txn) IsLost() bool { return t.place == lost }

// Modes is what a BEGIN that the proxy responds to says about its transaction.
type Modes struct {
	ReadOnly  bool
	Isolation string // as SHOW prints it; empty for the session's default
}

// Defer begins a transaction on no server. If needsServer is true, its next statement must begin it on one. The caller must
// record the BEGIN.
func (t *Txn) Defer(modes Modes, policy *placement.Policy, needsServer bool) {
	t.place, t.record = deferred, &Record{modes: modes, policy: policy, needsServer: needsServer}
}

// ExpectOnFollower starts the record of a READ ONLY transaction whose BEGIN is about to be sent to a follower that is chosen
// under the given policy.
func (t *Txn) ExpectOnFollower(isolation string, policy *placement.Policy) {
	t.record = &Record{modes: Modes{ReadOnly: true, Isolation: isolation}, policy: policy}
}

// FinishBatch applies the server's status at the end of a client's batch, and whether the client got an error.
func (t *Txn) FinishBatch(server byte, failed bool) {
	if t.place == deferred {
		t.failed = failed
		return
	}
	t.ServerReported(server)
}

// ServerReported applies the status of a server that has the transaction, or on which it is being replayed.
func (t *Txn) ServerReported(status byte) {
	switch {
	case t.place == moving:
		t.server = cmp.Or(status, wire.Idle)
	case status == wire.InTx || status == wire.Failed:
		t.place, t.failed = onServer, status == wire.Failed
		t.aborted = t.aborted && t.failed
	default:
		t.End()
	}
}

// End leaves the transaction block. The record of DDL stays until ForgetDDL.
func (t *Txn) End() {
	*t = Txn{effects: t.effects & (DDL | DDLOrDrop)}
}

// Fail applies an error that the proxy itself reports. A transaction on a server must have been made to fail there.
func (t *Txn) Fail() { t.failed = t.place != none }

// StartMove is called when the transaction has no server, or has been rolled back there, before its record is replayed.
func (t *Txn) StartMove() { t.place, t.server = moving, wire.Idle }

// Arrive is called when a transaction that was moving or lost is open on a server again. If it had failed, the caller must
// then make it fail there.
func (t *Txn) Arrive() { t.place, t.failed = onServer, false }

// DeferAgain is called for a transaction that could not begin on a server, or has been rolled back there before it executed
// anything.
func (t *Txn) DeferAgain() { t.place = deferred }

// Lose is called when the transaction's connection is gone. If err is not nil, the client does not know that yet. It does
// nothing for a transaction that had no server.
func (t *Txn) Lose(err *wire.Error) {
	if t.place == onServer || t.place == moving {
		t.place, t.failed, t.unreported = lost, t.failed || err == nil, err
	}
}

// Abort is called when a query of the proxy has made the transaction fail on its server after the client's statement had
// succeeded. The first error is kept for the client.
func (t *Txn) Abort(err *wire.Error) { t.unreported = cmp.Or(t.unreported, err) }

// HasUnreportedError reports whether the client has yet to get the error of Lose or Abort.
func (t *Txn) HasUnreportedError() bool { return t.unreported != nil }

// TakeError returns that error, or nil, and forgets it.
func (t *Txn) TakeError() (err *wire.Error) {
	err, t.unreported = t.unreported, nil
	return err
}

// ReportAbort is like TakeError, for an error that is added to the response of a statement that has succeeded.
func (t *Txn) ReportAbort() *wire.Error {
	t.failed, t.aborted = true, true
	return t.TakeError()
}

// MayHaveMissedAbort reports whether the transaction is failed only because of ReportAbort. A driver can miss an error that
// follows its results, and would take the ROLLBACK that a COMMIT then performs for a success.
func (t *Txn) MayHaveMissedAbort() bool { return t.aborted }
