// Package wire frames PostgreSQL protocol messages, and encodes and decodes the few that the proxy
// needs ("Message Formats" in the manual). It does no I/O, starts no goroutines and makes no policy
// decisions.
//
// Each Append function appends a message to dst and returns the extended slice, so that callers can
// reuse their buffers. A "whole" message includes its header.
//
// message.go has framing and the query protocol, startup.go the startup and cancel packets, auth.go
// authentication, error.go errors and notices, result.go result sets, and buffer.go the read
// buffer.
package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// Message types a frontend sends.
const (
	Bind         = 'B'
	Close        = 'C'
	CopyData     = 'd'
	CopyDone     = 'c'
	CopyFail     = 'f'
	Describe     = 'D'
	Execute      = 'E'
	Flush        = 'H'
	FunctionCall = 'F'
	Parse        = 'P'
	Password     = 'p'
	Query        = 'Q'
	Sync         = 'S'
	Terminate    = 'X'
)

// Message types a backend sends.
const (
	Authentication           = 'R'
	BackendKeyData           = 'K'
	BindComplete             = '2'
	CloseComplete            = '3'
	CommandComplete          = 'C'
	CopyBothResponse         = 'W'
	CopyInResponse           = 'G'
	CopyOutResponse          = 'H'
	DataRow                  = 'D'
	EmptyQueryResponse       = 'I'
	ErrorResponse            = 'E'
	FunctionCallResponse     = 'V'
	NegotiateProtocolVersion = 'v'
	NoData                   = 'n'
	NoticeResponse           = 'N'
	NotificationResponse     = 'A'
	ParameterDescription     = 't'
	ParameterStatus          = 'S'
	ParseComplete            = '1'
	PortalSuspended          = 's'
	ReadyForQuery            = 'Z'
	RowDescription           = 'T'
)

// Transaction states in ReadyForQuery.
const (
	Idle   = 'I'
	InTx   = 'T'
	Failed = 'E'
)

// HeaderLen is the length of a message's type byte and length word.
const HeaderLen = 5

// MaxMessage is the largest length word that PostgreSQL sends. A body is built in a StringInfo,
// which holds less than MaxAllocSize bytes (enlargeStringInfo in common/stringinfo.c), and the
// length word counts itself. The limit for messages from a frontend is 4 bytes lower
// (PQ_LARGE_MESSAGE_LIMIT in libpq/libpq.h), and the server enforces that itself.
const MaxMessage = 0x3ffffffe + 4

// ErrFraming means that a peer sent an invalid message length. The message boundaries are lost
// after that, so the connection must be closed.
var ErrFraming = errors.New("invalid message length")

// Header decodes the header at the start of b, and returns the message's type and its total size
// including the header. ok is false if b is shorter than a header.
func Header(b []byte) (typ byte, size int, ok bool, err error) {
	if len(b) < HeaderLen {
		return 0, 0, false, nil
	}
	n := binary.BigEndian.Uint32(b[1:])
	if n < 4 || n > MaxMessage {
		return 0, 0, false, fmt.Errorf("%w: %d in a message of type %q", ErrFraming, n, b[0])
	}
	return b[0], int(n) + 1, true, nil
}

// Body returns the body of the whole message msg.
func Body(msg []byte) []byte { return msg[HeaderLen:] }

// CString splits b at its first zero byte, and returns the bytes before and after it. ok is false
// if b has no zero byte.
func CString(b []byte) (s, rest []byte, ok bool) {
	if i := bytes.IndexByte(b, 0); i >= 0 {
		return b[:i], b[i+1:], true
	}
	return nil, b, false
}

// beginMessage appends a message header with a zero length, which endMessage fills in later.
func beginMessage(dst []byte, typ byte) []byte {
	return append(dst, typ, 0, 0, 0, 0)
}

// endMessage fills in the length of the message that starts at dst[start] and extends to the end of
// dst.
func endMessage(dst []byte, start int) []byte {
	binary.BigEndian.PutUint32(dst[start+1:], uint32(len(dst)-start-1))
	return dst
}

// AppendQuery appends a Query message.
func AppendQuery(dst []byte, sql string) []byte {
	start := len(dst)
	dst = append(beginMessage(dst, Query), sql...)
	return endMessage(append(dst, 0), start)
}

// AppendTerminate appends a Terminate message.
func AppendTerminate(dst []byte) []byte { return AppendEmpty(dst, Terminate) }

