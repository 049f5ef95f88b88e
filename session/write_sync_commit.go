package session

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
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

// errCommitUnconfirmed is the cause of a connection loss when the proxy gave up the connection
// because a commit may be missing on the synchronous standbys.
var errCommitUnconfirmed = errors.New("no synchronous standby confirmed the commit")

// unconfirmedCommitError is the client's error for errCommitUnconfirmed.
var unconfirmedCommitError = wire.Error{
	Code: sqlstate.TransactionResolutionUnknown, Message: "the synchronous standbys have not confirmed the commit: outcome unknown",
	Detail: "The transaction may be committed and visible on the leader, but a failover can still lose it.",
	Hint:   "When the standbys are back or the failover has finished, check whether the change was committed before you retry it.",
}

// isSyncWaitWarning reports whether a NoticeResponse says that the server has stopped waiting for
// the synchronous standbys (SyncRepWaitForLSN in replication/syncrep.c).
func isSyncWaitWarning(msg []byte) bool {
	return string(wire.Field(msg, 'R')) == "SyncRepWaitForLSN" && string(wire.Field(msg, 'V')) == "WARNING"
}

// minMessagesSetting is the setting that can suppress the server's warnings.
const minMessagesSetting = "client_min_messages"

// recordCommitRisks records whether the commits of the batch that is about to be sent could be
// cancelled without a warning. It is called only with Options.SyncCommits.
func (s *session) recordCommitRisks() {
	conn := s.held.Conn
	if !s.txn.IsOnServer() {
		s.txnMaySuppressWarnings = false
	}
	// A cancel request for the previous batch may still be on its way.
	s.cycle.verifyCommits = conn.Cancels > 0 || conn.Hunted ||
		strings.EqualFold(s.settings.Current.Of(minMessagesSetting), "error") || conn.Others[minMessagesSetting] == "error"
}

// scanForSuppressedWarnings records whether the unsent messages of the batch may change
// client_min_messages. The proxy does not track a setting's value inside a transaction, so any
// mention of the name counts, even in a parameter. It is called only with Options.SyncCommits.
func (s *session) scanForSuppressedWarnings() {
	c := &s.cycle
	mentions := func(text []byte) bool {
		return bytes.Contains(text, []byte(minMessagesSetting)) || bytes.Contains(text, []byte("CLIENT_MIN_MESSAGES"))
	}
	found := strings.Contains(c.class.Sets, minMessagesSetting) || c.class.Name == minMessagesSetting
	var scan textScan
	for i := 0; i < len(c.Unsent()) && !found; i++ {
		st := &c.Unsent()[i]
		if found = mentions(s.front.In.Bytes()[st.Off : st.Off+st.Size]); !found && st.Stmt != nil {
			text, ok := scan.next(st.Stmt)
			found = !ok || mentions(text)
		}
	}
	s.txnMaySuppressWarnings = s.txnMaySuppressWarnings || found
}

// mustVerifyCommits reports whether the absence of a warning is not enough to show that the
// synchronous standbys have the commits of the running batch.
func (s *session) mustVerifyCommits() bool {
	c := &s.cycle
	return c.mayCommit && (s.waiter.Cancelled || c.verifyCommits || s.txnMaySuppressWarnings) && s.srv.options().SyncCommits
}

// reportsCommit reports whether the server message msg may tell the client that a transaction has
// committed. following holds the bytes received after msg. If known is false, the answer depends on
// a message that has not arrived yet.
func (s *session) reportsCommit(msg, following []byte) (reports, known bool) {
	c := &s.cycle
	st := c.Oldest()
	switch {
	case st == nil || st.Action == exchange.ActionConsume:
		return false, true
	case msg[0] == wire.ReadyForQuery: // a Sync commits the implicit transaction after the last CommandComplete
		return !c.failed && c.hasBind && bytes.Equal(wire.Body(msg), []byte{wire.Idle}), true
	case msg[0] != wire.CommandComplete:
		return false, true
	}
	tag, _, _ := wire.CString(wire.Body(msg))
	committed, block := mayHaveCommitted(tag, c.block, s.txn.ServerStatus())
	if committed || string(tag) == "PREPARE TRANSACTION" {
		return true, true
	}
	if inBlock := block == blockBegun || block == blockUnchanged && s.txn.IsOnServer(); inBlock || st.Type != wire.Query {
		return false, true
	}
	// Of the statements in a Query, only the last one is committed before its CommandComplete
	// (exec_simple_query in tcop/postgres.c). Asynchronous messages may precede the ReadyForQuery.
	if len(following) == 0 {
		return false, false
	}
	next := following[0]
	return next == wire.ReadyForQuery || exchange.IsAsync(next), true
}

// awaitStandbyConfirmation waits until the synchronous standbys have all WAL that the leader has
// flushed so far. It returns a connLostError if that cannot be shown in time.
func (s *session) awaitStandbyConfirmation() error {
	start := topology.Now()
	check := s.srv.standbyChecker.Request(s.held.Conn.Node, s.waiter.Waker().Wake)
	defer check.Withdraw()
	for !check.Confirmed() {
		deadline := start + topology.Instant(standbycheck.WaitLimit(s.waiter.Cancelled, s.srv.options().LeaderWait))
		if s.closeCause != nil || wait.HasPassed(deadline) || s.waiter.Park(deadline)&reactor.Closed != 0 {
			return &connLostError{cause: errCommitUnconfirmed, endsSession: s.terminated}
		}
	}
	if !s.mayContinueOnLeader() {
		return &connLostError{cause: errLeaderChanged}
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
