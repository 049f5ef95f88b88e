package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/wire"
)

// capturedResponse receives the answer to a batch that the proxy runs as if the client had sent it.
type capturedResponse struct {
	description []byte   // the RowDescription message
	rows        [][]byte // DataRow messages
	size        int      // of those
	complete    bool     // the statement has run to its end, and no row was dropped
	notices     []byte   // NoticeResponse messages
	err         *wire.Error

	limit         int    // of size, and of the notices
	dropped       bool   // a message did not fit
	asyncMessages []byte // messages about the session, which the client gets in any case
	partial       []byte // the beginning of a message
	bytesToSkip   int    // bytes of a dropped message that are still to come
}

// runCaptured serves a complete batch of the proxy's own like one of the client's, with routing,
// retries and pins, and returns its answer. The client's gathered batch waits. The session must be
// outside a transaction.
func (s *session) runCaptured(request []byte, limit int) (*capturedResponse, error) {
	result := &capturedResponse{limit: limit}
	in, savedCycle, unnamed := s.clientIn, s.cycle, s.unnamed
	s.clientIn, s.cycle, s.unnamed, s.capture = wire.Buffer{}, cycle{}, nil, result
	defer func() {
		s.cycle.releaseBuffers(s.loopState)
		s.clientIn, s.cycle, s.unnamed, s.capture = in, savedCycle, unnamed, nil
		s.clientOut.appendMessage(s.serverConn, func(p []byte) []byte { return append(p, result.asyncMessages...) })
	}()
	s.clientIn.Attach(request)
	s.clientIn.Filled(len(request))
	return result, s.serveNextBatch()
}

// write takes the next bytes of the answer.
func (c *capturedResponse) write(data []byte) {
	skipped := min(c.bytesToSkip, len(data))
	c.bytesToSkip -= skipped
	data = append(c.partial, data[skipped:]...)
	for {
		typ, size, ok, _ := wire.Header(data) // scan has checked the framing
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
		c.err = &wire.Error{
			Code: string(wire.Field(msg, 'C')), Message: string(wire.Field(msg, 'M')),
			Detail: string(wire.Field(msg, 'D')), Hint: string(wire.Field(msg, 'H')),
		}
	}
}
