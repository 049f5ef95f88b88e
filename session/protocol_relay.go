package session

import (
	"errors"
	"io"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// The server's bytes come in runs. Headers are scanned across the whole buffer, and what may
// pass is written to the client from where it lies: rows are never looked into.

// connLostError says that the server connection is gone or beyond use.
type connLostError struct {
	cause       error
	endsSession bool // the server was told to end this session, which ends with it
}

func (e *connLostError) Error() string { return "server connection lost: " + e.cause.Error() }

// relayCycle carries the cycle's messages both ways until the server has
// answered all of them. A connLostError means that the connection is gone.
//
// The four directions are tried in turn and the task parks only when none can
// move: a server that is blocked sending to us, because we are blocked sending
// to it, would otherwise wait forever. Writing to the client parks right here,
// so a client that does not read stops us reading its server.
func (s *session) relayCycle() error {
	c, server := &s.cycle, s.serverConn.Net
	s.respondToLocalSteps()
	if !c.responseHeld && c.awaitingSync {
		if err := s.flushToClient(); err != nil { // it may be what the client waits for
			return err
		}
	}
	for {
		if len(s.serverOut) > 0 && server.Writable() {
			n, err := server.TryWrite(s.serverOut)
			s.cycle.sentToServer = s.cycle.sentToServer || n > 0
			s.serverOut = s.serverOut[n:]
			if len(s.serverOut) == 0 {
				s.releaseServerOut()
			}
			if err != nil && !server.Readable() {
				return &connLostError{cause: err}
			}
		}
		if server.Readable() {
			if err := s.readServer(); err != nil {
				return err
			}
			if err := s.flushUnlessHeld(); err != nil {
				return err
			}
		}
		if c.nextPending == len(c.steps) && (c.readyStatus != 0 || c.endsWithProxySync) && len(s.serverOut) == 0 {
			if c.clientBytesLeft == 0 {
				return nil
			}
			s.padAbortedCopyData()
			continue
		}
		if s.expectsClientInput() && len(s.serverOut) == 0 && (s.clientIn.Len() > 0 && !s.hasPartialMessage() || s.client.Readable()) {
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

// awaitIO parks until one of the directions that matter can move, or the client is gone.
func (s *session) awaitIO() (err error) {
	server, recheckAt := s.serverConn.Net, noDeadline
	if s.client.HungUp() {
		if recheckAt, err = s.checkHangUp(); err != nil {
			return err
		}
	}
	cause := reactor.Cause(0)
	switch {
	case len(s.serverOut) > 0:
		cause = s.task.Wait(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: server, Write: true})
	case s.expectsClientInput():
		cause = s.task.Wait(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: s.client})
	default:
		cause = s.task.Wait(recheckAt, reactor.Interest{Conn: server})
	}
	if cause&reactor.Closed != 0 {
		return errProxyShuttingDown
	}
	return nil
}

// padAbortedCopyData completes a message of which the server has got the beginning and wants
// no more: the rest of a copy that has failed, which it ignores (PostgresMain in
// tcop/postgres.c). The client's own rest is dropped when it comes.
func (s *session) padAbortedCopyData() {
	n := min(s.cycle.clientBytesLeft, BufferSize)
	s.ensureServerOut()
	s.serverOut = append(s.serverOut, make([]byte, n)...)
	s.cycle.clientBytesLeft -= n
	s.clientBytesToSkip += n
}

// readServer reads once from the server and deals with what has come.
func (s *session) readServer() error {
	in := &s.serverConn.In
	space := in.Space()
	if len(space) == 0 {
		if err := s.growServerBuffer(); err != nil {
			return err
		}
		space = in.Space()
	}
	n, err := s.serverConn.Net.TryRead(space)
	in.Filled(n)
	if n > 0 {
		if s.onLeader && !s.mayContinueOnLeader() {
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

// growServerBuffer makes room in a buffer full of what is kept back or of one
// message that has to be whole. What is kept back beyond maxHeldBytes is let go.
func (s *session) growServerBuffer() error {
	in := &s.serverConn.In
	if s.clientOut.scanned > 0 && in.Len() >= maxHeldBytes {
		s.cycle.responseHeld = false
		return s.flushToClient()
	}
	if in.Len() >= maxQueryLen {
		return &connLostError{cause: errors.New("the server sent a message too long to be read")}
	}
	s.releaseBuffer(in.Swap(make([]byte, 2*in.Cap())))
	return nil
}

// flushUnlessHeld passes on what may go to the client now.
func (s *session) flushUnlessHeld() error {
	c := &s.cycle
	if c.responseHeld && c.retrySQLState == "" && c.readyStatus != 0 && c.clientStepsDone() {
		c.responseHeld = false
	}
	if c.responseHeld || c.lsnQueued && c.readyStatus != 0 && c.nextPending < len(c.steps) {
		return nil // to be taken back, or on its way with the token in a moment
	}
	if c.readyStatus != 0 && (!c.readyForwarded || c.nextPending == len(c.steps)) {
		return nil // the end of the answer goes with what writeTokenAndReady adds
	}
	return s.flushToClient()
}

// flushToClient writes to the client what has been passed.
func (s *session) flushToClient() error {
	if s.recordReportedCommit(); s.ackAfter != 0 {
		s.awaitProxyAnnounced()
	}
	data := s.clientOut.bytes(s.serverConn)
	if s.capture != nil {
		s.capture.write(data)
		data = nil
	}
	s.traffic.Sent += uint64(len(data))
	var err error
	if len(data) > 0 {
		s.midMessage = true
		_, err = s.client.Write(data)
		s.midMessage = s.cycle.serverBytesLeft > 0
	}
	s.clientOut.reset(s.serverConn)
	if err != nil {
		return errSessionEnded
	}
	return nil
}

// expectsClientInput reports whether the client's messages belong to this cycle still.
func (s *session) expectsClientInput() bool {
	c := &s.cycle
	return c.clientBytesLeft > 0 || c.input == inputCopy || c.awaitingSync && !s.mustDeferClientInput()
}

// mustDeferClientInput reports whether what the client says next has to wait until all before it is
// answered: data for a copy of which the server has not said yet that it wants it, or
// that there is none; or what ends the session.
func (s *session) mustDeferClientInput() bool {
	c := &s.cycle
	if c.nextPending == len(c.steps) || c.input == inputSkip || s.clientIn.Len() == 0 {
		return false
	}
	typ, _, ok, err := s.parseClientHeader(s.clientIn.Bytes())
	return err != nil || ok && isCopyMessage(typ)
}

// hasPartialMessage reports whether what is in the client's buffer is only the beginning of
// a message that has to be whole.
func (s *session) hasPartialMessage() bool {
	if s.cycle.clientBytesLeft > 0 {
		return false
	}
	_, _, ok, err := s.parseClientHeader(s.clientIn.Bytes())
	return err == nil && (!ok || s.clientIn.Len() < s.clientBytesNeeded())
}

// releaseServerOut returns the memory of what was sent to the server.
func (s *session) releaseServerOut() {
	if s.serverOutBuf != nil {
		s.releaseBuffer(s.serverOutBuf)
	}
	s.serverOut, s.serverOutBuf = nil, nil
}

// ensureServerOut borrows memory for what is to be sent to the server.
func (s *session) ensureServerOut() {
	if s.serverOutBuf == nil {
		s.serverOutBuf = s.loop.Borrow()
		s.serverOut = s.serverOutBuf[:0]
	}
}
