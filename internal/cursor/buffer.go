package cursor

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Session is what a Buffer asks of its session.
type Session interface {
	MayBufferCursor() bool
	StopBufferingCursors()
	ServeNextBatch() error // reads a batch from the client's buffer, and serves it
	// LastRoute and SetLastRoute let SHOW lsnproxy.node tell where the query of a cursor has run.
	LastRoute() any
	SetLastRoute(any)
}

// Buffer holds the buffered cursors of one session. The zero value is empty.
type Buffer struct {
	cursors []*bufferedCursor
}

// IsEmpty reports whether there is no buffered cursor.
func (f *Buffer) IsEmpty() bool { return len(f.cursors) == 0 }

// MayServe reports whether the batch may declare or use a buffered cursor.
func (f *Buffer) MayServe(b *request.Batch) bool {
	return !f.IsEmpty() || b.Class.Opens && b.Class.Kind != route.Read
}

// Serve responds to a batch that declares, describes, fetches from or closes a buffered cursor. For any other batch it returns
// false; if that batch could use the buffered cursors, they are first recreated on the leader.
func (f *Buffer) Serve(r *relay.Relay, s Session, b *request.Batch) (served bool, err error) {
	v := server{f, r, s}
	return v.serve(b)
}

// server serves one batch.
type server struct {
	*Buffer
	relay   *relay.Relay
	session Session
}

// hasRoom reports whether the rows of another cursor may be buffered. Each value must survive conversion to text and back.
func (v *server) hasRoom(b *request.Batch) bool {
	style, _ := v.relay.Settings.LastReported("datestyle")
	return v.session.MayBufferCursor() && b.ShownVariables == nil && len(v.cursors) < maxCursors && strings.HasPrefix(style, "ISO")
}

const (
	maxCursorRows  = 10_000
	maxCursorBytes = 1 << 20 // total for all buffered cursors of a session
	maxCursors     = 16
)

// bufferedCursor is a WITH HOLD cursor whose rows are stored in the proxy.
type bufferedCursor struct {
	name        string
	declaration string   // the part of the DECLARE command that precedes the query
	description []byte   // the RowDescription message
	rows        [][]byte // DataRow messages
	size        int      // total size of rows in bytes
	position    int      // rows fetched, plus 1 once FETCH has gone past the last one
	route       any      // the result of Session.LastRoute after the cursor's query
}

func (v *server) serve(b *request.Batch) (served bool, err error) {
	if c := v.findCursorBeingDescribed(); c != nil {
		return true, v.sendCursorResponse(func(p []byte) []byte { return append(p, c.description...) })
	}
	if request, ok := v.parseCursorRequest(b); ok {
		i := slices.IndexFunc(v.cursors, func(c *bufferedCursor) bool { return c.name == request.Name })
		switch {
		case request.Verb == route.CursorDeclare && i < 0:
			if served, err = v.declareBufferedCursor(b, &request); served || err != nil {
				return served, err
			}
		case request.Verb == route.CursorFetch && i >= 0:
			return true, v.fetchBufferedCursor(v.cursors[i], &request)
		case request.Verb == route.CursorClose && i >= 0:
			v.session.SetLastRoute(v.cursors[i].route)
			v.cursors = slices.Delete(v.cursors, i, i+1)
			return true, v.respondToCursorRequest(&request, nil, nil, "CLOSE CURSOR")
		}
	}
	for len(v.cursors) > 0 && v.batchMayAccessCursors(b) {
		if err := v.moveCursorToLeader(v.cursors[0]); err != nil {
			return false, err
		}
		v.cursors = slices.Delete(v.cursors, 0, 1)
	}
	return false, nil
}

// batchMayAccessCursors reports whether the batch may use a cursor, or may change how a cursor's rows are
// sent.
func (v *server) batchMayAccessCursors(b *request.Batch) bool {
	if !b.Complete || b.NumStatements > 0 && (!sqltext.IsRead(b.Class.Kind) || b.Class.RunsUserCode()) {
		return true
	}
	for i := range v.relay.Request.Steps {
		st := &v.relay.Request.Steps[i]
		switch body := v.relay.Request.StepBody(st); {
		case st.Form == exchange.FormMalformed,
			(st.Type == wire.Bind || st.Type == wire.Execute) && !bytes.HasPrefix(body, []byte{0}),
			st.TargetType == 'P' && len(body) > 2:
			return true // a cursor is a named portal
		}
	}
	return false
}

