package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

const noNode = placement.NoNode

// session is the state of one client. A task serves it from the first byte of a request to the last
// byte of the response, except for simple reads that the event loop serves directly (the shortcut).
// An idle client has only this struct, so its size matters (see TestSize). A session is accessed
// only on its event loop.
type session struct {
	srv         *Server
	loopState   *loopState
	loop        *reactor.Loop
	client      *reactor.Conn
	connectedAt time.Time
	id          uint64 // unique within the Server

	// Each embedded struct is declared in the file that implements its subject.
	clientIdentity // login.go: the client's identity
	endState       // cancel_hangup.go: signs that the session is about to end
	trafficState   // stats_traffic.go: traffic statistics

	settings   clientsettings.State
	held       held.State
	source     checkout.Source
	config     *activeConfig // the configuration that the session currently uses
	policy     variable.Policies
	token      token.Tracker
	affinity   readplan.Affinity
	txn        txn.Txn
	statements prepared.Set

	runState
	*requestState               // session_request_state.go: nil while the client is idle
	lastRoute     routeDecision // routing of the last statement, for SHOW lsnproxy.node
}

// runState describes what the session is currently doing.
type runState struct {
	waiter            wait.Waiter
	dedicatedTask     bool           // a replication or console session, whose task runs until the session ends
	atBarrier         bool           // the session is waiting for a pause or suspension to end (server_pause.go)
	servingRequest    bool           // a request is in progress and has passed the check for a pause, so it may use a server
	noCursorBuffering bool           // the proxy failed to buffer the rows of one of the session's cursors (package cursor)
	noHandOver        bool           // the session must not be handed over to another process
	dryRunTxn         dryRunLocation // where the transaction would run if dry-run mode were off (read_dry_run.go)
}

// errSessionEnded ends a session without sending an error to the client.
var errSessionEnded = clienterr.ErrDisconnect

