package frontend

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// pipe is one direction of a relayed replication connection.
type pipe struct {
	from, to *reactor.Conn
	buf      wire.Buffer
	eof      bool // the source has closed its connection
}

// transfer reads and writes as much as it can without blocking. It returns clienterr.ErrDisconnect when the
// stream has ended or a write fails.
func (f *pipe) transfer() error {
	if space := f.buf.Space(); len(space) > 0 && !f.eof && f.from.Readable() {
		n, err := f.from.TryRead(space)
		f.buf.Filled(n)
		f.eof = n == 0 && !errors.Is(err, reactor.ErrAgain)
	}
	if f.buf.Len() > 0 && f.to.Writable() {
		n, err := f.to.TryWrite(f.buf.Bytes())
		f.buf.Consume(n)
		if err != nil && !errors.Is(err, reactor.ErrAgain) {
			return clienterr.ErrDisconnect
		}
	}
	if f.eof && f.buf.Len() == 0 {
		return clienterr.ErrDisconnect
	}
	return nil
}

// appendInterests appends the socket events that the stream is waiting for.
func (f *pipe) appendInterests(interests []reactor.Interest) []reactor.Interest {
	if f.buf.Len() > 0 {
		interests = append(interests, reactor.Interest{Conn: f.to, Write: true})
	}
	if !f.eof && len(f.buf.Space()) > 0 {
		interests = append(interests, reactor.Interest{Conn: f.from})
	}
	return interests
}

// Pipe writes first to the client, and then relays bytes between it and a server, without parsing them. It returns when
// either side closes, or stop returns true after a wake-up. A message may then be partly relayed.
func (c *Conn) Pipe(server *reactor.Conn, first []byte, stop func() bool) {
	up, down := pipe{from: c.Net, to: server}, pipe{from: server, to: c.Net}
	up.buf.Attach(c.Loop.Borrow())
	up.buf.Filled(copy(up.buf.Space(), c.In.Bytes())) // input that the client has sent early
	down.buf.Attach(c.Loop.Borrow())
	defer func() {
		ReleaseBuffer(c.Loop, up.buf.Detach())
		ReleaseBuffer(c.Loop, down.buf.Detach())
	}()
	if _, err := c.Net.Write(first); err != nil {
		return
	}
	var buf [4]reactor.Interest
	for errors.Join(down.transfer(), up.transfer()) == nil && !stop() {
		c.Waiter.Park(wait.Forever, down.appendInterests(up.appendInterests(buf[:0]))...)
	}
}
