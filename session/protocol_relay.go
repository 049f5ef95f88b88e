package session

import (
	"errors"
	"io"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Server messages are relayed in bulk. The proxy scans the message headers in the buffer and writes
// to the client directly from that buffer. It never parses the rows that it forwards.

// connLostError reports that the server connection is closed or unusable.
type connLostError struct {
	cause       error
	endsSession bool // the backend was terminated on purpose, so the session ends too
}

func (e *connLostError) Error() string { return "server connection lost: " + e.cause.Error() }

// relayUntilResponseEnds relays the messages of the current request in both directions until the server has
// responded to all of them. It returns a connLostError if the connection is lost.
//
// It tries reading and writing on both sockets in turn, and parks the task only when none of these
// can proceed. Otherwise the proxy and the server could deadlock, each blocked writing to the
// other. A write to the client does block, so a client that does not read stops the proxy from
// reading from the server.
func (s *session) relayUntilResponseEnds() error {
	c, server := &s.req.Cycle, s.held.Conn.Net
	s.respondToProxyHandledMessages()
	if !c.ResponseHeld && c.AwaitingSync {
		if err := s.flushUnlessEarly(); err != nil { // the client may be waiting for this output
			return err
		}
	}
	for {
		if out := s.req.Sendable(); len(out) > 0 && server.Writable() {
			n, err := server.TryWrite(out)
			c.Wrote(n)
			if len(s.req.Out) == 0 {
				s.releaseServerWriteBuffer()
			}
			if err != nil && !server.Readable() {
				return &connLostError{cause: err}
			}
		}
		if server.Readable() {
			if err := s.readServer(); err != nil {
				return err
			}
			if err := s.flushResponseIfAllowed(); err != nil {
				return err
			}
		}
		if !c.HasPending() && (c.ReadyStatus != 0 || c.EndsWithProxySync) && len(s.req.Out) == 0 {
			if c.ClientBytesLeft == 0 {
				return nil
			}
			s.padAbortedCopyData()
			continue
		}
		if s.expectsClientInput() && len(s.req.Out) == 0 && (s.front.In.Len() > 0 && !s.hasPartialMessage() || s.client.Readable()) {
			if err := s.forwardClientInput(); err != nil {
				return err
			}
			continue
		}
		if err := s.awaitIO(); err != nil {
			return err
		}
	}
}

// awaitIO parks the task until a socket that the current request needs is ready. It returns an
// error if the client has disconnected or the proxy is shutting down.
func (s *session) awaitIO() (err error) {
	server, recheckAt := s.held.Conn.Net, wait.Forever
	if s.client.HungUp() {
		if recheckAt, err = s.checkClientDisconnect(); err != nil {
			return err
		}
	}
	cause := reactor.Cause(0)
	switch {
	case len(s.req.Sendable()) > 0:
		cause = s.waiter.Park(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: server, Write: true})
	case len(s.req.Out) == 0 && s.expectsClientInput():
		cause = s.waiter.Park(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: s.client})
	default:
		cause = s.waiter.Park(recheckAt, reactor.Interest{Conn: server})
	}
	if cause&reactor.Closed != 0 {
		return errProxyShuttingDown
	}
	return nil
}

// padAbortedCopyData completes a partly sent CopyData message with zeros after the COPY has failed.
// The server ignores that message (PostgresMain in tcop/postgres.c). The client's remaining bytes
// are discarded when they arrive.
func (s *session) padAbortedCopyData() {
	n := min(s.req.ClientBytesLeft, BufferSize)
	s.ensureServerWriteBuffer()
	s.req.Out = append(s.req.Out, make([]byte, n)...)
	s.req.ClientBytesLeft -= n
	s.front.BytesToSkip += n
}

// readServer reads once from the server connection and processes the messages received.
func (s *session) readServer() error {
	in := &s.held.Conn.In
	space := in.Space()
	if len(space) == 0 {
		if err := s.growServerBuffer(); err != nil {
			return err
		}
		space = in.Space()
	}
	n, err := s.held.Conn.Net.TryRead(space)
	in.Filled(n)
	if n > 0 {
		if s.held.OnLeader && !s.mayContinueOnLeader() {
			return &connLostError{cause: errLeaderChanged}
		}
		return s.scanServerMessages()
	}
	if errors.Is(err, reactor.ErrAgain) {
		return nil
	}
	if err == nil {
		err = io.EOF
	}
	if s.closeCause != nil {
		err = s.closeCause
	}
	return &connLostError{cause: err, endsSession: s.terminated}
}

