package exchange

import (
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// ClientHeader parses the header of a client's message. Like SocketBackend in tcop/postgres.c, it rejects an unknown type and a
// length that is too large for the type, even if the message would be skipped.
func ClientHeader(data []byte) (typ byte, size int, ok bool, err error) {
	typ, size, ok, err = wire.Header(data)
	if !ok || err != nil {
		return typ, size, ok, err
	}
	switch typ {
	case wire.Query, wire.FunctionCall, wire.Bind, wire.Parse, wire.CopyData:
	case wire.Execute, wire.Describe, wire.Close, wire.Flush, wire.Sync, wire.CopyDone, wire.CopyFail, wire.Terminate:
		if size > 10000+1 {
			err = wire.ErrFraming
		}
	default:
		err = &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: "invalid frontend message type " + strconv.Itoa(int(typ))}
	}
	return typ, size, ok, err
}

// MustFollowEarlierMessages reports whether the server must have the client's earlier messages before the proxy handles the one
// with this result of ClientHeader. They may start a COPY that needs this data. And they may commit, while an invalid message or
// a Terminate ends the session.
func MustFollowEarlierMessages(typ byte, ok bool, err error) bool {
	return err != nil || ok && (IsCopyMessage(typ) || typ == wire.Terminate)
}

// MustAwaitResponses is like MustFollowEarlierMessages, for a request that is running. It also holds back what follows the data of
// a COPY. If that fails before it has read an earlier Sync, the server runs those messages, which the proxy would take for skipped.
func (x *Exchange) MustAwaitResponses(typ byte, ok bool, err error) bool {
	return MustFollowEarlierMessages(typ, ok, err) || ok && x.copyUndecided && typ != wire.Sync
}

// FlushIfInputWaits queues a Flush if the client's next message has to wait for responses, which the server would keep in its buffer.
func (x *Exchange) FlushIfInputWaits(buffered []byte) {
	if x.AwaitingSync && !x.ExpectsClientInput(buffered) {
		x.Flush()
	}
}

// ExpectsClientInput reports whether the client's next bytes belong to this request, and can be handled before the pending
// responses. buffered is what has arrived of them.
func (x *Exchange) ExpectsClientInput(buffered []byte) bool {
	switch {
	case x.ClientBytesLeft > 0 || x.input == inputCopy:
		return true
	case !x.AwaitingSync || x.IsFull():
		return false
	case !x.HasPending() || x.input == inputSkip || len(buffered) == 0:
		return true
	}
	typ, _, ok, err := ClientHeader(buffered)
	return !x.MustAwaitResponses(typ, ok, err)
}
