package relay

import (
	"errors"
	"io"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Session is what a Relay asks of its session, and tells it, while a request runs.
type Session interface {
	IsReadOnly() bool      // the session may use only followers
	VerifiesCommits() bool // see session.Options.SyncCommits
	IsTerminated() bool    // an administrator or a timeout has ended the session

	// MayContinueOnLeader reports whether a response from the leader may be accepted.
	MayContinueOnLeader() bool
	// AwaitStandbys waits until the synchronous standbys have the commits so far.
	AwaitStandbys() error
	// CheckHangUp is called when the client has closed its side. It returns when to call it again, or why the session ends.
	CheckHangUp() (recheckAt topology.Instant, err error)
	// ServerEndedSession reports whether a FATAL error is meant for the session, and not only for its connection.
	ServerEndedSession(fatal *wire.Error) bool
	// MayForwardReady reports whether the session has nothing to do before the client gets the server's ReadyForQuery.
	MayForwardReady() bool
	// BeforeOutput is called before anything is written to the client.
	BeforeOutput()

	// Variable returns the value of one of the proxy's variables.
	Variable(name string) string
	// CoverCommits makes the token cover the commits earlier in the running batch.
	CoverCommits() error

	RecordNotification()
	RecordExportedSnapshots(row []byte)
	RecordRejectedSetting(*wire.Error)
	// FinishAnsweredSteps is the argument of exchange.Exchange.DropAnswered.
	FinishAnsweredSteps()
}

// Deps are the parts of a session that a Relay works with.
type Deps struct {
	Session    Session
	Request    *request.Request
	Queue      *outbound.Queue
	Client     *frontend.Conn
	Settings   *clientsettings.State
	Statements *prepared.Set
	Txn        *txn.Txn
	Held       *held.State
}

// Relay moves the messages of a request between the client and the held connection. Its methods need the session's task.
type Relay struct {
	Deps
	HeldSince   time.Duration                       // the loop's clock when the session acquired the held connection
	LastInputAt time.Duration                       // the loop's clock when the request began, or when more of its input was forwarded
	CloseCause  error                               // why the proxy has closed the held connection, if it has
	Capture     interface{ Write(response []byte) } // if not nil, it gets the output instead of the client
}

// Run relays the messages of the current request in both directions until the server has
// responded to all of them. It returns a ConnLostError if the connection is lost.
//
// It tries reading and writing on both sockets in turn, and parks the task only when none of these
// can proceed. Otherwise the proxy and the server could deadlock, each blocked writing to the
// other. A write to the client does block, so a client that does not read stops the proxy from
// reading from the server.
func (r *Relay) Run() error {
	c, server := &r.Request.Cycle, r.Held.Conn.Net
	r.respondItself()
	if !c.ResponseHeld && c.AwaitingSync {
		if err := r.flushUnlessEarly(); err != nil { // the client may be waiting for this output
			return err
		}
	}
	for {
		if out := r.Request.Sendable(); len(out) > 0 && server.Writable() {
			n, err := server.TryWrite(out)
			c.Wrote(n)
			if len(r.Request.Out) == 0 {
				r.Queue.ReleaseBuffer()
			}
			if err != nil && !server.Readable() {
				return &ConnLostError{Cause: err}
			}
		}
		if server.Readable() {
			if err := r.readServer(); err != nil {
				return err
			}
			if err := r.flushIfAllowed(); err != nil {
				return err
			}
		}
		if !c.HasPending() && (c.ReadyStatus != 0 || c.EndsWithProxySync) && len(r.Request.Out) == 0 {
			if c.ClientBytesLeft == 0 {
				return nil
			}
			r.padAbortedCopyData()
			continue
		}
		if r.expectsClientInput() && len(r.Request.Out) == 0 && (r.Client.In.Len() > 0 && !r.hasPartialMessage() || r.Client.Net.Readable()) {
			if err := r.forwardClientInput(); err != nil {
				return err
			}
			continue
		}
		if err := r.awaitIO(); err != nil {
			return err
		}
	}
}

// awaitIO parks the task until a socket that the current request needs is ready. It returns an
// error if the client has disconnected or the proxy is shutting down.
func (r *Relay) awaitIO() (err error) {
	server, recheckAt := r.Held.Conn.Net, wait.Forever
	if r.Client.Net.HungUp() {
		if recheckAt, err = r.Session.CheckHangUp(); err != nil {
			return err
		}
	}
	cause := reactor.Cause(0)
	switch {
	case len(r.Request.Sendable()) > 0:
		cause = r.Client.Waiter.Park(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: server, Write: true})
	case len(r.Request.Out) == 0 && r.expectsClientInput():
		cause = r.Client.Waiter.Park(recheckAt, reactor.Interest{Conn: server}, reactor.Interest{Conn: r.Client.Net})
	default:
		cause = r.Client.Waiter.Park(recheckAt, reactor.Interest{Conn: server})
	}
	if cause&reactor.Closed != 0 {
		return clienterr.ErrShutdown
	}
	return nil
}

// padAbortedCopyData completes a partly sent CopyData message with zeros after the COPY has failed.
// The server ignores that message (PostgresMain in tcop/postgres.c). The client's remaining bytes
// are discarded when they arrive.
func (r *Relay) padAbortedCopyData() {
	n := min(r.Request.ClientBytesLeft, frontend.BufferSize)
	r.Queue.EnsureBuffer()
	r.Request.Out = append(r.Request.Out, make([]byte, n)...)
	r.Request.ClientBytesLeft -= n
	r.Client.BytesToSkip += n
	if r.Request.MayGetExtraReady() {
		r.Request.MarkEndOfCopy()
	}
}

