package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
)

// clientWriteBuffer is what goes to the client next: as a rule one run of bytes as they
// lie in the server's buffer, written from there. When something is left out of
// the run or put into it, what is left to send is collected in extra.
//
// Offsets count from the front of the server's buffer, so they stay right when
// the buffer moves or grows its memory.
type clientWriteBuffer struct {
	start, end int    // the run
	scanned    int    // how far the server's buffer was dealt with
	copied     []byte // used instead of the run once it cannot be one
}

// forward appends bytes lo to hi of the server's buffer.
func (o *clientWriteBuffer) forward(c *backend.Conn, start, end int) {
	switch {
	case len(o.copied) > 0:
		o.copied = append(o.copied, c.In.Bytes()[start:end]...)
	case o.start == o.end:
		o.start, o.end = start, end
	case o.end == start:
		o.end = end
	default:
		o.copyRange(c)
		o.copied = append(o.copied, c.In.Bytes()[start:end]...)
	}
}

// appendMessage appends bytes of our own, made by make.
func (o *clientWriteBuffer) appendMessage(c *backend.Conn, appendTo func([]byte) []byte) {
	o.copyRange(c)
	o.copied = appendTo(o.copied)
}

// copyRange moves the run to extra.
func (o *clientWriteBuffer) copyRange(c *backend.Conn) {
	if o.start < o.end {
		o.copied = append(o.copied, c.In.Bytes()[o.start:o.end]...)
	}
	o.start, o.end = 0, 0
}

// bytes returns what is to be written now. c may be nil if nothing was passed.
func (o *clientWriteBuffer) bytes(c *backend.Conn) []byte {
	if len(o.copied) > 0 || c == nil {
		return o.copied
	}
	return c.In.Bytes()[o.start:o.end]
}

// reset forgets what was passed, and frees what was dealt with of the server's
// buffer.
func (o *clientWriteBuffer) reset(c *backend.Conn) {
	if c != nil {
		c.In.Consume(o.scanned)
	}
	extra := o.copied[:0]
	if cap(extra) > BufferSize {
		extra = nil
	}
	*o = clientWriteBuffer{copied: extra}
}

// shrink lets go of memory that an idle session should not hold.
func (o *clientWriteBuffer) shrink() {
	if cap(o.copied) > 256 {
		o.copied = nil
	}
}

// discard forgets what was passed or put without sending it.
func (o *clientWriteBuffer) discard(c *backend.Conn) { o.reset(c) }
