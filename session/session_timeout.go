package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Timeouts use no timer per query. Sessions only record timestamps from their event loop's cached
// clock. While any timeout is in effect, a periodic check (the sweep) ends the sessions that have
// exceeded a timeout. A timeout therefore fires late by up to one sweep interval.
//
// The sweep also enforces PostgreSQL's own timeouts where no server can (session_timeout_server.go).

// Timeouts holds the time limits after which the proxy disconnects a client. They work like
// PgBouncer's settings of the same names. 0 disables a limit. Console and replication clients are
// exempt.
type Timeouts struct {
	// Query limits how long a request may run on a server. Waits for a connection, for a follower
	// or for the end of a pause do not count. More input for the request, such as COPY data,
	// restarts the time.
	Query time.Duration
	// IdleTransaction limits how long a client may be idle inside a transaction, even if the
	// transaction has not begun on a server.
	IdleTransaction time.Duration
	// ClientIdle limits how long a client may be idle outside a transaction. It does not apply while
	// the session is pinned, for example by LISTEN.
	ClientIdle time.Duration
}

// shortest returns the shortest limit that is enabled, or 0 if none is.
func (t Timeouts) shortest() time.Duration {
	return shorterTimeout(t.Query, shorterTimeout(t.IdleTransaction, t.ClientIdle))
}

// shorterTimeout returns the shorter of two timeouts, where 0 means no timeout.
func shorterTimeout(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}

// timeoutsFor returns the timeouts of a user's sessions.
func (o *Options) timeoutsFor(user string) Timeouts {
	if t, ok := o.UserTimeouts[user]; ok {
		return t
	}
	return o.Timeouts
}

// The errors that end a session after a timeout.
var (
	errQueryTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.QueryCanceled, Message: "terminating connection due to query timeout",
		Hint: "The limit is the proxy's query_timeout.",
	}
	errIdleTransactionTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.IdleInTransactionTimeout, Message: "terminating connection due to idle transaction timeout",
		Hint: "The limit is the proxy's idle_transaction_timeout.",
	}
	errClientIdleTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.IdleSessionTimeout, Message: "terminating connection due to client idle timeout",
		Hint: "The limit is the proxy's client_idle_timeout.",
	}
)

// Sessions are checked for timeouts at one tenth of the shortest timeout, but the interval stays
// within these bounds.
const (
	minSweepInterval = 10 * time.Millisecond
	maxSweepInterval = time.Second
)

// timeoutErrorGrace is how long a client has to read the error after a query timeout.
const timeoutErrorGrace = time.Second

// timeoutLoop periodically ends the sessions that have exceeded a timeout. While no timeout is in
// effect, it sleeps until requestTimeoutCheck is called. It runs until the server's context ends; Close
// waits for it.
func (s *Server) timeoutLoop() {
	defer s.background.Done()
	for {
		var due <-chan time.Time
		requested := s.sweepRequests
		if shortest := s.closeTimedOutSessions(); shortest > 0 {
			due, requested = time.After(min(max(shortest/10, minSweepInterval), maxSweepInterval)), nil
		}
		select {
		case <-due:
		case <-requested:
		case <-s.ctx.Done():
			return
		}
	}
}

// requestTimeoutCheck wakes the goroutine that enforces timeouts, because a timeout may have come into
// effect. It does not block.
func (s *Server) requestTimeoutCheck() {
	select {
	case s.sweepRequests <- struct{}{}:
	default:
	}
}

// closeTimedOutSessions ends the sessions that have exceeded a timeout. It returns the shortest timeout that
// is in effect, or 0 if there is none.
func (s *Server) closeTimedOutSessions() time.Duration {
	o := s.options()
	shortest := o.Timeouts.shortest()
	for _, t := range o.UserTimeouts {
		shortest = shorterTimeout(shortest, t.shortest())
	}
	for _, ls := range s.loops {
		ls.loop.Call(func() {
			for x := range ls.sessions {
				shortest = shorterTimeout(shortest, shortestServerTimeout(x.settings.Timeouts))
				if x.db != nil && !x.dedicatedTask { // a login has its own timeout
					x.enforceTimeouts(o.timeoutsFor(x.source.Spec.ClientName()))
				}
			}
		})
	}
	return shortest
}

