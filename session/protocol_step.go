package session

import (
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/wire"
)

// step is one protocol message that awaits a response, from the server or from the proxy. The steps
// of a request form a queue: the server's next message always belongs to the first pending step.
type step struct {
	typ        byte
	action     stepAction
	off        int // offset of the message in the client's input buffer, valid until the batch is consumed; see also purposeCheckResultType
	size       int
	stmt       *prepared.Statement // the statement that a Parse, Bind, Describe or Close refers to
	name       string              // the client's name for the statement; see also purposeShowVariable
	targetType byte                // 'S' or 'P' for Describe and Close: statement or portal
	form       messageForm
	purpose    stepPurpose
	nameChange nameChange
	result     resultKind // where the result of an internal query is stored

	applied             bool // the effect of this Parse or Close is already recorded in the session's statement list
	responseDiscarded   bool // the client has not received the response of the attempt that set applied, nor of a later one
	rejectedAsMalformed bool // the server may have rejected the message as unreadable, without any effect
	followsSet          bool // the Parse may run under settings that the proxy does not know, and must ask for
	suspended           bool // the Execute ended with PortalSuspended
	setsUnnamed         bool // the message replaces or drops the connection's unnamed statement; unnamedID is the new statement's ID
	unnamedID           uint64

	query *querystats.Entry // statistics entry for the statement that a Query or Bind runs
	// the portal of a Bind, Execute or Close; set while the transaction is being recorded for
	// replay on another server
	portal *txn.Portal

	errorOverride []byte // ErrorResponse to send to the client in place of the server's
}

// messageForm says why a client message needs special handling, if it does.
type messageForm uint8

const (
	formNormal          messageForm = iota
	formMalformed                   // forwarded unchanged, so that the server reports the error
	formLongParse                   // a Parse too long for the proxy to store, so the statement exists on one connection only
	formDuplicateName               // a Parse of a statement name that is already in use; the server must report the error
	formMaybeUnreadable             // a Query or FunctionCall that the server may be unable to decode
	formBlocked                     // a Query or Bind of a statement that an administrator has blocked
)

// stepPurpose marks a protocol message whose response needs special handling by the proxy, and says
// which kind.
type stepPurpose uint8

const (
	purposeNone         stepPurpose = iota
	purposeExplain                  // the client's EXPLAIN (LSNPROXY), whose rows the proxy replaces
	purposeShowVariable             // the client's SHOW of the proxy variable in step.name, likewise
	purposeSyncSettings             // applies the session's settings; if it fails, the batch does not run
	// the last message that applies settings, if they are applied in the same transaction as the
	// client's statement
	purposeEndSyncSettings
	purposeSetApplicationName // only sets application_name; the batch runs even if it fails
	purposeReadSettings       // queries the current values of settings
	purposeInternalQuery      // part of the proxy's own query; its errors are hidden from the client
	// compares a statement's result type with the recorded one. Until then, the output for the server
	// stops when cycle.sentBytes reaches step.off.
	purposeCheckResultType
)

// syncsSettings reports whether the message is one that the proxy sends to apply the session's
// settings to the connection.
func (st *step) syncsSettings() bool {
	return st.purpose == purposeSyncSettings || st.purpose == purposeEndSyncSettings || st.purpose == purposeSetApplicationName
}

// nameChange records how a message changed the proxy's list of statements that are prepared on a
// connection under the client's own names. It is used to revert the change if the server skips the
// message.
type nameChange uint8

const (
	namesUnchanged nameChange = iota
	namesExposed              // the connection switched from the proxy's shared statement names to the client's own names
	nameAdded                 // a Parse added the statement name to the connection
	nameRemoved               // a Close removed the statement name from the connection
)

// stepBody returns the body of the client message that st describes. The message must still be in
// the client's input buffer.
func (s *session) stepBody(st *step) []byte {
	return wire.Body(s.clientIn.Bytes()[st.off : st.off+st.size])
}

// stepAction says how the proxy handles the response to a protocol message.
type stepAction uint8

const (
	actionForward stepAction = iota // forward the server's response to the client
	actionConsume                   // internal message: the proxy consumes the response
	actionRespond                   // not sent to the server: the proxy responds itself
)
