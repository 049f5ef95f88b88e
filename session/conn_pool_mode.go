package session

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Mode is a pool mode, as in PgBouncer. It determines how long a session keeps its server
// connection.
type Mode uint8

// The pool modes.
const (
	// ModeTransaction keeps the connection until the transaction ends, and longer only if the
	// session is pinned.
	ModeTransaction Mode = iota
	// ModeSession keeps the connection from the first statement that is not a read until the client
	// disconnects. From that statement on, reads use the connection too. A session that only reads
	// keeps no connection and is served by followers.
	ModeSession
	// ModeStatement keeps the connection until the statement ends. Transaction blocks are not
	// allowed.
	ModeStatement
)

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *Mode) UnmarshalText(text []byte) error {
	switch string(text) {
	case "transaction":
		*m = ModeTransaction
	case "session":
		*m = ModeSession
	case "statement":
		*m = ModeStatement
	default:
		return fmt.Errorf("want transaction, session or statement, not %q", text)
	}
	return nil
}

// String returns the mode's name in the configuration.
func (m Mode) String() string { return [...]string{"transaction", "session", "statement"}[m] }

// errTransactionBlock rejects a transaction block in statement mode. The message is PgBouncer's.
var errTransactionBlock = &wire.Error{Code: sqlstate.FeatureNotSupported, Message: "transaction blocks not allowed in statement pooling mode"}

// beginsTxnInStatementMode reports whether the batch would begin a transaction block while the pool
// mode is "statement". A BEGIN inside a multi-statement batch is detected only after the batch has
// run.
func (s *session) beginsTxnInStatementMode(b *request.Batch) bool {
	return s.poolMode == ModeStatement && (b.Class.Kind == route.Begin || b.Class.Kind == route.BeginReadOnly)
}

// newTxnInStatementModeError returns the error that ends a session which has opened a transaction block in
// statement mode.
func newTxnInStatementModeError() error {
	e := *errTransactionBlock
	e.Severity = "FATAL"
	return &e
}

// inTxnInStatementMode reports whether the batch has left a transaction block open in statement mode.
// The session then ends instead of sending ReadyForQuery.
func (s *session) inTxnInStatementMode() bool {
	return s.poolMode == ModeStatement && s.req.ReadyStatus != wire.Idle && s.req.ReadyStatus != 0
}

// resetAndReleaseConn runs DISCARD ALL on the connection of a session-mode client that has
// disconnected between requests, and releases it (compare PgBouncer's server_reset_query). A
// connection with state that DISCARD ALL does not remove is discarded.
func (s *session) resetAndReleaseConn() {
	if s.held.Conn == nil || s.poolMode != ModeSession || s.txn.IsOnServer() {
		return
	}
	s.source.ReleaseHome(s.pid) // if the connection stayed reserved for this client, no waiting session could get it
	var state byte
	err := s.relay.RunSilentQueries(func() error {
		_, err := s.relay.QueryValue("DISCARD ALL")
		state = s.req.InternalStatus
		return err
	})
	if err != nil || state != wire.Idle || s.req.Failed {
		return
	}
	s.held.Conn.Settings, s.held.Conn.Set = nil, nil
	s.poolMode, s.req.HasExecute = ModeTransaction, true
	if s.keepOrReleaseConn(&route.Class{Reset: route.ResetDiscardAll}) != nil && s.held.Conn != nil {
		s.discardConn()
	}
}
