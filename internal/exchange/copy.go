package exchange

import (
	"fmt"
	"regexp"

	"github.com/lsnproxy/lsnproxy/wire"
)

// IsCopyMessage reports whether typ is CopyData, CopyDone or CopyFail. Outside a COPY, PostgreSQL ignores these messages as
// leftovers of a failed one.
func IsCopyMessage(typ byte) bool {
	return typ == wire.CopyData || typ == wire.CopyDone || typ == wire.CopyFail
}

// BeginCopyIn is called for a CopyInResponse. In copy-in mode the server ignores a Sync that was sent after the statement
// ("COPY Operations" in the manual), so the client must send another.
//
// It returns true if the client has sent another message after the statement. The caller must then call AbortCopyIn.
func (x *Exchange) BeginCopyIn(in *wire.Buffer) (mustAbort bool) {
	x.input = inputCopy
	x.ConsumeBatch(in)
	if x.Oldest().Type == wire.Query {
		return false
	}
	for _, next := range x.Pending()[1:] {
		if next.Action != ActionConsume && next.Type != wire.Sync {
			x.copyAbortType = next.Type
			return true
		}
	}
	x.syncInCopy = x.syncInCopy || len(x.Pending()) > 1
	x.Steps, x.AwaitingSync = x.Steps[:x.pending+1], true
	x.MarkQueued()
	return false
}

// AbortCopyIn makes the server fail the COPY and end the session, as it would for that message (CopyGetData in
// commands/copyfromparse.c). The proxy may have translated it to another type or to nothing, so it sends an empty one.
func (x *Exchange) AbortCopyIn() { x.Out = wire.AppendEmpty(x.Out, x.copyAbortType) }

// MayGetExtraReady reports whether the request's ReadyForQuery, which has arrived, may be followed by others. A server ignores
// a Sync only if the COPY reads it, and the error of a COPY does not tell how far it has read. It is false until the last CopyData
// is complete, because MarkEndOfCopy cannot be called before.
func (x *Exchange) MayGetExtraReady() bool {
	return x.copyFailed && !x.HasPending() && x.ClientBytesLeft == 0
}

// RecordSkipped is called when a message of the client is discarded because the server would ignore it.
func (x *Exchange) RecordSkipped(typ byte) {
	x.skippedMessage = x.skippedMessage || !IsCopyMessage(typ) && typ != wire.Flush
}

// isExtraReady reports whether a ReadyForQuery answers a Sync among the data of a failed COPY, and must be dropped. Once a part of
// the next batch has been discarded, the rest must not run, so the request goes on as if the COPY had read that Sync.
func (x *Exchange) isExtraReady() bool {
	return x.copyFailed && !x.HasPending() && (x.skippedMessage || x.ReadyStatus != 0)
}

// MarkEndOfCopy queues a message whose response shows that none follows. Until then, ReceiveReady drops them.
func (x *Exchange) MarkEndOfCopy() {
	x.copyFailed = false
	x.ClosePortal(InternalName, Step{Purpose: PurposeEndOfCopy})
	x.Sync()
	x.MarkQueued()
}

// replaceMessageTypeInError rewrites an ErrorResponse whose text quotes a message type, such as 0x43, to quote typ instead.
func replaceMessageTypeInError(typ byte, msg []byte) []byte {
	return wire.ReplaceField(msg, 'M', func(m string) string {
		return messageTypePattern.ReplaceAllLiteralString(m, fmt.Sprintf("0x%02X", typ))
	})
}

var messageTypePattern = regexp.MustCompile("0x[0-9A-F]{2}")

// ForwardCopyData moves the client's messages to Out while IsCopying holds. It stops at a Terminate, and reports that.
func (x *Exchange) ForwardCopyData(in *wire.Buffer) (terminated bool, err error) {
	for x.input == inputCopy && x.ClientBytesLeft == 0 {
		data := in.Bytes()
		typ, size, ok, err := wire.Header(data)
		if err != nil || !ok {
			return false, err
		}
		switch typ {
		case wire.CopyDone, wire.CopyFail:
			x.input, x.copyUndecided = inputNormal, x.syncInCopy && x.AwaitingSync
		case wire.Sync:
			x.syncInCopy = true
		case wire.Terminate:
			return true, nil
		}
		n := min(size, len(data))
		x.Out, x.ClientBytesLeft = append(x.Out, data[:n]...), size-n
		in.Consume(n)
	}
	return false, nil
}
