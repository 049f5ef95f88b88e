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

// beginsBlock reports whether the batch would begin a transaction block in
// statement mode. One that is hidden in a batch of several statements shows
// only at its end (inBlock).
func (s *session) beginsBlock(b *batch) bool {
	return s.mode == ModeStatement && (b.class.Kind == route.Begin || b.class.Kind == route.BeginReadOnly)
}

// refuseBlock is what ends a session that has begun one all the same.
func refuseBlock() error {
	e := *errTransactionBlock
	e.Severity = "FATAL"
	return &e
}

// inBlock reports whether the batch has left a transaction block open in
// statement mode. The client does not hear of that: its session ends.
func (s *session) inBlock() bool {
	return s.mode == ModeStatement && s.cycle.ready != wire.Idle && s.cycle.ready != 0
}

// cleanAndRelease gives back the connection that a session in session mode has kept, when
// its client leaves between requests, after cleaning it (PgBouncer's
// server_reset_query). What DISCARD ALL does not end goes with the connection.
func (s *session) cleanAndRelease() {
	if s.conn == nil || s.mode != ModeSession || s.status != wire.Idle {
		return
	}
	s.leaveHome() // else nobody in line could have it
	var state byte
	err := s.askQuietly(func() error {
		_, err := s.askValue("DISCARD ALL")
		state = s.cycle.askedReady
		return err
	})
	if err != nil || state != wire.Idle || s.cycle.failed {
		return
	}
	s.conn.Settings, s.conn.Set = nil, nil
	s.mode, s.cycle.runs = ModeTransaction, true
	if s.keep(&route.Class{Reset: route.ResetDiscardAll}) != nil && s.conn != nil {
		s.destroy()
	}
}
