package frontend

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file looks at input that no batch has taken yet.

// partialBatchTimeout is how long the proxy waits for the rest of a batch before it forwards the
// first part. It exceeds the usual network delay between two packets.
const partialBatchTimeout = 250 * time.Millisecond

// IsStalled reports whether the client sends nothing for partialBatchTimeout in the middle of a
// batch. The client may be waiting for an error, which a server reports without waiting for the
// Sync.
func (c *Conn) IsStalled() bool {
	if c.Net.Readable() {
		return false
	}
	end := wait.After(partialBatchTimeout)
	for {
		switch cause := c.Waiter.Park(end, reactor.Interest{Conn: c.Net}); {
		case cause&(reactor.Ready|reactor.Closed) != 0:
			return false
		case cause&reactor.Deadline != 0:
			return true
		}
	}
}

// BufferRestOfRequest reads the client's messages that begin at an offset, up to one that asks for a response.
// It returns false if they are too long, or do not arrive.
func (c *Conn) BufferRestOfRequest(offset int) bool {
	for {
		typ, size, ok, err := exchange.ClientHeader(c.In.Bytes()[offset:])
		end := offset + max(size, wire.HeaderLen)
		switch {
		case err != nil || end > sqltext.MaxLen:
			return false
		case !ok || end > c.In.Len():
			if c.IsStalled() || c.GrowAndRead(end) != nil {
				return false
			}
		case typ == wire.Sync || typ == wire.Flush || typ == wire.Query || typ == wire.FunctionCall:
			return true
		default:
			offset = end
		}
	}
}

// HasMessage reports whether a whole message at or after an offset in the client's buffer matches.
func (c *Conn) HasMessage(offset int, matches func(typ byte, body []byte) bool) bool {
	for data := c.In.Bytes()[offset:]; ; {
		typ, size, ok, err := exchange.ClientHeader(data)
		if err != nil || !ok || size > len(data) || typ == wire.Terminate {
			return false // a server would stop reading here
		}
		if matches(typ, wire.Body(data[:size])) {
			return true
		}
		data = data[size:]
	}
}

// ReadRemaining reads what a client that is gone has left in its socket. It returns false
// if the buffer is full first.
func (c *Conn) ReadRemaining() bool {
	for !c.In.Attached() || len(c.In.Space()) > 0 {
		if c.TryRead() == 0 {
			return true
		}
	}
	return false
}

// HasSentMoreInput reports whether more input has arrived. If so, the session must end: a byte may have been dropped.
func (c *Conn) HasSentMoreInput() bool {
	if c.In.Len() > 0 {
		return true
	}
	n, _ := c.Net.TryRead(make([]byte, 1))
	return n > 0
}