// Run implements reactor.Runner. The loop calls it when the client has just connected, or when the
// client or the held server connection has sent data.
func (s *session) Run(t *reactor.Task) {
	if s.ended || s.waiter.Task != nil { // both the client and the server connection may have triggered Run
		return
	}
	s.client.OnReady(nil)
	if s.held.Conn != nil {
		s.held.Conn.Net.OnReady(nil)
	}
	s.waiter.Task = t
	if s.acquireRequestState(); !s.isConnected() {
		s.connectRequestState()
	}
	err := s.serveUntilIdle()
	s.waiter.Task = nil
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
		if s.srv.drainUrgent.Load() && !s.txn.IsOpen() {
			return errProxyShuttingDown
		}
		s.waiter.Until(wait.Forever, func() bool { return !s.checkingTermination })
		if s.terminated {
			return errTerminated
		}
		if s.held.Conn != nil && s.held.Conn.Net.Readable() {
			if err := s.handleIdleServerInput(); err != nil {
				return err
			}
		}
		if s.held.Unresolved != nil && !s.txn.IsOpen() && s.held.Conn != nil {
			if err := s.updateStateAfterCatalogReload(); err != nil {
				return err
			}
		}
		if s.front.In.Len() == 0 && !s.client.Readable() {
			s.enterIdleState()
			return nil
		}
		s.waiter.Cancelled = false
		if s.held.UnresolvedOnLostConn != nil {
			if err := s.checkForLostSessionState(); err != nil {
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

// enterIdleState releases the client's input buffer, and registers the session to run again when the client
// or the held server connection sends data.
func (s *session) enterIdleState() {
	s.idleSince = s.loop.Clock()
	s.front.ReleaseInput()
	if s.held.Conn != nil {
		s.held.Conn.Net.OnReady(s)
	}
	s.client.OnReady(s)
}

// close ends the session and releases its resources. It first sends err to the client as a FATAL
// error, if err is one that clients should see.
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
	if s.held.Conn != nil {
		s.held.Conn.Net.OnReady(nil)
		s.discardConn()
	}
	s.held.SetPins(route.PinNone)
	s.source.ReleaseHome(s.pid)
	s.client.OnReady(nil)
	_ = s.client.Close()
	if s.requestState != nil {
		s.connectRequestState()
		if s.front.In.Attached() {
			s.front.In.Consume(s.front.In.Len())
			s.front.ReleaseInput()
		}
		s.out.ReleaseBuffer()
	}
	s.statements.Close()
	s.srv.removeSession(s)
}

// setServerConn makes c the session's server connection until releaseConn or discardConn is called.
func (s *session) setServerConn(c *backend.Conn, g *pool.Group, leader bool) {
	s.held.Conn, s.held.Group, s.held.OnLeader, s.relay.CloseCause = c, g, leader, nil
	s.relay.HeldSince = s.loop.Clock()
	if !c.In.Attached() {
		c.In.Attach(s.loop.Borrow())
	}
}

// releaseConn returns the session's server connection to the pool. It discards the connection
// instead if the connection is unfit, has unread input or an unconfirmed cancel request, if commands to
// apply the session's settings were never sent, or if it has statements under the client's names,
// which would conflict with another client's.
func (s *session) releaseConn() {
	c, g := s.held.Conn, s.held.Group
	s.held.Conn, s.held.Group = nil, nil     // new cancel requests no longer reach the connection
	closed := cancel.AwaitSent(&s.waiter, c) // one in flight must not hit the next session's query
	s.settings.RecordUnqueried(c)
	s.forgetExportedSnapshots()
	// if the commands that apply the session's settings were never sent, c.Settings does not match
	// the server
	mustDiscard := closed || c.In.Len() > 0 || c.Hunted || c.Unfit || s.out.Pending != nil || c.Statements.Own != nil || c.Statements.Placeholder != ""
	s.out.Pending = nil
	s.front.Out.Detach(c)
	frontend.ReleaseBuffer(s.loop, c.In.Detach())
	if mustDiscard {
		g.Destroy(c)
	} else {
		g.Release(c)
	}
}

// discardConn closes the held connection, because its state is unknown or unfit for other sessions.
// Even an idle backend can be slow to exit, because it drops its temporary tables first.
func (s *session) discardConn() {
	c, g, cancelAfter := s.held.Conn, s.held.Group, s.abandonedCancelDelay()
	s.held.Conn, s.held.Group, s.out.Pending = nil, nil, nil
	s.clearUnclassifiedStatements()
	s.forgetExportedSnapshots()
	s.front.Out.Detach(c)
	frontend.ReleaseBuffer(s.loop, c.In.Detach())
	g.Abandon(c, cancelAfter)
}

// handleIdleServerInput handles input on the held connection between requests. It forwards
// notifications and notices to the client, and calls handleIdleConnLoss if the connection has
// closed.
func (s *session) handleIdleServerInput() error {
	err := s.relay.ForwardIdleInput()
	var lost *relay.ConnLostError
	if !errors.As(err, &lost) {
		return err
	}
	if s.req.ServerBytesLeft > 0 {
		return errSessionEnded
	}
	return s.handleIdleConnLoss(lost)
}

// handleIdleConnLoss discards a held connection that was lost between requests. It returns a FATAL
// error if the session cannot continue. The loss of an open transaction is reported with the next
// request.
func (s *session) handleIdleConnLoss(lost *relay.ConnLostError) error {
	clientErr := newConnLossClientError(lost.Cause, s.req.FatalErr)
	if s.held.OnLeader && s.txn.IsOnServer() {
		s.recordRead() // a transaction's reads on the leader are otherwise recorded when it ends
	}
	hadState := s.discardLostConn()
	if err := s.relay.Flush(); err != nil {
		return err
	}
	if lost.EndsSession || hadState {
		clientErr.Severity = "FATAL"
		return clientErr // the server ended the session on purpose, or session state was lost with the connection
	}
	s.txn.Lose(clientErr)
	return nil
}
