package backend

import (
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A backend that is running a statement does not notice that its client has closed the connection.
// But PostgreSQL keeps the socket open until the process exits (socket_close in libpq/pqcomm.c). So
// if the proxy closes only its sending side, the end of the input tells it when the backend is gone.

// Interrupt ends the connection for the session that holds it: Net behaves as if it were closed,
// and the server reads the end of its input. The socket stays open until Close, or until Abandon
// takes it. Interrupt must be called on the connection's loop.
func (c *Conn) Interrupt() {
	if socket := c.Net.Transfer(); socket != nil {
		_ = socket.CloseWrite() // fails only if the connection is already dead
		c.halfClosed = socket
	}
}

// Abandon is like Close, but closes only the sending side and returns the socket. The caller can
// read it until the backend has exited, and must then close it. The result is nil if the socket is
// already closed. Abandon must be called on the connection's loop.
func (c *Conn) Abandon() *reactor.Conn {
	_, _ = c.Net.TryWrite(wire.AppendTerminate(nil))
	c.Interrupt()
	socket := c.halfClosed
	c.halfClosed = nil
	c.Close()
	return socket
}