// findCursorBeingDescribed returns the buffered cursor if the batch does nothing but describe it. psycopg
// sends such a batch after DECLARE.
func (v *server) findCursorBeingDescribed() *bufferedCursor {
	steps := v.relay.Request.Steps
	if len(steps) != 2 || steps[0].Type != wire.Describe || steps[0].TargetType != 'P' || steps[0].Form == exchange.FormMalformed || steps[1].Type != wire.Sync || steps[1].Size != wire.HeaderLen {
		return nil
	}
	name, _, _ := wire.CString(v.relay.Request.StepBody(&steps[0])[1:])
	for _, c := range v.cursors {
		if c.name == string(name) {
			return c
		}
	}
	return nil
}

// cursorRequest is a batch that runs one cursor command, with its result in text format.
type cursorRequest struct {
	route.CursorCommand
	text             []byte
	stmt             *prepared.Statement // the unnamed statement; nil for a Query
	paramTypes       []byte              // the part of the Parse message after the SQL text
	bindTail         []byte              // the part of the Bind message after the portal and statement names
	wantsDescription bool                // the client expects a RowDescription
}

// parseCursorRequest parses the current batch as a cursorRequest, and reports whether it is one.
func (v *server) parseCursorRequest(b *request.Batch) (r cursorRequest, ok bool) {
	if b.Class.Reason != route.ReasonCursor || v.relay.Settings.Syntax != sqltext.DefaultSyntax {
		return r, false
	}
	typ, body, rest := request.CutMessage(v.relay.Client.In.Bytes()[:b.Size])
	switch {
	case typ == wire.Query:
		r.text, rest, _ = wire.CString(body)
		r.paramTypes, r.bindTail, r.wantsDescription = make([]byte, 2), make([]byte, 6), true
		ok = len(rest) == 0
	case typ == wire.Parse && bytes.HasPrefix(body, []byte{0}):
		r.text, r.paramTypes, _ = wire.CString(body[1:])
		typ, body, rest = request.CutMessage(rest)
		r.bindTail, ok = bytes.CutPrefix(body, []byte{0, 0})
		r.stmt, r.wantsDescription = v.relay.Request.Steps[0].Stmt, string(rest) == request.DescribePortalMessage+request.ExecuteSyncMessages
		ok = ok && typ == wire.Bind && (r.wantsDescription || string(rest) == request.ExecuteSyncMessages) && requestsTextFormat(r.bindTail)
	}
	if !ok || r.stmt != nil && !v.relay.Settings.IsWellFormedParse(r.stmt.Body) || !v.relay.Settings.IsValidlyEncoded(r.text) {
		return r, false
	}
	r.CursorCommand, ok = route.ParseCursorCommand(r.text)
	if r.Verb == route.CursorDeclare {
		return r, ok && (r.stmt != nil || !r.Parameters)
	}
	return r, ok && string(r.paramTypes) == "\x00\x00" && bytes.HasPrefix(r.bindTail, make([]byte, 4)) // no parameters
}

// requestsTextFormat reports whether a Bind message is valid and requests all result columns in
// text format. The argument is the part of the message after the portal and statement names.
func requestsTextFormat(bind []byte) bool {
	if len(bind) < 2 || len(bind) < 2+2*int(binary.BigEndian.Uint16(bind)) {
		return false
	}
	_, formats, ok := parseValueList(bind[2+2*int(binary.BigEndian.Uint16(bind)):])
	return ok && (string(formats) == "\x00\x00" || string(formats) == "\x00\x01\x00\x00")
}

