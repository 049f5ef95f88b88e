package exchange

import (
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Step is one message that awaits a response, from the server or from the proxy.
type Step struct {
	Type       byte
	Action     Action
	TargetType byte // 'S' or 'P' for Describe and Close: statement or portal
	Form       Form
	Purpose    Purpose
	NameChange NameChange
	Result     ResultKind // where the result of an internal query is stored

	Applied             bool   // the effect of this Parse or Close is already recorded in the session's statements
	ResponseDiscarded   bool   // the client has not received the response of the attempt that set Applied, nor of a later one
	RejectedAsMalformed bool   // the server may have rejected the message as unreadable, without any effect
	FollowsSet          bool   // the Parse may run under settings that the proxy does not know, and must ask for
	Suspended           bool   // the Execute ended with PortalSuspended
	SetsUnnamed         bool   // the message replaces or drops the connection's unnamed statement
	UnnamedID           uint64 // of the new one

	Off  int // of the message in the client's buffer, until the batch is consumed; see also PurposeCheckResultType
	Size int

	Stmt   *prepared.Statement // the statement that a Parse, Bind, Describe or Close refers to
	Name   string              // the client's name for the statement; see also PurposeShowVariable
	Query  *querystats.Entry   // statistics entry for the statement that a Query or Bind runs
	Portal *txn.Portal         // of a Bind, Execute or Close, while the transaction is being recorded

	ErrorOverride []byte // ErrorResponse to send to the client in place of the server's
}

// Action says who responds to a message, and who gets the response.
type Action uint8

// The values of Action.
const (
	ActionForward Action = iota // the server responds to the client
	ActionConsume               // the message is the proxy's own, and so is the response
	ActionRespond               // the message is not sent, and the proxy responds
)

// Form says why a client's message needs special handling, if it does.
type Form uint8

// The values of Form.
const (
	FormNormal          Form = iota
	FormMalformed            // forwarded unchanged, so that the server reports the error
	FormLongParse            // a Parse too long for the proxy to store, so the statement exists on one connection only
	FormDuplicateName        // a Parse of a statement name that is already in use; the server must report the error
	FormMaybeUnreadable      // a Query or FunctionCall that the server may be unable to decode
	FormBlocked              // a Query or Bind of a statement that an administrator has blocked
)

// Purpose says why the response to a message needs special handling, if it does.
type Purpose uint8

// The values of Purpose.
const (
	PurposeNone               Purpose = iota
	PurposeExplain                    // the client's EXPLAIN (LSNPROXY), whose rows the proxy replaces
	PurposeShowVariable               // the client's SHOW of the proxy variable in Step.Name, likewise
	PurposeSyncSettings               // applies the session's settings; if it fails, the batch does not run
	PurposeEndSyncSettings            // the last such message, if they run in the same transaction as the client's statement
	PurposeSetApplicationName         // only sets application_name; the batch runs even if it fails
	PurposeReadSettings               // queries the current values of settings
	PurposeInternalQuery              // part of the proxy's own query; its errors are hidden from the client
	PurposeEndOfCopy                  // see Exchange.MarkEndOfCopy
	PurposeCheckResultType            // see Exchange.CheckResultType; Step.Off is the number of bytes that may be sent before its response
)

// NameChange records how a message has changed the list of statements that a connection has under the client's own names.
type NameChange uint8

// The values of NameChange.
const (
	NamesUnchanged NameChange = iota
	NamesExposed              // the connection switched from the proxy's shared names to the client's
	NameAdded                 // by a Parse
	NameRemoved               // by a Close
)

// SyncsSettings reports whether the proxy sends the message to apply the session's settings to the connection.
func (st *Step) SyncsSettings() bool {
	return st.Purpose == PurposeSyncSettings || st.Purpose == PurposeEndSyncSettings || st.Purpose == PurposeSetApplicationName
}

// RecordsTypes reports whether st, which may be nil, is a Describe from which the proxy learns a statement's types. The proxy
// describes each named statement itself. For an unnamed one, it learns them only if the client does.
func (st *Step) RecordsTypes() bool {
	return st != nil && st.Type == wire.Describe && st.Stmt != nil && (st.Action == ActionConsume || st.Stmt.Unnamed)
}

// IsSimple reports whether the message is a request by itself, which needs no Sync.
func (st *Step) IsSimple() bool { return st.Type == wire.Query || st.Type == wire.FunctionCall }
