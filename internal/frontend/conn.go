package frontend

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// BufferSize is the size of the buffers that an event loop lends.
const BufferSize = 16 << 10

// Deps are the parts of a session that a Conn works with.
type Deps struct {
	Net        *reactor.Conn
	Loop       *reactor.Loop
	Traffic    *stats.Traffic
	Statements *prepared.Set // a long message in the buffer counts toward its limit
	Waiter     *wait.Waiter
}

// Conn holds the data in transit to and from a client.
type Conn struct {
	Deps
	In          wire.Buffer           // input from the client
	BytesToSkip int                   // remaining bytes of a client message that is being discarded
	Out         exchange.ClientOutput // pending output to the client

	MidMessage      bool          // the client may have received only part of the last message
	ReadingSince    time.Duration // the loop's clock when the task blocked in Read, or 0
	discardedOutput int           // bytes of output that were dropped because the client is gone
}

// IsReading reports whether the task is blocked on the client, for example in the middle of a message.
func (c *Conn) IsReading() bool { return c.ReadingSince != 0 }

// TryRead reads what has arrived, and returns its length. An error counts as no input, because Read will get it again.
func (c *Conn) TryRead() int {
	if !c.In.Attached() {
		c.In.Attach(c.Loop.Borrow())
	}
	n, _ := c.Net.TryRead(c.In.Space())
	c.In.Filled(n)
	c.Traffic.Received += uint64(n)
	return n
}

// ReleaseBuffer returns a standard-size buffer to the event loop's pool. Larger buffers are left to
// the garbage collector.
func ReleaseBuffer(l *reactor.Loop, mem []byte) {
	if cap(mem) == BufferSize {
		l.Return(mem)
	}
}

// Read waits for input from the client and reads it. It fails if the buffer is full; the
// caller must grow the buffer first.
func (c *Conn) Read() error {
	if !c.In.Attached() {
		c.In.Attach(c.Loop.Borrow())
	}
	space := c.In.Space()
	if len(space) == 0 {
		return fmt.Errorf("%w: the buffer is full", wire.ErrFraming)
	}
	c.ReadingSince = c.Loop.Clock()
	n, _ := c.Net.Read(space)
	c.ReadingSince = 0
	c.In.Filled(n)
	c.Traffic.Received += uint64(n)
	if n == 0 { // EOF or a read error: the client cannot receive a message
		return clienterr.ErrDisconnect
	}
	return nil
}

// GrowAndRead grows the client's input buffer to at least the given size, and then reads from
// the client.
func (c *Conn) GrowAndRead(minSize int) error {
	if c.In.Attached() && minSize > c.In.Cap() {
		c.Statements.CountIncoming(minSize)
		ReleaseBuffer(c.Loop, c.In.Swap(make([]byte, roundUpBufferSize(minSize))))
	}
	if c.In.Attached() && len(c.In.Space()) == 0 {
		ReleaseBuffer(c.Loop, c.In.Swap(make([]byte, 2*c.In.Cap())))
	}
	return c.Read()
}

// roundUpBufferSize rounds n up to a power of two that is at least twice BufferSize. A buffer for one
// very long message is not rounded that far.
func roundUpBufferSize(n int) int {
	if n > prepared.SessionShare {
		return n + BufferSize
	}
	size := 2 * BufferSize
	for size < n {
		size *= 2
	}
	return size
}

// ReleaseInput returns the client's input buffer to the loop if it is empty.
func (c *Conn) ReleaseInput() {
	if c.In.Attached() && c.In.Len() == 0 {
		ReleaseBuffer(c.Loop, c.In.Detach())
	}
}

// Restore puts the unprocessed input that the old process had read into the input buffer.
func (c *Conn) Restore(input []byte) {
	if len(input) <= BufferSize {
		c.In.Attach(c.Loop.Borrow())
	} else {
		c.In.Attach(make([]byte, roundUpBufferSize(len(input))))
	}
	c.In.Filled(copy(c.In.Space(), input))
}

// DiscardSkipped drops the buffered bytes of a client message that is being skipped.
func (c *Conn) DiscardSkipped() {
	n := min(c.BytesToSkip, c.In.Len())
	c.In.Consume(n)
	c.BytesToSkip -= n
}

// maxDiscardedOutput is how much output the proxy discards for a client that is gone, to reach the
// client's remaining requests. PostgreSQL itself ends the session at the first write that fails.
const maxDiscardedOutput = 1 << 20

// Write writes a response to the client. If the client is gone, the response is discarded
// and the session continues, because the client may have sent more requests before it closed.
func (c *Conn) Write(data []byte) error {
	_, err := c.Net.Write(data)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		if c.discardedOutput += len(data); c.discardedOutput <= maxDiscardedOutput {
			return nil
		}
	}
	if err != nil {
		return clienterr.ErrDisconnect
	}
	return nil
}