// AppendFunctionCall appends a FunctionCall without arguments whose result
// comes back in binary.
func AppendFunctionCall(dst []byte, oid uint32) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(beginMessage(dst, FunctionCall), oid)
	dst = append(dst, 0, 0, 0, 0, 0, 1) // no argument formats, no arguments, binary result
	return endMessage(dst, start)
}

// FunctionResult returns the value in a whole FunctionCallResponse; nil is NULL.
func FunctionResult(msg []byte) ([]byte, error) {
	b := Body(msg)
	if len(b) < 4 {
		return nil, errors.New("short FunctionCallResponse")
	}
	n := int32(binary.BigEndian.Uint32(b))
	switch {
	case n == -1 && len(b) == 4:
		return nil, nil
	case n < 0 || int(n) != len(b)-4:
		return nil, errors.New("FunctionCallResponse with a wrong length")
	}
	return b[4:], nil
}

// AppendReadyForQuery appends a ReadyForQuery of the given transaction state.
func AppendReadyForQuery(dst []byte, status byte) []byte {
	return append(dst, ReadyForQuery, 0, 0, 0, 5, status)
}

// AppendEmpty appends a message that has no body.
func AppendEmpty(dst []byte, typ byte) []byte { return append(dst, typ, 0, 0, 0, 4) }

// AppendParameterStatus appends a ParameterStatus message.
func AppendParameterStatus(dst []byte, name, value string) []byte {
	start := len(dst)
	dst = append(beginMessage(dst, ParameterStatus), name...)
	dst = append(append(dst, 0), value...)
	return endMessage(append(dst, 0), start)
}

// AppendBackendKeyData appends a BackendKeyData message, with the process ID and secret key that a
// client needs to cancel queries.
func AppendBackendKeyData(dst []byte, pid uint32, key []byte) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(beginMessage(dst, BackendKeyData), pid)
	return endMessage(append(dst, key...), start)
}

// AppendAuthenticationOk appends AuthenticationOk.
func AppendAuthenticationOk(dst []byte) []byte {
	return append(dst, Authentication, 0, 0, 0, 8, 0, 0, 0, 0)
}

// AppendNegotiate appends a NegotiateProtocolVersion message, with the newest supported protocol
// version and the names of the unrecognized options.
func AppendNegotiate(dst []byte, version uint32, unknown []string) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(beginMessage(dst, NegotiateProtocolVersion), version)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(unknown)))
	for _, o := range unknown {
		dst = append(append(dst, o...), 0)
	}
	return endMessage(dst, start)
}

// AppendParse appends a copy of a Parse message with a different statement name. rest is the part
// of the original body after the name.
func AppendParse(dst []byte, name string, rest []byte) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, Parse), name...), 0)
	return endMessage(append(dst, rest...), start)
}

// AppendParseHead appends the beginning of a Parse message, up to the statement's name. The caller must
// append rest more bytes.
func AppendParseHead(dst []byte, name string, rest int) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, Parse), name...), 0)
	binary.BigEndian.PutUint32(dst[start+1:], uint32(len(dst)-start-1+rest))
	return dst
}

// AppendTarget appends a Describe or Close message, according to typ, for the named prepared
// statement.
func AppendTarget(dst []byte, typ byte, name string) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, typ), 'S'), name...)
	return endMessage(append(dst, 0), start)
}

// AppendClosePortal appends a Close of a portal.
func AppendClosePortal(dst []byte, portal string) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, Close), 'P'), portal...)
	return endMessage(append(dst, 0), start)
}

// AppendExecute appends an Execute message for a portal, with no row limit.
func AppendExecute(dst []byte, portal string) []byte { return AppendExecuteRows(dst, portal, 0) }

// AppendExecuteRows appends an Execute message that fetches at most the given number of rows, or all
// rows if that is 0.
func AppendExecuteRows(dst []byte, portal string, rows uint32) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, Execute), portal...), 0)
	return endMessage(binary.BigEndian.AppendUint32(dst, rows), start)
}

// AppendBindHead appends the start of a Bind message, up to the portal and statement names. rest is
// the number of body bytes that the caller will send after that.
func AppendBindHead(dst, portal []byte, name string, rest int) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, Bind), portal...), 0)
	dst = append(append(dst, name...), 0)
	binary.BigEndian.PutUint32(dst[start+1:], uint32(len(dst)-start-1+rest))
	return dst
}
