package cursor

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/wire"
)

// capturedResponse collects the response to a batch that the proxy runs as if the client had sent
// it.
type capturedResponse struct {
	description []byte   // the RowDescription message
	rows        [][]byte // DataRow messages
	size        int      // total size of rows in bytes
	complete    bool     // the statement completed, and no message was dropped
	notices     []byte   // NoticeResponse messages
	err         *wire.Error

	limit         int    // maximum bytes of rows, and separately of notices
	dropped       bool   // a message exceeded the limit
	asyncMessages []byte // ParameterStatus and NotificationResponse messages, always sent to the client
	partial       []byte // the start of a message whose remaining bytes have not arrived yet
	bytesToSkip   int    // bytes of a dropped message that are still to come
}

// runAndCaptureResponse runs a batch that the proxy has built as if the client had sent it, with
// the usual routing, retries and pinning. It returns the response instead of sending it to the
// client. The client's current batch is saved and restored. The session must be outside a
// transaction.
func (v *server) runAndCaptureResponse(messages []byte, limit int) (*capturedResponse, error) {
	result := &capturedResponse{limit: limit}
	in, savedCycle, unnamed := v.relay.Client.In, v.relay.Request.Replace(request.Cycle{}), v.relay.Statements.Unnamed
	v.relay.Client.In, v.relay.Statements.Unnamed, v.relay.Capture = wire.Buffer{}, nil, result
	defer func() {
		v.relay.Request.ReleaseBuffers(v.relay.Request.Loop)
		v.relay.Request.Replace(savedCycle)
		v.relay.Client.In, v.relay.Statements.Unnamed, v.relay.Capture = in, unnamed, nil
		v.relay.Client.Out.AppendMessage(v.relay.Held.Conn, func(p []byte) []byte { return append(p, result.asyncMessages...) })
	}()
	v.relay.Client.In.Attach(messages)
	v.relay.Client.In.Filled(len(messages))
	return result, v.session.ServeNextBatch()
}

// Write consumes the next bytes of the response, which may end in the middle of a message.
func (c *capturedResponse) Write(data []byte) {
	skipped := min(c.bytesToSkip, len(data))
	c.bytesToSkip -= skipped
	data = append(c.partial, data[skipped:]...)
	for {
		typ, size, ok, _ := wire.Header(data) // the message lengths were validated when they were read from the server
		switch {
		case ok && (typ == wire.DataRow && c.size+size > c.limit || typ == wire.NoticeResponse && len(c.notices)+size > c.limit):
			c.dropped, c.bytesToSkip = true, max(size-len(data), 0)
		case ok && size <= len(data):
			c.addMessage(typ, slices.Clone(data[:size]))
		default:
			c.partial = append(c.partial[:0], data...)
			return
		}
		data = data[min(size, len(data)):]
	}
}

func (c *capturedResponse) addMessage(typ byte, msg []byte) {
	switch typ {
	case wire.RowDescription:
		c.description = msg
	case wire.DataRow:
		c.rows, c.size = append(c.rows, msg), c.size+len(msg)
	case wire.CommandComplete:
		c.complete = !c.dropped
	case wire.NoticeResponse:
		c.notices = append(c.notices, msg...)
	case wire.ParameterStatus, wire.NotificationResponse:
		c.asyncMessages = append(c.asyncMessages, msg...)
	case wire.ErrorResponse:
		c.err = wire.DecodeError(msg)
	}
}
