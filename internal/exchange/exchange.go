package exchange

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Exchange is the state of one request, from its first message to the last ReadyForQuery. The zero value is ready to use.
type Exchange struct {
	// Steps is the queue. Callers may change its elements.
	Steps []Step
	// Out is the output for the server that has not been written. It belongs to the connection, so it outlasts a reset.
	Out []byte

	BatchLen        int // length of the request's messages that are still at the front of the client's buffer
	ClientBytesLeft int // bytes of a client's message that are still to be forwarded
	ServerBytesLeft int // likewise of a server's message

	AwaitingSync      bool // the client has not sent its Sync yet
	EndsWithProxySync bool // the batch ends with a Flush, and the proxy adds a Sync
	OutputIsDue       bool // a server would send its buffered output: it has received a Flush, or sent a message that flushes
	SentToServer      bool // at least one byte was written
	ReadyStatus       byte // transaction status in the ReadyForQuery for the client's batch; 0 until it arrives
	InternalStatus    byte // the same after the last internal query

	Results

	pending, unsent int // where those parts of Steps begin
	failed          int // 1 + the index of the first step whose error is for the client, or 0
	sentBytes       int

	input             inputMode
	copyAbortType     byte // type of the message that the client sent instead of COPY data
	syncInCopy        bool // a Sync has followed the statement of a COPY, and has no step
	copyUndecided     bool // there is such a Sync, and the COPY has all its data but no outcome
	copyFailed        bool // an error has arrived since that Sync
	skippedMessage    bool // see RecordSkipped
	executeQueued     bool
	checksResultTypes bool // a pending step may have PurposeCheckResultType
	namesSettled      bool // no Parse or Close of the client is pending, so FindStatement need not search
}

// inputMode is how the server treats the client's next messages.
type inputMode uint8

const (
	inputNormal inputMode = iota
	inputCopy             // they are the data of a COPY
	inputSkip             // after an error, it ignores every message before the next Sync
)

// IsCopying reports whether the server takes the client's next messages as the data of a COPY.
func (x *Exchange) IsCopying() bool { return x.input == inputCopy }

// IsSkipping reports whether the server ignores the client's messages up to the next Sync.
func (x *Exchange) IsSkipping() bool { return x.input == inputSkip }

// Next returns the exchange for the next request. It uses the same memory.
func (x *Exchange) Next() Exchange { return Exchange{Steps: x.Steps[:0], Out: x.Out} }

// Retry returns the exchange for another attempt on another connection. It has the client's messages, and not the proxy's.
func (x *Exchange) Retry() Exchange {
	x.MarkResponsesDiscarded()
	kept := x.Steps[:0]
	for _, st := range x.Steps {
		if st.Action != ActionConsume && st.Size > 0 {
			st.Action, st.SetsUnnamed, st.Suspended = ActionForward, false, false
			kept = append(kept, st)
		}
	}
	return Exchange{Steps: kept, Out: x.Out, BatchLen: x.BatchLen}
}

// MarkResponsesDiscarded is called when the buffered response is discarded. The statements that the batch has prepared then
// stay in the session only if a retry completes their Parse.
func (x *Exchange) MarkResponsesDiscarded() {
	for i := range x.Steps {
		x.Steps[i].ResponseDiscarded = x.Steps[i].Applied
	}
}

// Add appends a message of the client to the queue.
func (x *Exchange) Add(st Step) {
	x.Steps = append(x.Steps, st)
	x.namesSettled = x.namesSettled && st.Type != wire.Parse && st.Type != wire.Close
}

// HasQuery reports whether the request has a Query message.
func (x *Exchange) HasQuery() bool {
	return slices.ContainsFunc(x.Steps, func(st Step) bool { return st.Type == wire.Query })
}

// Unsent returns the steps whose messages are not in Out yet.
func (x *Exchange) Unsent() []Step { return x.Steps[x.unsent:] }

// TakeUnsent removes those steps and appends them to buf, so that the caller can rewrite each message and Track it.
func (x *Exchange) TakeUnsent(buf []Step) []Step {
	buf = append(buf, x.Unsent()...)
	x.Steps = x.Steps[:x.unsent]
	return buf
}

// Track appends a step of TakeUnsent to the queue again, after its message has been appended to Out.
func (x *Exchange) Track(st Step) {
	st.SetsUnnamed = st.SetsUnnamed || st.Type == wire.Query // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
	x.executeQueued = x.executeQueued || st.Type == wire.Execute
	x.Add(st)
}

// MarkQueued records that Out has the messages of all steps.
func (x *Exchange) MarkQueued() { x.unsent = len(x.Steps) }

// HasQueuedExecute reports whether a statement of the client may run ahead of the next message to be queued.
func (x *Exchange) HasQueuedExecute() bool { return x.SentToServer || x.executeQueued }