// growServerBuffer makes room when the input buffer of the server connection is full. The buffer
// then contains either a response that is kept back in case the batch is retried, or one message
// that must be read whole. If the kept response has reached MaxHeldBytes, it is sent to the client
// and the buffer does not grow.
func (s *session) growServerBuffer() error {
	in := &s.held.Conn.In
	if s.front.Out.Scanned > 0 && in.Len() >= request.MaxHeldBytes {
		s.req.ResponseHeld = false
		return s.flushToClient()
	}
	if in.Len() >= sqltext.MaxLen {
		return &connLostError{cause: errors.New("server message is too long")}
	}
	frontend.ReleaseBuffer(s.loop, in.Swap(make([]byte, 2*in.Cap())))
	return nil
}

// flushResponseIfAllowed writes the pending output to the client. It does nothing while the batch
// may still be retried, or while the proxy has work to do before it ends the response.
func (s *session) flushResponseIfAllowed() error {
	c := &s.req.Cycle
	if c.ResponseHeld && c.RetrySQLState == "" && c.ReadyStatus != 0 && c.AllClientResponsesReceived() {
		c.ResponseHeld = false
	}
	if c.ResponseHeld || c.LsnQueued && c.ReadyStatus != 0 && c.HasPending() {
		return nil // withhold the response: the batch may still be retried, or the commit's LSN is about to arrive
	}
	if c.ReadyStatus != 0 && (!c.ReadyForwarded || !c.HasPending()) {
		return nil // the end of the response is sent later, together with any session token
	}
	return s.flushUnlessEarly()
}

// serverSendBuffer is how much output a server buffers (PQ_SEND_BUFFER_SIZE in libpq/pqcomm.c).
const serverSendBuffer = 8192

// flushUnlessEarly writes the pending output to the client, unless the request is still arriving and a
// server would keep that output in its buffer. A client may close its socket once it has written a request.
// Any response would then reset the socket, and the part of the request that is still in it would be lost.
func (s *session) flushUnlessEarly() error {
	c := &s.req.Cycle
	if (c.AwaitingSync || c.ClientBytesLeft > 0) && !c.OutputIsDue && !s.front.MidMessage && c.ServerBytesLeft == 0 {
		if n := len(s.front.Out.Bytes(s.held.Conn)); n > 0 && n < serverSendBuffer {
			return nil
		}
	}
	return s.flushToClient()
}

// flushToClient writes the pending output to the client, or to s.capture if the proxy is capturing
// the response. If the output tells the client of a commit, the session records that commit first.
func (s *session) flushToClient() error {
	s.recordReportedCommit()
	s.token.DelayAck()
	data := s.front.Out.Bytes(s.held.Conn)
	if s.capture != nil {
		s.capture.write(data)
		data = nil
	}
	s.traffic.Sent += uint64(len(data))
	var err error
	if len(data) > 0 {
		s.front.MidMessage = true
		err = s.front.Write(data)
		s.front.MidMessage = s.req.ServerBytesLeft > 0
	}
	s.front.Out.Reset(s.held.Conn)
	return err
}

// expectsClientInput reports whether the client's next bytes belong to the request that is now
// running.
func (s *session) expectsClientInput() bool {
	return s.req.ExpectsClientInput(s.front.In.Bytes())
}

// hasPartialMessage reports whether more of the client's next message must be read before it can be
// processed.
func (s *session) hasPartialMessage() bool {
	if s.req.ClientBytesLeft > 0 {
		return false
	}
	_, _, ok, err := exchange.ClientHeader(s.front.In.Bytes())
	return err == nil && (!ok || s.front.In.Len() < s.clientBytesNeeded())
}

// releaseServerWriteBuffer drops the output for the server and returns its buffer to the event loop.
func (s *session) releaseServerWriteBuffer() {
	if s.serverOutBuf != nil {
		frontend.ReleaseBuffer(s.loop, s.serverOutBuf)
	}
	s.req.Out, s.serverOutBuf = nil, nil
}

// ensureServerWriteBuffer takes a buffer for output to the server from the event loop, unless the session
// has one.
func (s *session) ensureServerWriteBuffer() {
	if s.serverOutBuf == nil {
		s.serverOutBuf = s.loop.Borrow()
		s.req.Out = s.serverOutBuf[:0]
	}
}