// declareBufferedCursor runs the query of a DECLARE command as an ordinary read, and stores the
// rows in the proxy. It returns false if the cursor must be declared on the leader instead.
func (v *server) declareBufferedCursor(b *request.Batch, r *cursorRequest) (served bool, err error) {
	bytesLeft := maxCursorBytes
	for _, c := range v.cursors {
		bytesLeft -= c.size
	}
	query := slices.Concat(r.text[:r.Start], r.text[r.Query:]) // keep a leading comment, which may contain a hint
	class := route.Classify(query, true, v.relay.Request.DB.Catalog())
	if v.relay.Request.DB.Catalog().ApplyParameterTypes(&class, r.paramTypes); class.Kind != route.Read || !v.hasRoom(b) {
		return false, nil
	}
	messages := wire.AppendParse(nil, "", slices.Concat(query, []byte{0}, r.paramTypes))
	messages = append(wire.AppendBindHead(messages, nil, "", len(r.bindTail)), r.bindTail...)
	messages = append(messages, request.DescribePortalMessage+"E\x00\x00\x00\x09\x00"...)
	messages = wire.AppendEmpty(binary.BigEndian.AppendUint32(messages, maxCursorRows), wire.Sync)
	result, err := v.runAndCaptureResponse(messages, bytesLeft)
	switch {
	case err != nil:
		return false, err
	case result.err != nil && v.relay.Client.Waiter.Cancelled:
		return false, result.err
	case result.err != nil: // declare the cursor on the leader instead, where it may succeed: for example, statement_timeout does not limit a holdable cursor
		return false, nil
	case !result.complete || !columnTypesRoundTripAsText(result.description):
		v.session.StopBufferingCursors() // or each large cursor query of this session would run twice
		return false, nil
	}
	v.cursors = append(v.cursors, &bufferedCursor{
		name: r.Name, declaration: string(r.text[r.Start:r.Query]),
		description: result.description, rows: result.rows, size: result.size, route: v.session.LastRoute(),
	})
	v.relay.Client.Out.AppendMessage(v.relay.Held.Conn, func(p []byte) []byte { return append(p, result.notices...) })
	return true, v.respondToCursorRequest(r, nil, nil, "DECLARE CURSOR")
}

func (v *server) fetchBufferedCursor(c *bufferedCursor, r *cursorRequest) error {
	rows := c.rows[min(c.position, len(c.rows)):]
	if r.Rows <= len(rows) {
		rows = rows[:r.Rows]
		c.position += r.Rows
	} else {
		c.position = len(c.rows) + 1
	}
	v.session.SetLastRoute(c.route)
	return v.respondToCursorRequest(r, c.description, rows, "FETCH "+strconv.Itoa(len(rows)))
}

// respondToCursorRequest sends the response that a server would send. description is nil if the
// command returns no rows.
func (v *server) respondToCursorRequest(r *cursorRequest, description []byte, rows [][]byte, tag string) error {
	v.relay.Statements.Remember("", r.stmt) // a Query drops the unnamed statement, and a Parse replaces it
	return v.sendCursorResponse(func(p []byte) []byte {
		if r.stmt != nil {
			p = wire.AppendEmpty(wire.AppendEmpty(p, wire.ParseComplete), wire.BindComplete)
			if r.wantsDescription && description == nil {
				p = wire.AppendEmpty(p, wire.NoData)
			}
		}
		if r.wantsDescription {
			p = append(p, description...)
		}
		for _, row := range rows {
			p = append(p, row...)
		}
		return wire.AppendCommandComplete(p, tag)
	})
}

func (v *server) sendCursorResponse(appendResponse func([]byte) []byte) error {
	v.relay.Request.ConsumeBatch(&v.relay.Client.In)
	v.relay.Client.Out.AppendMessage(v.relay.Held.Conn, appendResponse)
	return v.relay.SendReadyForQuery()
}

// moveCursorToLeader recreates on the leader a cursor whose rows are stored in the proxy.
func (v *server) moveCursorToLeader(c *bufferedCursor) error {
	result, err := v.runAndCaptureResponse(c.appendRecreateMessages(nil), 0)
	if err == nil && result.err != nil {
		return result.err
	}
	return err
}
