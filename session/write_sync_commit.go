package session

import (
	"context"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/standbycheck"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// If a commit is cancelled while it waits for a synchronous standby, PostgreSQL sends a warning and
// reports success, although a failover can still lose the commit. With Options.SyncCommits, the
// client gets SQLSTATE 08007 instead. The proxy detects such a commit in two ways:
//
//   - The warning arrives. It is recognized by the server function that raised it, which does not
//     depend on lc_messages.
//   - client_min_messages can suppress the warning. So if the proxy has sent a cancel request, or
//     if the session may have raised that setting, a success is forwarded only after the leader has
//     shown that the synchronous standbys have the commit (package standbycheck).
//
// In both cases the proxy gives up the connection, because the server may already be running the
// next statement of the batch.

// unconfirmedCommitError is the client's error for ErrCommitUnconfirmed.
var unconfirmedCommitError = wire.Error{
	Code: sqlstate.TransactionResolutionUnknown, Message: "the synchronous standbys have not confirmed the commit: outcome unknown",
	Detail: "The transaction may be committed and visible on the leader, but a failover can still lose it.",
	Hint:   "When the standbys are back or the failover has finished, check whether the change was committed before you retry it.",
}

// awaitStandbyConfirmation waits until the synchronous standbys have all WAL that the leader has
// flushed so far. It returns a ConnLostError if that cannot be shown in time.
func (s *session) awaitStandbyConfirmation() error {
	start := topology.Now()
	check := s.srv.standbyChecker.Request(s.held.Conn.Node, s.waiter.Waker().Wake)
	defer check.Withdraw()
	for !check.Confirmed() {
		deadline := start + topology.Instant(standbycheck.WaitLimit(s.waiter.Cancelled, s.srv.options().LeaderWait))
		if s.relay.CloseCause != nil || wait.HasPassed(deadline) || s.waiter.Park(deadline)&reactor.Closed != 0 {
			return &relay.ConnLostError{Cause: relay.ErrCommitUnconfirmed, EndsSession: s.terminated}
		}
	}
	if !s.mayContinueOnLeader() {
		return &relay.ConnLostError{Cause: errLeaderChanged}
	}
	return nil
}

// newStandbyChecker returns a checker that connects as the monitoring role.
func newStandbyChecker(s *Server) *standbycheck.Checker {
	return standbycheck.New(s.ctx, standbycheck.Options{
		Connect: func(ctx context.Context, node int) (standbycheck.Conn, error) {
			login := s.options().Monitor
			if login.Database == "" {
				login.Database = "postgres"
			}
			login.Verify = s.watcher.Verifier(node)
			return backend.OpenInternal(ctx, s.board.View().Nodes[node].Address, login)
		},
		OnError: func(err error) {
			s.logLimiter.Warn(s.log, time.Now(), "could not check whether the synchronous standbys have a commit", "error", err)
		},
	})
}
