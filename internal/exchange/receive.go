package exchange

import (
	"errors"
	"slices"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// An error from a method in this file means that the connection has lost its place in the protocol, and must be closed.

// CheckType returns an error if the server may not send a message of this type now.
func (x *Exchange) CheckType(typ byte) error {
	switch st := x.Oldest(); {
	case IsAsync(typ), typ == wire.ErrorResponse: // an error may end an idle session
	case typ == wire.CopyBothResponse, typ == wire.Authentication, typ == wire.BackendKeyData, typ == wire.NegotiateProtocolVersion:
		return errors.New("unexpected message of type " + string(typ))
	case st == nil && !(typ == wire.ReadyForQuery && (x.input == inputSkip || x.isExtraReady())):
		return errors.New("unexpected message of type " + strconv.Quote(string(typ)) + " while no request is pending")
	case typ == wire.CopyInResponse && st.Action == ActionConsume:
		return errors.New("unexpected CopyInResponse to an internal query")
	}
	return nil
}

// IsAsync reports whether a server may send a message of this type at any time ("Asynchronous Operations" in the manual).
func IsAsync(typ byte) bool {
	return typ == wire.NoticeResponse || typ == wire.ParameterStatus || typ == wire.NotificationResponse
}

// IsEndedBy reports whether a message of this type is the last one of the step's response. ReadyForQuery and ErrorResponse have
// methods of their own.
func (st *Step) IsEndedBy(typ byte) bool {
	switch typ {
	case wire.ParseComplete, wire.BindComplete, wire.CloseComplete:
		return st.Purpose != PurposeCheckResultType // see FailResultTypeCheck
	case wire.PortalSuspended:
		return true
	case wire.RowDescription, wire.NoData:
		return st.Type == wire.Describe
	case wire.CommandComplete, wire.EmptyQueryResponse:
		return st.Type == wire.Execute
	}
	return false
}

// Complete ends the oldest step with a message for which IsEndedBy holds.
func (x *Exchange) Complete(typ byte, onConn *backend.Statements) {
	st := x.Oldest()
	x.pending++
	x.copyUndecided = false
	st.Suspended = typ == wire.PortalSuspended
	if st.SetsUnnamed {
		onConn.Unnamed = st.UnnamedID
	}
}

// ReceiveReady ends the oldest step with a ReadyForQuery, and returns that step. But see MarkEndOfCopy.
func (x *Exchange) ReceiveReady(msg []byte, onConn *backend.Statements) (*Step, error) {
	if x.isExtraReady() {
		return &Step{Action: ActionConsume, Purpose: PurposeEndOfCopy}, nil
	}
	if !x.HasPending() && x.input == inputSkip { // the Sync was forwarded among the data of a failed COPY
		x.Steps, x.AwaitingSync = append(x.Steps, Step{Type: wire.Sync}), false
	}
	st := x.Oldest()
	switch {
	case st == nil || len(msg) != wire.HeaderLen+1:
		return nil, errors.New("unexpected ReadyForQuery")
	case st.Purpose == PurposeEndOfCopy:
		return st, nil
	case !st.IsSimple() && st.Type != wire.Sync:
		return nil, errors.New("ReadyForQuery before the end of a batch")
	}
	x.pending++
	x.input = inputNormal
	if st.SetsUnnamed && !st.RejectedAsMalformed {
		onConn.Unnamed = st.UnnamedID
	}
	if st.Action == ActionConsume {
		x.InternalStatus = wire.Body(msg)[0]
	} else {
		x.ReadyStatus = wire.Body(msg)[0]
	}
	return st, nil
}

// ReceiveError records an ErrorResponse for the oldest step, which stays pending: until the ReadyForQuery of a simple message, and
// otherwise until SkipToSync. If the error is the server's complaint about the message of AbortCopyIn, it returns the error that
// the client's own message would have caused, and otherwise nil.
func (x *Exchange) ReceiveError(msg []byte, onConn *backend.Statements) (copyError []byte) {
	st, code := x.Oldest(), string(wire.Field(msg, 'C'))
	st.RejectedAsMalformed = st.Form == FormMalformed || IsMalformedMessageCode(code)
	switch {
	case !st.SetsUnnamed:
	case st.RejectedAsMalformed: // running the statement may have raised the same code
		onConn.Unnamed = backend.Unknown
	case st.Type == wire.Parse: // even a failed Parse drops the old unnamed statement (exec_parse_message)
		onConn.Unnamed = 0
	}
	if x.copyFailed, x.copyUndecided = x.syncInCopy, false; x.input != inputCopy {
		return nil
	}
	if x.input = inputNormal; x.copyAbortType != 0 && code == sqlstate.ProtocolViolation {
		return replaceMessageTypeInError(x.copyAbortType, msg)
	}
	return nil
}

// IsMalformedMessageCode reports whether code is a SQLSTATE with which a server rejects a malformed message.
func IsMalformedMessageCode(code string) bool {
	return code == sqlstate.ProtocolViolation || code == sqlstate.CharacterNotInRepertoire || code == sqlstate.UntranslatableCharacter
}

// MarkFailed records that the error for the oldest step is the client's, and reports whether it is the first.
func (x *Exchange) MarkFailed() (first bool) {
	if first = x.failed == 0; first {
		x.failed = x.pending + 1
	}
	return first
}

// HasFailed reports whether MarkFailed has been called.
func (x *Exchange) HasFailed() bool { return x.failed > 0 }

// SkipToSync drops the pending steps before the next Sync, because the server skips them after an error. It returns false if the
// client has not sent that Sync yet. The batch is then consumed, and IsSkipping holds.
func (x *Exchange) SkipToSync(in *wire.Buffer, onConn *backend.Statements) (found bool) {
	if i := slices.IndexFunc(x.Pending(), func(st Step) bool { return st.Type == wire.Sync }); i >= 0 {
		x.abandonUpTo(x.pending+i, onConn)
		return true
	}
	x.Abandon(onConn)
	x.ConsumeBatch(in) // the client's next messages follow it
	x.input, x.AwaitingSync = inputSkip, true
	return false
}

// Abandon stops waiting for responses. onConn is nil if the connection is gone.
func (x *Exchange) Abandon(onConn *backend.Statements) { x.abandonUpTo(len(x.Steps), onConn) }

func (x *Exchange) abandonUpTo(end int, onConn *backend.Statements) {
	for i := end - 1; i >= x.pending && onConn != nil; i-- {
		x.Steps[i].revert(onConn)
	}
	x.pending = end
}
