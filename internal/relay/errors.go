package relay

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// ConnLostError reports that the server connection is closed or unusable.
type ConnLostError struct {
	Cause       error
	EndsSession bool // the backend was terminated on purpose, so the session ends too
}

func (e *ConnLostError) Error() string { return "server connection lost: " + e.Cause.Error() }

// IsRecoverableConnLoss reports whether err is a lost connection that does not end the session.
func IsRecoverableConnLoss(err error) bool {
	lost, ok := errors.AsType[*ConnLostError](err)
	return ok && !lost.EndsSession
}

// SettingsSyncError reports that the session's settings could not be applied to a server
// connection. cause is the server's error.
type SettingsSyncError struct{ Cause *wire.Error }

func (e *SettingsSyncError) Error() string {
	return "could not apply session settings: " + e.Cause.Message
}

// IsSettingsSyncError reports whether err means that the session's settings could not be applied to
// a server connection.
func IsSettingsSyncError(err error) bool {
	_, ok := errors.AsType[*SettingsSyncError](err)
	return ok
}

// ErrCommitUnconfirmed is the cause of a connection loss when the proxy gave up the connection
// because a commit may be missing on the synchronous standbys.
var ErrCommitUnconfirmed = errors.New("no synchronous standby confirmed the commit")

// Causes of a connection loss.
var (
	ErrFollowerPromoted = errors.New("the follower that served this session was promoted")
	ErrDatabaseRenamed  = errors.New("the database was renamed or dropped")
)

// newAbortedTxnError returns the client's error for the ErrorResponse to an internal query in its transaction.
func newAbortedTxnError(response []byte) *wire.Error {
	e := wire.DecodeError(response)
	e.Detail, e.Hint = "A query that the proxy ran in this transaction has failed, and has aborted the transaction.", ""
	return e
}

func newProtocolError(text string) error {
	return &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: text}
}

// handleErrorResponse processes an ErrorResponse and drops the pending messages that the server
// will skip. The error is forwarded, rewritten, hidden, or recorded as a reason to retry. A FATAL
// error is returned as a ConnLostError, unless the client's messages caused it.
func (r *Relay) handleErrorResponse(msg []byte, offset int) error {
	c := &r.Request.Cycle
	if severity := wire.Field(msg, 'V'); bytes.Equal(severity, []byte("FATAL")) || bytes.Equal(severity, []byte("PANIC")) {
		if string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation { // caused by the client's own messages
			r.Client.Out.AppendServerBytes(r.Held.Conn, offset, offset+len(msg))
			c.ResponseHeld = false
			if err := r.Flush(); err != nil {
				return err
			}
			return clienterr.ErrDisconnect
		}
		c.FatalErr = wire.DecodeError(msg)
		// The server closes the connection next. The caller chooses the client's error, which
		// depends on what was running.
		return &ConnLostError{Cause: c.FatalErr, EndsSession: r.Session.ServerEndedSession(c.FatalErr)}
	}
	st := c.Oldest()
	if st == nil {
		return &ConnLostError{Cause: errors.New("unexpected ErrorResponse")}
	}
	if st.Purpose == exchange.PurposeSetApplicationName { // SET application_name failed, for example because it was cancelled
		r.Held.Conn.Unfit = true
		return nil
	}
	if st.SyncsSettings() {
		serverErr := wire.DecodeError(msg)
		if !r.Held.OnLeader {
			r.Session.RecordRejectedSetting(serverErr)
		}
		denied := serverErr.Code == sqlstate.InsufficientPrivilege
		r.Queue.SettingsDenied = r.Queue.SettingsDenied || denied
		r.Settings.PrepareRetry(denied)
		return &SettingsSyncError{serverErr}
	}
	r.Queue.RestoreConnSettingsAfterRollback()
	copyError := c.ReceiveError(msg, &r.Held.Conn.Statements)
	if st.Action == exchange.ActionConsume && r.Txn.ServerStatus() == wire.InTx && !c.RepeatsStatement {
		c.ForwardParams = true // the error undoes the settings of the client's transaction
	}
	if c.Internal && (c.ErrorResponse == nil || string(wire.Field(msg, 'C')) != sqlstate.InFailedTransaction) { // keep the cause
		c.ErrorResponse = append([]byte(nil), msg...)
	}
	simple := st.IsSimple()
	// Hide the error of an internal query. One that is appended to the batch always fails after the client's
	// statement has failed. If that statement has left a transaction open instead, the error aborts it.
	if simple && st.Action == exchange.ActionConsume || c.Internal || st.Purpose == exchange.PurposeInternalQuery {
		if c.ReadyStatus == wire.InTx {
			r.Txn.Abort(newAbortedTxnError(msg))
		}
		if !simple || st.Action != exchange.ActionConsume { // otherwise its ReadyForQuery follows
			r.skipToSync()
		}
		return nil
	}
	c.RecordFailedStep(msg)
	stmt := st.Stmt
	if st.Type == wire.Parse && st.Action != exchange.ActionConsume && st.Form != exchange.FormMalformed && stmt.Unnamed && !(st.RejectedAsMalformed && !r.Settings.IsWellFormedParse(stmt.Body)) {
		r.Statements.Unnamed, r.Statements.UnnamedTooLong = nil, false
	}
	if !simple {
		r.skipToSync()
	}
	if c.ResponseHeld && r.isFollowerRefusal(string(wire.Field(msg, 'C'))) {
		c.RetrySQLState = string(wire.Field(msg, 'C'))
		r.Settings.DefaultSerializable = r.Settings.DefaultSerializable || string(wire.Field(msg, 'R')) == "GetSerializableTransactionSnapshot"
		return nil
	}
	c.Failed = true
	if st.Form == exchange.FormBlocked {
		r.Client.Out.AppendMessage(r.Held.Conn, request.BlockedError(c.Blocked).Append)
		return nil
	}
	if copyError != nil {
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return append(b, copyError...) })
		return nil
	}
	if st.ErrorOverride != nil && (stmt != nil || string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName) {
		if stmt != nil {
			r.Statements.Registry().Unregister(stmt)
		}
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return append(b, st.ErrorOverride...) })
		return nil
	}
	if isExplainOptionError(msg) {
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return append(b, wire.AddField(msg, 'H', explainHint)...) })
		return nil
	}
	if stmt != nil && stmt.IsShared() && isStalePlanError(msg) {
		r.Statements.Registry().Unregister(stmt)
	}
	if stmt != nil && !stmt.Unnamed && r.Held.Conn.Statements.Own == nil && string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName {
		r.Held.Conn.Unfit = true // a shared statement was deallocated on this connection
	}
	if stmt != nil && !stmt.Unnamed && c.ServerBytesLeft == 0 && bytes.Contains(wire.Field(msg, 'M'), []byte(stmt.Name)) {
		msg = wire.ReplaceField(msg, 'M', func(m string) string { return strings.ReplaceAll(m, stmt.Name, st.Name) })
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return append(b, msg...) })
		return nil
	}
	r.Client.Out.AppendServerBytes(r.Held.Conn, offset, offset+len(msg))
	return nil
}

