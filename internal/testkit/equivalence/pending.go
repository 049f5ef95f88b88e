package equivalence

import "github.com/lsnproxy/lsnproxy/wire"

// pendingResponses tracks the messages that a client has sent and whose responses have not arrived
// yet. It knows only enough of the protocol to tell when a response is complete ("Message Flow" in
// the manual). Compare checks the content.
type pendingResponses struct {
	messages []message
	copying  bool // the server is reading COPY data
	skipping bool // the server discards messages up to the next Sync
}

// add records messages that are about to be sent.
func (d *pendingResponses) add(messages []message) {
	d.messages = append(d.messages, messages...)
	d.dropUnanswered()
}

// isComplete reports whether the server will send nothing more until the client sends again.
func (d *pendingResponses) isComplete() bool {
	return len(d.messages) == 0 || d.copying && len(d.messages) == 1
}

// dropUnanswered removes the leading messages to which the server sends no response.
func (d *pendingResponses) dropUnanswered() {
	for d.copying && len(d.messages) > 1 {
		switch d.messages[1].typ {
		case wire.CopyDone, wire.CopyFail:
			d.copying = false // the response to the COPY statement comes next
		case wire.CopyData, wire.Flush, wire.Sync:
		default:
			return // any other message ends the COPY and the session
		}
		d.messages = append(d.messages[:1:1], d.messages[2:]...)
	}
	for !d.copying && len(d.messages) > 0 {
		typ := d.messages[0].typ
		switch {
		case typ == wire.CopyData, typ == wire.CopyDone, typ == wire.CopyFail, typ == wire.Flush:
		case d.skipping && typ != wire.Sync:
		default:
			return
		}
		d.messages = d.messages[1:]
	}
}

// observe updates the pending messages for a server message of the given type.
func (d *pendingResponses) observe(typ byte) {
	if len(d.messages) == 0 {
		return
	}
	head := d.messages[0].typ
	simple := head == wire.Query || head == wire.FunctionCall
	switch typ {
	case wire.ReadyForQuery:
		d.copying, d.skipping = false, false
		d.pop()
	case wire.ErrorResponse:
		d.copying = false
		if !simple {
			d.skipping = true
		}
	case wire.CopyInResponse:
		d.copying = true
	case wire.ParseComplete, wire.BindComplete, wire.CloseComplete, wire.NoData, wire.PortalSuspended:
		d.pop()
	case wire.RowDescription:
		if head == wire.Describe {
			d.pop()
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		if head == wire.Execute {
			d.pop()
		}
	}
	d.dropUnanswered()
}

func (d *pendingResponses) pop() { d.messages = d.messages[1:] }