// Wrote removes the first n bytes from Out.
func (x *Exchange) Wrote(n int) {
	x.Out, x.sentBytes, x.SentToServer = x.Out[n:], x.sentBytes+n, x.SentToServer || n > 0
}

// ConsumeBatch removes the request's messages from the client's buffer. It cannot be retried afterwards.
func (x *Exchange) ConsumeBatch(in *wire.Buffer) {
	in.Consume(x.BatchLen)
	x.BatchLen = 0
}

// Answered returns the number of steps that have their response.
func (x *Exchange) Answered() int { return x.pending }

// Pending returns the other steps.
func (x *Exchange) Pending() []Step { return x.Steps[x.pending:] }

// HasPending reports whether a step awaits its response.
func (x *Exchange) HasPending() bool { return x.pending < len(x.Steps) }

// Oldest returns the step that the server's next message belongs to, or nil.
func (x *Exchange) Oldest() *Step {
	if x.HasPending() {
		return &x.Steps[x.pending]
	}
	return nil
}

// MarkAnswered is called when the proxy has responded to all messages itself.
func (x *Exchange) MarkAnswered() { x.pending = len(x.Steps) }

// TakeForProxy returns the oldest step as answered if it has ActionRespond, and otherwise nil.
func (x *Exchange) TakeForProxy() *Step {
	st := x.Oldest()
	if st == nil || st.Action != ActionRespond {
		return nil
	}
	x.pending++
	return st
}

// maxPending limits the messages that await a response. FindStatement searches them, so the limit also bounds the time for each.
const maxPending = 4096

// IsFull reports whether the client's next message must wait for responses. The server must then be sent a Flush, because it
// buffers short responses.
func (x *Exchange) IsFull() bool { return len(x.Steps)-x.pending >= maxPending }

// DropAnswered forgets the answered steps of a request that has not failed. While it calls finish, Steps has only those.
func (x *Exchange) DropAnswered(finish func()) {
	all, done := x.Steps, x.pending
	x.Steps = all[:done]
	finish()
	x.Steps = all[:copy(all, all[done:])]
	clear(all[len(x.Steps):])
	x.pending, x.unsent = 0, x.unsent-done
}

// ExpectSyncAfterProxyError is called before the proxy itself fails a batch whose first answered steps have their responses. The
// batch may end with a Query after extended-protocol messages, as pgjdbc sends with autosave. If the error can be for one of those,
// a server would skip everything up to the next Sync. A Close cannot fail.
func (x *Exchange) ExpectSyncAfterProxyError(answered int) {
	endsSimple, mayFail := false, false
	for _, st := range x.Steps[answered:] {
		if st.Action != ActionConsume {
			endsSimple, mayFail = st.IsSimple(), mayFail || slices.Contains([]byte{wire.Parse, wire.Bind, wire.Describe, wire.Execute}, st.Type)
		}
	}
	x.AwaitingSync = x.AwaitingSync || mayFail && endsSimple
}

// Executed returns the steps up to the last statement that the server has run or tried to run, and whether that has failed.
func (x *Exchange) Executed() (steps []Step, failed bool) {
	startsStatement := func(st Step) bool {
		return st.Action != ActionConsume && (st.Type == wire.Query || st.Type == wire.Bind)
	}
	switch {
	case !x.HasFailed() && x.ReadyStatus != 0:
		return x.Steps, false
	case !x.HasFailed(): // the connection was lost, so only the first statement is likely to have started
		return x.Steps[:slices.IndexFunc(x.Steps, startsStatement)+1], true
	}
	last := x.failed - 1
	if at := &x.Steps[last]; at.Type == wire.Parse || at.Type == wire.Describe && at.TargetType == 'S' {
		next := slices.IndexFunc(x.Steps[last:], startsStatement)
		if next < 0 || x.Steps[last+next].Stmt != at.Stmt {
			return x.Steps[:last], false
		}
		return x.Steps[:last+next+1], true
	}
	for last >= 0 && !startsStatement(x.Steps[last]) {
		last--
	}
	return x.Steps[:last+1], true
}

// PortalEvents yields what the batch's messages have done to the portals in Step.Portal, up to the first that has failed.
func (x *Exchange) PortalEvents(yield func(txn.PortalEvent) bool) {
	steps := x.Steps
	if x.HasFailed() {
		steps = steps[:x.failed-1]
	}
	for i := range steps {
		st := &steps[i]
		event := txn.PortalEvent{Kind: txn.Executed, Portal: st.Portal}
		switch {
		case st.Type == wire.Query && st.Action == ActionForward:
			event.Kind = txn.UnnamedDropped
		case st.Portal == nil:
			continue
		case st.Type == wire.Bind:
			event.Kind = txn.Bound
		case st.Type == wire.Close:
			event.Kind = txn.Closed
		case st.Suspended:
			event.Kind = txn.Suspended
		}
		if !yield(event) {
			return
		}
	}
}
