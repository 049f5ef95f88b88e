package session

import (
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

const (
	noNode     = placement.NoNode
	idleStatus = wire.Idle
)

// session is one client. It runs as a task from the first byte of a request to
// the last of its answer, unless that takes the shortcut; in between it is this struct and nothing else.
// So its size counts (TestSize).
type session struct {
	srv         *Server
	loopState   *loopState
	loop        *reactor.Loop
	client      *reactor.Conn
	connectedAt time.Time
	id          uint64 // tells it from all other sessions

	// Each of these is declared in the file that is about it.
	clientIdentity     // login.go: who the client is
	consistencyState   // token.go: what the session's reads may miss, and what it has written and seen
	txnState           // transcript.go
	heldConn           // borrow.go: the server connection that it holds
	clientSettings     // settings.go
	preparedStatements // steps.go: its statements
	endState           // gone.go: signs that the client, or the session, is about to end
	trafficState       // traffic.go: what is counted of it

	runState
	*requestState               // desk.go: nil while the client is idle
	lastRoute     routeDecision // of the last statement, for SHOW lsnproxy.node
}

// runState is what the session is doing.
type runState struct {
	task              *reactor.Task  // while it runs
	dedicatedTask     bool           // a replication connection, or the console's: its task runs as long as it lives
	atBarrier         bool           // waits at the barrier of a paused database (pause.go)
	servingRequest    bool           // past it: what is done for the client may need a server
	cancelled         bool           // by a cancel request, while waiting for a connection or position
	noCursorBuffering bool           // a cursor of its own could not be buffered (cursor.go)
	noHandOver        bool           // no other process takes it over
	dryRunTxn         dryRunLocation // where its transaction would be, were it not for a dry run (advice.go)
}

// waker wakes the session's task; nobody while it has none.
func (a *runState) waker() reactor.Waker {
	if a.task == nil {
		return reactor.Waker{}
	}
	return a.task.Waker()
}

// ioBuffers is what is on its way between client and server.
type ioBuffers struct {
	clientIn          wire.Buffer       // from the client
	clientBytesToSkip int               // bytes of the client's that belong to a message nobody wants any more
	serverOut         []byte            // to the server, not written yet
	serverOutBuf      []byte            // the memory of up, to be returned
	clientOut         clientWriteBuffer // to the client

	midMessage bool // the client may have received only a part of the last message (panic.go)
}

// routeDecision is how a statement was routed.
type routeDecision struct {
	node           int
	onLeader       bool
	why            placement.Why
	reason         route.Reason
	level          placement.Level
	soleProxy      bool // level auto did not have to ask the leader
	waitOnFollower bool // the follower of a read has to be asked to wait for what that needs

	// Of a read: what else SHOW lsnproxy.route tells.
	requiredPos lsn.Position
	waited      time.Duration
	view        *topology.View // that it was placed by
}

// sqlSyntax is what of a session's settings decides how its statements read.
type sqlSyntax struct {
	standardStrings bool // standard_conforming_strings
	asciiSafe       bool // client_encoding keeps ASCII bytes for ASCII characters
}

var defaultSyntax = sqlSyntax{standardStrings: true, asciiSafe: true}

// applyParameter takes note of a parameter that the server has reported.
func (d *sqlSyntax) applyParameter(name, value string) {
	switch name {
	case "standard_conforming_strings":
		d.standardStrings = value == "on"
	case "client_encoding":
		// The encodings that only clients may use (PG_ENCODING_BE_LAST in
		// mb/pg_wchar.h): their second bytes may look like ASCII.
		switch value {
		case "SJIS", "BIG5", "GBK", "UHC", "GB18030", "JOHAB", "SHIFT_JIS_2004":
			d.asciiSafe = false
		default:
			d.asciiSafe = true
		}
	}
}

// noDeadline is for a Wait that may take any time.
var noDeadline time.Time

// errSessionEnded ends a session without a word: the client has left or must go.
var errSessionEnded = clienterr.ErrDisconnect

// Run implements reactor.Runner: the client is there, or has said something, or
// the connection that the session holds has.
func (s *session) Run(t *reactor.Task) {
	if s.ended || s.task != nil { // client and server may both have spoken
		return
	}
	s.client.OnReady(nil)
	if s.serverConn != nil {
		s.serverConn.Net.OnReady(nil)
	}
	s.task = t
	s.acquireRequestState()
	err := s.serveUntilIdle()
	s.task = nil
	if err != nil {
		s.close(err)
	}
	s.releaseRequestStateIfIdle()
}

func (s *session) serveUntilIdle() error {
	if s.db == nil {
		if err := s.handleLogin(); err != nil {
			return err
		}
		s.countLogin()
		s.servingRequest = false
	}
	if s.onShortcut() {
		if err := s.resumeShortcut(); err != nil || s.onShortcut() {
			return err
		}
	}
	for {
		if s.mayHandOver() {
			if err := s.handOver(); err != nil {
				return err
			}
		}
		if s.srv.drainUrgent.Load() && s.txnStatus == wire.Idle {
			return errProxyShuttingDown
		}
		for s.checkingTermination && s.task.Wait(noDeadline)&reactor.Closed == 0 {
		}
		if s.terminated {
			return errTerminated
		}
		if s.serverConn != nil && s.serverConn.Net.Readable() {
			if err := s.handleIdleServerInput(); err != nil {
				return err
			}
		}
		if s.unresolved != nil && s.txnStatus == wire.Idle && s.serverConn != nil {
			if err := s.resolveStatements(); err != nil {
				return err
			}
		}
		if s.clientIn.Len() == 0 && !s.client.Readable() {
			s.goIdle()
			return nil
		}
		s.cancelled = false
		if s.unresolvedOnLostConn != nil {
			if err := s.resolveAfterConnLoss(); err != nil {
				return err
			}
		}
		if s.db.Catalog() == nil {
			s.awaitCatalog()
		}
		if err := s.serveNextBatch(); err != nil {
			return err
		}
	}
}

// goIdle lets go of everything that an idle client does not need, and asks to be
// run again when the client, or the server of a held connection, speaks.
func (s *session) goIdle() {
	s.idleSince = s.loop.Clock()
	s.releaseClientIn()
	if s.serverConn != nil {
		s.serverConn.Net.OnReady(s)
	}
	s.client.OnReady(s)
}

// releaseClientIn returns the memory of the client's buffer.
func (s *session) releaseClientIn() {
	if s.clientIn.Attached() && s.clientIn.Len() == 0 {
		s.releaseBuffer(s.clientIn.Detach())
	}
}

// readClient reads more from the client, waiting for it. Growing is the caller's
// business: a full buffer is an error here.
func (s *session) readClient() error {
	if !s.clientIn.Attached() {
		s.clientIn.Attach(s.loop.Borrow())
	}
	space := s.clientIn.Space()
	if len(space) == 0 {
		return fmt.Errorf("%w: the buffer is full", wire.ErrFraming)
	}
	n, _ := s.client.Read(space)
	s.clientIn.Filled(n)
	s.traffic.Received += uint64(n)
	if n == 0 { // whatever the reason, nobody is there to be told
		return errSessionEnded
	}
	return nil
}

// close closes everything the session has.
func (s *session) close(err error) {
	if s.ended {
		return
	}
	s.ended = true
	var clientErr *wire.Error
	switch {
	case errors.Is(err, errProxyShuttingDown):
		clientErr = &wire.Error{Severity: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}
	case errors.As(err, &clientErr):
		s.logClientError(clientErr)
	case errors.Is(err, wire.ErrFraming):
		clientErr = &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: "invalid message length"}
	}
	s.logDisconnect(clientErr)
	if clientErr != nil {
		fatal := *clientErr
		fatal.Severity = "FATAL"
		_, _ = s.client.TryWrite(fatal.Append(nil))
	}
	if s.serverConn != nil {
		s.serverConn.Net.OnReady(nil)
		s.discardConn()
	}
	s.setPins(route.PinNone)
	s.releaseHomeConn()
	s.client.OnReady(nil)
	_ = s.client.Close()
	if s.requestState != nil {
		if s.clientIn.Attached() {
			s.clientIn.Consume(s.clientIn.Len())
			s.releaseClientIn()
		}
		s.releaseServerOut()
	}
	s.forgetNamedStatements()
	s.srv.removeSession(s)
}

