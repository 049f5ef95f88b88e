package session

import (
	"fmt"
	"regexp"

	"github.com/lsnproxy/lsnproxy/wire"
)

// isCopyMessage reports whether typ is CopyData, CopyDone or CopyFail. Outside a COPY, PostgreSQL
// ignores these messages as leftovers of a failed COPY.
func isCopyMessage(typ byte) bool {
	return typ == wire.CopyData || typ == wire.CopyDone || typ == wire.CopyFail
}

// beginCopyIn starts forwarding the client's COPY data. In copy-in mode the server ignores a Sync
// that was sent after the statement ("COPY Operations" in the manual), so the proxy waits for
// another Sync from the client.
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

// abortCopyIn handles a client message of a type that is not allowed during COPY. The server fails
// the COPY and ends the session, because it has lost the message boundaries (CopyGetData in
// commands/copyfromparse.c). The proxy may have translated that message to another type or to
// nothing, so abortCopyIn sends an empty message of the original type.
func (s *session) abortCopyIn(typ byte) {
	s.cycle.copyAbortType = typ
	s.ensureServerWriteBuffer()
	s.serverOut = wire.AppendEmpty(s.serverOut, typ)
}

// replaceMessageTypeInError rewrites an ErrorResponse whose text quotes a message type, such as
// 0x43, so that it quotes the type typ instead.
func replaceMessageTypeInError(typ byte, msg []byte) []byte {
	return wire.ReplaceField(msg, 'M', func(m string) string {
		return messageTypePattern.ReplaceAllLiteralString(m, fmt.Sprintf("0x%02X", typ))
	})
}

var messageTypePattern = regexp.MustCompile("0x[0-9A-F]{2}")

// forwardCopyData forwards the client's messages unchanged while the server is in copy-in mode.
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
