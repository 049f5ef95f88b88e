package session

import (
	"fmt"
	"regexp"

	"github.com/lsnproxy/lsnproxy/wire"
)

// isCopyMessage reports whether a message outside a copy is the rest of one that
// has failed, which PostgreSQL ignores.
func isCopyMessage(typ byte) bool {
	return typ == wire.CopyData || typ == wire.CopyDone || typ == wire.CopyFail
}

// beginCopyIn starts passing the client's copy data. A Sync that was sent behind
// the statement is ignored by the server in copy-in mode ("COPY Operations" in
// the manual): the one that counts is still to come.
func (s *session) beginCopyIn(st *step) {
	c := &s.cycle
	c.input, c.responseHeld = inputCopy, false
	s.clientIn.Consume(c.batchLen)
	c.batchLen = 0
	if st == nil || st.typ == wire.Query {
		return
	}
	for i := c.nextPending + 1; i < len(c.steps); i++ {
		if next := &c.steps[i]; next.action != actionConsume && next.typ != wire.Sync {
			s.abortCopyIn(next.typ)
			return
		}
	}
	c.steps = c.steps[:c.nextPending+1]
	c.nextUnsent = len(c.steps)
	c.awaitingSync = true
}

// abortCopyIn deals with a message of the client's that may not follow a copy: the server
// fails the copy on its type, and ends the session since it cannot tell where the next
// one begins (CopyGetData in commands/copyfromparse.c). What it has got in its place may be
// of another type, or nothing at all.
func (s *session) abortCopyIn(typ byte) {
	s.cycle.copyAbortType = typ
	s.ensureServerOut()
	s.serverOut = wire.AppendEmpty(s.serverOut, typ)
}

// replaceMessageTypeInError is an error about a message in a copy as it is about one of the given type.
func replaceMessageTypeInError(typ byte, msg []byte) []byte {
	return wire.ReplaceField(msg, 'M', func(m string) string {
		return messageTypePattern.ReplaceAllLiteralString(m, fmt.Sprintf("0x%02X", typ))
	})
}

var messageTypePattern = regexp.MustCompile("0x[0-9A-F]{2}")

// forwardCopyData passes on the client's messages in copy-in mode, as they are.
func (s *session) forwardCopyData() error {
	c := &s.cycle
	for c.input == inputCopy && c.clientBytesLeft == 0 {
		data := s.clientIn.Bytes()
		typ, size, ok, err := wire.Header(data)
		if err != nil {
			return err
		}
		if !ok {
			return nil
		}
		switch typ {
		case wire.CopyDone, wire.CopyFail:
			c.input = inputNormal
		case wire.Terminate:
			return errSessionEnded
		}
		n := min(size, len(data))
		s.serverOut = append(s.serverOut, data[:n]...)
		s.clientIn.Consume(n)
		c.clientBytesLeft = size - n
	}
	return nil
}