// isStalePlanError reports whether msg is the error "cached plan must not change result type"
// (RevalidateCachedQuery in utils/cache/plancache.c).
func isStalePlanError(msg []byte) bool {
	return string(wire.Field(msg, 'C')) == sqlstate.FeatureNotSupported && string(wire.Field(msg, 'R')) == "RevalidateCachedQuery"
}

// skipToSync drops the messages that the server skips after an error.
func (r *Relay) skipToSync() {
	if !r.Request.SkipToSync(&r.Client.In, &r.Held.Conn.Statements) {
		r.Request.ResponseHeld = false
	}
}

// FollowerRefusalCodes are the SQLSTATEs with which a follower may reject a statement that the
// leader would accept: a read-only transaction, a feature that standbys lack, a function that needs
// a primary, an XID or OID that cannot be assigned, and a recovery conflict, which may be reported
// as a deadlock (CheckRecoveryConflictDeadlock in storage/ipc/standby.c).
var FollowerRefusalCodes = [...]string{
	sqlstate.ReadOnlyTransaction, sqlstate.FeatureNotSupported, sqlstate.ObjectNotInPrerequisiteState,
	sqlstate.InternalError, sqlstate.SerializationFailure, sqlstate.DeadlockDetected,
}

// isFollowerRefusal reports whether an error with this SQLSTATE may be caused by where the read
// ran, and not by the read itself. The cause may be that it ran on a follower, or inside a READ
// ONLY block that the proxy added.
func (r *Relay) isFollowerRefusal(code string) bool {
	if r.Request.InReadOnlyBlock {
		return code == sqlstate.ReadOnlyTransaction
	}
	return !r.Held.OnLeader && !r.Session.IsReadOnly() && slices.Contains(FollowerRefusalCodes[:], code)
}

// isExplainOptionError reports whether msg is the server's error for the unrecognized EXPLAIN
// option "lsnproxy" (ExplainQuery in commands/explain.c; since PostgreSQL 18,
// ParseExplainOptionList in commands/explain_state.c).
func isExplainOptionError(msg []byte) bool {
	routine := string(wire.Field(msg, 'R'))
	return bytes.Contains(wire.Field(msg, 'M'), []byte(`"lsnproxy"`)) &&
		(routine == "ExplainQuery" || routine == "ParseExplainOptionList") && string(wire.Field(msg, 'C')) == sqlstate.SyntaxError
}

const explainHint = "Use EXPLAIN (LSNPROXY) without other options, and as the only statement in the query string."