// holdConn makes conn the session's until release or destroy.
func (s *session) holdConn(c *backend.Conn, g *pool.Group, leader bool) {
	s.serverConn, s.group, s.onLeader, s.closeCause = c, g, leader, nil
	if !c.In.Attached() {
		c.In.Attach(s.loop.Borrow())
	}
}

// releaseConn gives the connection back, unless something is left in it or about to
// hit it.
func (s *session) releaseConn() {
	c, g := s.serverConn, s.group
	s.serverConn, s.group = nil, nil // no further cancel request goes there
	closed := false
	for c.Cancels > 0 && !closed { // one on its way must not hit the next session's query
		closed = s.task.Wait(noDeadline)&reactor.Closed != 0
	}
	mustDiscard := closed || c.In.Len() > 0 || c.Hunted || s.pendingSettings != nil // not what it is said to be in line with
	s.pendingSettings = nil
	s.releaseBuffer(c.In.Detach())
	if mustDiscard {
		g.Destroy(c)
	} else {
		g.Release(c)
	}
}

// discardConn drops the connection: its state is not known, or not fit for others.
func (s *session) discardConn() {
	c, g := s.serverConn, s.group
	s.serverConn, s.group, s.pendingSettings = nil, nil, nil
	s.clearUnresolved()
	s.releaseBuffer(c.In.Detach())
	g.Destroy(c)
}

// handleIdleServerInput deals with what the server of a held connection said between
// requests: notifications and notices go to the client, a closed connection is
// remembered for the next request.
func (s *session) handleIdleServerInput() error {
	s.cycle.reset()
	var err error
	for err == nil && (s.serverConn.Net.Readable() || s.cycle.serverBytesLeft > 0) { // in the middle of a message nothing else can be said
		if !s.serverConn.Net.Readable() {
			if err = s.awaitIO(); err != nil {
				return err
			}
		}
		if err = s.readServer(); err == nil {
			err = s.flushToClient()
		}
	}
	var lost *connLostError
	if !errors.As(err, &lost) {
		return err
	}
	if s.cycle.serverBytesLeft > 0 {
		return errSessionEnded
	}
	return s.handleIdleConnLoss(lost)
}

// handleIdleConnLoss gives up a held connection that was lost while nothing was under way on it.
func (s *session) handleIdleConnLoss(lost *connLostError) error {
	clientErr := connLossError(lost.cause, s.cycle.fatalErr)
	s.clientOut.copyRange(s.serverConn)
	hadState := s.discardLostConn()
	if err := s.flushToClient(); err != nil {
		return err
	}
	if lost.endsSession || hadState {
		clientErr.Severity = "FATAL"
		return clientErr // as directly; or its state went with the connection
	}
	if s.txnStatus != wire.Idle {
		s.txnLost, s.txnLostErr = true, clientErr
	}
	return nil
}