// readServer reads once from the server connection and processes the messages received.
func (r *Relay) readServer() error {
	in := &r.Held.Conn.In
	space := in.Space()
	if len(space) == 0 {
		if err := r.growServerBuffer(); err != nil {
			return err
		}
		space = in.Space()
	}
	n, err := r.Held.Conn.Net.TryRead(space)
	in.Filled(n)
	if n > 0 {
		if r.Held.OnLeader && !r.Session.MayContinueOnLeader() {
			return &ConnLostError{Cause: clienterr.ErrLeaderChanged}
		}
		return r.scanServerMessages()
	}
	if errors.Is(err, reactor.ErrAgain) {
		return nil
	}
	if err == nil {
		err = io.EOF
	}
	if r.CloseCause != nil {
		err = r.CloseCause
	}
	return &ConnLostError{Cause: err, EndsSession: r.Session.IsTerminated()}
}

// growServerBuffer makes room when the input buffer of the server connection is full. The buffer
// then contains either a response that is kept back in case the batch is retried, or one message
// that must be read whole. If the kept response has reached MaxHeldBytes, it is sent to the client
// and the buffer does not grow.
func (r *Relay) growServerBuffer() error {
	in := &r.Held.Conn.In
	if r.Client.Out.Scanned > 0 && in.Len() >= request.MaxHeldBytes {
		r.Request.ResponseHeld = false
		return r.Flush()
	}
	if in.Len() >= sqltext.MaxLen {
		return &ConnLostError{Cause: errors.New("server message is too long")}
	}
	frontend.ReleaseBuffer(r.Client.Loop, in.Swap(make([]byte, 2*in.Cap())))
	return nil
}

// flushIfAllowed writes the pending output to the client. It does nothing while the batch
// may still be retried, or while the proxy has work to do before it ends the response.
func (r *Relay) flushIfAllowed() error {
	c := &r.Request.Cycle
	if c.ResponseHeld && c.RetrySQLState == "" && c.ReadyStatus != 0 && c.AllClientResponsesReceived() {
		c.ResponseHeld = false
	}
	if c.ResponseHeld || c.LsnQueued && c.ReadyStatus != 0 && c.HasPending() {
		return nil // withhold the response: the batch may still be retried, or the commit's LSN is about to arrive
	}
	if c.ReadyStatus != 0 && (!c.ReadyForwarded || !c.HasPending()) {
		return nil // the end of the response is sent later, together with any session token
	}
	return r.flushUnlessEarly()
}

// serverSendBuffer is how much output a server buffers (PQ_SEND_BUFFER_SIZE in libpq/pqcomm.c).
const serverSendBuffer = 8192

// flushUnlessEarly writes the pending output to the client, unless the request is still arriving and a
// server would keep that output in its buffer. A client may close its socket once it has written a request.
// Any response would then reset the socket, and the part of the request that is still in it would be lost.
func (r *Relay) flushUnlessEarly() error {
	c := &r.Request.Cycle
	if (c.AwaitingSync || c.ClientBytesLeft > 0) && !c.OutputIsDue && !r.Client.MidMessage && c.ServerBytesLeft == 0 {
		if n := len(r.Client.Out.Bytes(r.Held.Conn)); n > 0 && n < serverSendBuffer {
			return nil
		}
	}
	return r.Flush()
}

// Flush writes the pending output to the client, or to r.Capture if the proxy is capturing
// the response. If the output tells the client of a commit, the session records that commit first.
func (r *Relay) Flush() error {
	r.Session.BeforeOutput()
	data := r.Client.Out.Bytes(r.Held.Conn)
	if r.Capture != nil {
		r.Capture.Write(data)
		data = nil
	}
	r.Client.Traffic.Sent += uint64(len(data))
	var err error
	if len(data) > 0 {
		r.Client.MidMessage = true
		err = r.Client.Write(data)
		r.Client.MidMessage = r.Request.ServerBytesLeft > 0
	}
	r.Client.Out.Reset(r.Held.Conn)
	return err
}

// expectsClientInput reports whether the client's next bytes belong to the request that is now
// running.
func (r *Relay) expectsClientInput() bool {
	return r.Request.ExpectsClientInput(r.Client.In.Bytes())
}

// hasPartialMessage reports whether more of the client's next message must be read before it can be
// processed.
func (r *Relay) hasPartialMessage() bool {
	if r.Request.ClientBytesLeft > 0 {
		return false
	}
	_, _, ok, err := exchange.ClientHeader(r.Client.In.Bytes())
	return err == nil && (!ok || r.Client.In.Len() < r.clientBytesNeeded())
}

// Resume relays the response to a read that the event loop has already begun to send to the
// server. Any unsent bytes of the read are in r.Request.Out.
func (r *Relay) Resume() error {
	c := &r.Request.Cycle
	c.Retryable, c.ResponseHeld, c.SentToServer = true, true, true
	r.Queue.ExpectResponses()
	if err := r.scanServerMessages(); err != nil {
		return err
	}
	if err := r.flushIfAllowed(); err != nil {
		return err
	}
	return r.Run()
}

// Abandon stops waiting for responses.
func (r *Relay) Abandon() {
	if r.Held.Conn == nil {
		r.Request.Abandon(nil)
	} else {
		r.Request.Abandon(&r.Held.Conn.Statements)
	}
}

// ForwardIdleInput forwards what the server has sent between requests.
func (r *Relay) ForwardIdleInput() (err error) {
	r.Request.Reset()
	for err == nil && (r.Held.Conn.Net.Readable() || r.Request.ServerBytesLeft > 0) { // a partly forwarded message must be completed first
		if !r.Held.Conn.Net.Readable() {
			if err = r.awaitIO(); err != nil {
				return err
			}
		}
		if err = r.readServer(); err == nil {
			err = r.Flush()
		}
	}
	return err
}
