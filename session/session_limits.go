package session

import (
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The proxy buffers a client's statements to classify them, and stores its prepared statements and
// settings to move them between connections. These limits keep one client from exhausting the
// proxy's memory. A message that may not be buffered is streamed to the leader, and a session whose
// state may not be stored keeps the connection that has it.
const (
	// maxQueryLen is the longest Query message that is buffered and classified.
	maxQueryLen = sqltext.MaxLen
	// maxParseLen is the longest Parse message that is buffered. It exceeds maxQueryLen because a
	// statement that is too long to store pins its session to the connection that prepared it.
	maxParseLen = 32 << 20

	// entryOverhead is roughly what a stored statement or setting needs besides its text.
	entryOverhead = 256
)

// maxBufferedLen returns the maximum length of a message of type typ that is buffered whole. A
// longer message is streamed to the server.
func (s *session) maxBufferedLen(typ byte) int {
	switch {
	case typ == wire.Query:
		return maxQueryLen
	case typ == wire.Bind && s.isTxnForFollower(): // a streamed Bind would take the transaction to the leader
		return maxQueryLen
	case typ == wire.Parse:
		return maxParseLen
	}
	return maxHeldBytes
}

// mustStreamMessage reports whether the client message at the front of data, of which at least the
// header has arrived, must be streamed to the leader instead of being buffered and stored.
func (s *session) mustStreamMessage(data []byte, typ byte, size int) bool {
	if size > s.maxBufferedLen(typ) {
		return true
	}
	if typ != wire.Parse || len(data) == wire.HeaderLen {
		return false
	}
	return !s.statements.HasRoom(size, data[wire.HeaderLen] == 0)
}

// textScan limits a search through the texts of a batch's prepared statements. A short batch can
// use a long statement thousands of times.
type textScan struct {
	first  *prepared.Statement
	others map[*prepared.Statement]bool
	bytes  int
}

// next returns the text to search for a message that uses st, which is nil if an earlier message used
// it too. ok is false past the limit.
func (t *textScan) next(st *prepared.Statement) (text []byte, ok bool) {
	switch {
	case st == t.first || t.others[st]:
		return nil, true
	case t.first == nil:
		t.first = st
	case t.others == nil:
		t.others = map[*prepared.Statement]bool{st: true}
	default:
		t.others[st] = true
	}
	t.bytes += len(st.SQL())
	return st.SQL(), t.bytes <= maxQueryLen
}
