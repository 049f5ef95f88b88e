package session

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Mode says how long a session keeps its server connection: PgBouncer's pool
// modes.
type Mode uint8

// The modes.
const (
	// ModeTransaction: until the end of the transaction, and beyond only if
	// something is left in the server's session that cannot move.
	ModeTransaction Mode = iota
	// ModeSession: from the first statement that is not a read until the client
	// leaves; from then on everything runs there, reads too. A session that only
	// reads has nothing to keep, and is served by followers.
	ModeSession
	// ModeStatement: until the end of the statement. There are no transaction
	// blocks.
	ModeStatement
)

// UnmarshalText is part of encoding.TextUnmarshaler.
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

// String is the mode as it is configured.
func (m Mode) String() string { return [...]string{"transaction", "session", "statement"}[m] }

// errTransactionBlock refuses a transaction block in statement mode, in
// PgBouncer's words.
var errTransactionBlock = &wire.Error{Code: sqlstate.FeatureNotSupported, Message: "transaction blocks not allowed in statement pooling mode"}

// beginsForbiddenBlock reports whether the batch would begin a transaction block in
// statement mode. One that is hidden in a batch of several statements shows
// only at its end (inForbiddenBlock).
func (s *session) beginsForbiddenBlock(b *batch) bool {
	return s.poolMode == ModeStatement && (b.class.Kind == route.Begin || b.class.Kind == route.BeginReadOnly)
}

// fatalBlockError is what ends a session that has begun one all the same.
func fatalBlockError() error {
	e := *errTransactionBlock
	e.Severity = "FATAL"
	return &e
}

// inForbiddenBlock reports whether the batch has left a transaction block open in
// statement mode. The client does not hear of that: its session ends.
func (s *session) inForbiddenBlock() bool {
	return s.poolMode == ModeStatement && s.cycle.readyStatus != wire.Idle && s.cycle.readyStatus != 0
}

// resetAndReleaseConn gives back the connection that a session in session mode has kept, when
// its client leaves between requests, after cleaning it (PgBouncer's
// server_reset_query). What DISCARD ALL does not end goes with the connection.
func (s *session) resetAndReleaseConn() {
	if s.serverConn == nil || s.poolMode != ModeSession || s.txnStatus != wire.Idle {
		return
	}
	s.releaseHomeConn() // else nobody in line could have it
	var state byte
	err := s.queryQuietly(func() error {
		_, err := s.queryValue("DISCARD ALL")
		state = s.cycle.internalStatus
		return err
	})
	if err != nil || state != wire.Idle || s.cycle.failed {
		return
	}
	s.serverConn.Settings, s.serverConn.Set = nil, nil
	s.poolMode, s.cycle.hasExecute = ModeTransaction, true
	if s.keepOrReleaseConn(&route.Class{Reset: route.ResetDiscardAll}) != nil && s.serverConn != nil {
		s.discardConn()
	}
}