// enforceTimeouts ends the session if it has exceeded a timeout. It runs on the session's event
// loop, outside the session's task.
func (s *session) enforceTimeouts(t Timeouts) {
	now := s.loop.Clock()
	switch {
	case s.isBusy() && (s.relay.CloseCause == errQueryTimeout || s.relay.CloseCause == errTransactionTimeout):
		if now-s.relay.LastInputAt > timeoutErrorGrace { // the task is blocked in a write to the client
			_ = s.client.Close()
		}
	case !s.isBusy() && s.idleSince == 0: // the session has just been handed over by the old proxy process, and has no idle time yet
	case s.txn.IsDeferred() && s.remainingTxnTime() < 0 && (s.txn.Status() == wire.InTx || s.txn.Record().MayHaveSavepoints()):
		// An error outside a savepoint stops a server's timer (AbortTransaction in access/transam/xact.c).
		if !s.isBusy() || s.front.IsReading() {
			s.endIdleSession(errTransactionTimeout)
		} else if s.held.Conn != nil && s.relay.CloseCause == nil {
			s.abortRequest(errTransactionTimeout)
		}
	case !s.isBusy() || s.front.IsReading():
		since := s.idleSince
		if s.isBusy() {
			since = s.front.ReadingSince
		}
		if limit, e := s.idleLimit(t); limit > 0 && now-since >= limit && !s.client.Readable() {
			s.endIdleSession(e)
		}
	case t.Query > 0 && s.held.Conn != nil && s.servingRequest && !s.atBarrier && s.relay.CloseCause == nil:
		if now-max(s.relay.HeldSince, s.relay.LastInputAt) >= t.Query {
			s.srv.counters.QueryTimeouts.Add(1)
			s.abortRequest(errQueryTimeout)
		}
	}
}

// idleLimit returns how long the session may be idle in its current state, and the error that ends
// it afterwards. A limit of 0 means that there is none.
func (s *session) idleLimit(t Timeouts) (time.Duration, *wire.Error) {
	switch own, inTxn := s.settings.Timeouts.IdleSession(), s.settings.Timeouts.IdleInTxn(); {
	case s.txn.IsDeferred() && inTxn > 0 && inTxn == shorterTimeout(inTxn, t.IdleTransaction):
		return inTxn, errIdleInTransactionSessionTimeout
	case s.txn.IsOpen():
		return t.IdleTransaction, errIdleTransactionTimeout
	case s.held.Conn != nil && s.servingRequest: // an unfinished batch is an implicit transaction
		return t.IdleTransaction, errIdleTransactionTimeout
	case s.held.Conn != nil: // the server enforces idle_session_timeout
		return 0, nil
	case own > 0 && own == shorterTimeout(own, t.ClientIdle):
		return own, errIdleSessionTimeout
	}
	return t.ClientIdle, errClientIdleTimeout
}

// endIdleSession sends the timeout error to an idle client and disconnects it. Any open transaction
// is rolled back, because the server connection is closed too.
func (s *session) endIdleSession(e *wire.Error) {
	if e.Code != sqlstate.IdleSessionTimeout {
		s.srv.counters.IdleTransactionTimeouts.Add(1)
	} else {
		s.srv.counters.ClientIdleTimeouts.Add(1)
	}
	s.logTimeout(e)
	if !s.isBusy() {
		s.close(e)
		return
	}
	if s.req.ServerBytesLeft == 0 { // an error cannot be sent in the middle of another message
		_, _ = s.client.TryWrite(e.Append(nil))
	}
	s.front.ReadingSince = 0
	_ = s.client.Close() // the task's read fails, which ends the session
}

// abortRequest cancels a request that has timed out on the server and closes its connection. The
// session then ends in handleConnLossDuringBatch, which reports an unknown outcome if the request may
// have committed.
//
// The proxy does not wait for the response to the cancel request. The server may be unreachable, and
// a commit that is cancelled while it waits for a synchronous standby reports success.
func (s *session) abortRequest(e *wire.Error) {
	s.logTimeout(e)
	s.terminated, s.waiter.Cancelled = true, true
	s.relay.LastInputAt = s.loop.Clock() // starts the grace period in which the client can read the error
	s.cancelInBackground(s.held.Conn)
	s.interruptConn(e)
}

// logTimeout logs that a timeout ends the session, if Logging.Errors is set.
func (s *session) logTimeout(e *wire.Error) {
	if s.srv.options().Logging.Errors {
		s.srv.logLimiter.Warn(s.srv.log, time.Now(), e.Message, "client", s.clientAddrForLog(), "user", s.source.Spec.ClientName(),
			"database", s.source.Spec.Login.Database, "application_name", s.settings.Current.Of("application_name"))
	}
}
