package session

import (
	"errors"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Servers treat the proxy's variables (lsnproxy.*) as custom settings. So a server handles their
// SET, RESET and SHOW in any protocol, format and transaction state, and a rollback undoes a SET.
// A server knows only the values that the session has set. For SHOW, the proxy therefore defines the
// setting on the connection, and replaces the row (package request).

func (s *session) variableValue(name string) string {
	switch name {
	case "token":
		return s.token.Text()
	case "node":
		return s.lastRoute.summary(s.srv.board.View())
	case "route":
		return s.lastRoute.details(s.srv.board.View(), &s.settings)
	case "pinned":
		return s.held.Pins.String()
	default:
		return variable.FormatValue(s.policy.Current, name)
	}
}

// updateTokenBeforeShow updates the session's token before a batch runs SHOW lsnproxy.token. The
// token always covers the session's writes, or an error is returned. It covers the session's reads
// if their WAL position can be found within the wait budget.
func (s *session) updateTokenBeforeShow(b *request.Batch) error {
	limit := s.policy.Current.Budget()
	if s.token.Memory.HasPendingWrite() {
		limit = s.srv.options().LeaderWait
	}
	shows := slices.Contains(b.ShownVariables, "token")
	if shows && s.token.FollowerRead.Node() != noNode {
		if err := s.token.AwaitLeaderBeforeReport(&b.Class); err != nil {
			return err
		}
	}
	if s.token.Resolve(wait.After(limit)) || !s.token.Memory.HasPendingWrite() || !shows {
		return nil
	}
	if s.waiter.Cancelled {
		return errCancelled
	}
	if err := s.checkForLostWrites(); err != nil || !s.token.Memory.HasPendingWrite() {
		return err
	}
	return &wire.Error{Code: sqlstate.CannotConnectNow, Message: "could not determine the WAL position of the last write", Detail: "No leader is available.", Hint: "Try again in a moment."}
}

// chooseBatchPolicy sets the current policy to that of the transaction or session, modified by the
// batch's hints and SET commands. Hints on COMMIT, ROLLBACK and savepoint commands are ignored, so
// that an invalid hint cannot block them.
func (s *session) chooseBatchPolicy(b *request.Batch) error {
	s.policy.Current = s.txn.Policy(s.policy.Session)
	class := &b.Class
	if b.Hints != nil && class.Kind != route.Commit && class.Kind != route.Rollback && class.Reason != route.ReasonSavepoint {
		b.SetsPolicy = class.Kind == route.Begin || class.Kind == route.BeginReadOnly
		if err := s.policy.ApplyHints(b.Hints, b.HasUnhinted, s.setToken); err != nil {
			return err
		}
	}
	if class.Owns != "" && s.req.HasBind { // validate the values before the server accepts them
		b.SetsPolicy = true
		s.policy.Current = s.txn.Policy(s.policy.Session)
		return s.policy.Set(variable.SetBy(class), s.setToken)
	}
	return nil
}

// saveTxnPolicy keeps the policy that a batch has set until the transaction ends. After a possible RESET ALL,
// the policy is at least as strict as the initial one.
func (s *session) saveTxnPolicy(b *request.Batch) {
	if s.txn.Status() != wire.InTx {
		return
	}
	class := &b.Class
	if b.SetsPolicy {
		s.txn.SetPolicy(s.policy.Current, s.policy.Session)
	}
	if s.req.HasBind && route.HasSetting(class.Resets, route.AllSettings) {
		both := s.txn.Policy(s.policy.Session).Join(s.policy.Base)
		s.txn.SetPolicy(&both, s.policy.Session)
	}
	if class.Reason == route.ReasonSavepoint || class.Chain || class.Multi && (class.Ends || !b.SetsPolicy) {
		s.txn.RevertPolicy()
	}
}

// applyQueriedVariable applies the value of a proxy variable, as queried from the server, to the
// session's policy or token. If a function set the value, the proxy has not validated it yet, and the
// client gets a warning if it is invalid. The result says whether the session keeps it as a setting.
func (s *session) applyQueriedVariable(name, value string) bool {
	if name == "token" {
		if !s.token.Covers(value) { // a SET has been imported before it ran
			s.warnOfError(s.reportLostWrite(s.token.Import(value)))
		}
		return false
	}
	return !s.warnOfError(s.policy.SetForSession(name, value))
}

// setToken imports a token that the client has set.
func (s *session) setToken(text string) error {
	before := s.token.Memory.Token()
	err := s.reportLostWrite(s.token.Import(text))
	if err == nil && s.token.Memory.Token() != before {
		s.txn.RecordNewToken()
	}
	return err
}

// warnOfError sends a non-fatal error to the client as a warning, and reports whether err is one.
func (s *session) warnOfError(err error) bool {
	e, ok := clienterr.AsNonFatal(err)
	if ok {
		notice := *e
		notice.Severity = "WARNING"
		s.front.Out.AppendMessage(s.held.Conn, notice.AppendNotice)
	}
	return ok
}

var errNoCommitLSN = errors.New("could not determine the WAL position of the last write")

// coverCommitsOfBatch advances the token past the commits earlier in the running batch. Their LSN comes
// from the leader's next health check, because the connection is still in use. If there is none, the
// connection counts as lost: the server has gone on, so the SHOW alone cannot fail.
func (s *session) coverCommitsOfBatch() error {
	if s.recordReportedCommit(); s.token.Memory.HasPendingWrite() {
		s.token.ResolveDespiteCancel()
	}
	if s.token.Memory.HasPendingWrite() {
		return &relay.ConnLostError{Cause: errNoCommitLSN}
	}
	return nil
}
