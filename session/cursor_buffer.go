package session

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PostgreSQL computes all rows of a cursor that is declared WITH HOLD outside a transaction before
// it responds. Django declares one for each QuerySet.iterator(). If the query is a read and its
// result is small, the proxy runs it like any read, buffers the rows, and responds to FETCH and
// CLOSE itself. Such a cursor needs no connection, and survives the loss of the follower.
//
// Reads cannot access a cursor, so they run as usual. Before any other batch, the cursor is
// declared on the leader over the buffered rows and moved to its position. From then on it is an
// ordinary cursor, which pins the session. So a buffered cursor never exists in a transaction.

const (
	maxCursorRows  = 10_000
	maxCursorBytes = 1 << 20 // total for all buffered cursors of a session
	maxCursors     = 16
)

// bufferedCursor is a WITH HOLD cursor whose rows are stored in the proxy.
type bufferedCursor struct {
	name        string
	declaration string        // the part of the DECLARE command that precedes the query
	description []byte        // the RowDescription message
	rows        [][]byte      // DataRow messages
	size        int           // total size of rows in bytes
	position    int           // rows fetched, plus 1 once FETCH has gone past the last one
	route       routeDecision // how the cursor's query was routed
}

// mayUseBufferedCursor reports whether the batch may declare or use a cursor whose rows are stored
// in the proxy.
func (s *session) mayUseBufferedCursor(b *request.Batch) bool {
	return (len(s.cursors) > 0 || b.Class.Opens && b.Class.Kind != route.Read) && s.relay.Capture == nil
}

// serveBufferedCursor responds to a batch that declares, describes, fetches from or closes a cursor
// whose rows are stored in the proxy. For any other batch it returns false; if that batch could use
// the stored cursors, they are first recreated on the leader.
func (s *session) serveBufferedCursor(b *request.Batch) (served bool, err error) {
	s.startRequestTimer()
	if c := s.findCursorBeingDescribed(); c != nil {
		return true, s.sendCursorResponse(func(p []byte) []byte { return append(p, c.description...) })
	}
	if request, ok := s.parseCursorRequest(b); ok {
		i := slices.IndexFunc(s.cursors, func(c *bufferedCursor) bool { return c.name == request.Name })
		switch {
		case request.Verb == route.CursorDeclare && i < 0:
			if served, err = s.declareBufferedCursor(b, &request); served || err != nil {
				return served, err
			}
		case request.Verb == route.CursorFetch && i >= 0:
			return true, s.fetchBufferedCursor(s.cursors[i], &request)
		case request.Verb == route.CursorClose && i >= 0:
			s.lastRoute = s.cursors[i].route
			s.cursors = slices.Delete(s.cursors, i, i+1)
			return true, s.respondToCursorRequest(&request, nil, nil, "CLOSE CURSOR")
		}
	}
	for len(s.cursors) > 0 && s.batchMayAccessCursors(b) {
		if err := s.moveCursorToLeader(s.cursors[0]); err != nil {
			return false, err
		}
		s.cursors = slices.Delete(s.cursors, 0, 1)
	}
	return false, nil
}

// batchMayAccessCursors reports whether the batch may use a cursor, or may change how a cursor's rows are
// sent.
func (s *session) batchMayAccessCursors(b *request.Batch) bool {
	if !b.Complete || b.NumStatements > 0 && (!sqltext.IsRead(b.Class.Kind) || b.Class.RunsUserCode()) {
		return true
	}
	for i := range s.req.Steps {
		st := &s.req.Steps[i]
		switch body := s.req.StepBody(st); {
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
func (s *session) findCursorBeingDescribed() *bufferedCursor {
	steps := s.req.Steps
	if len(steps) != 2 || steps[0].Type != wire.Describe || steps[0].TargetType != 'P' || steps[0].Form == exchange.FormMalformed || steps[1].Type != wire.Sync || steps[1].Size != wire.HeaderLen {
		return nil
	}
	name, _, _ := wire.CString(s.req.StepBody(&steps[0])[1:])
	for _, c := range s.cursors {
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
func (s *session) parseCursorRequest(b *request.Batch) (r cursorRequest, ok bool) {
	if b.Class.Reason != route.ReasonCursor || s.settings.Syntax != sqltext.DefaultSyntax {
		return r, false
	}
	typ, body, rest := request.CutMessage(s.front.In.Bytes()[:b.Size])
	switch {
	case typ == wire.Query:
		r.text, rest, _ = wire.CString(body)
		r.paramTypes, r.bindTail, r.wantsDescription = make([]byte, 2), make([]byte, 6), true
		ok = len(rest) == 0
	case typ == wire.Parse && bytes.HasPrefix(body, []byte{0}):
		r.text, r.paramTypes, _ = wire.CString(body[1:])
		typ, body, rest = request.CutMessage(rest)
		r.bindTail, ok = bytes.CutPrefix(body, []byte{0, 0})
		r.stmt, r.wantsDescription = s.req.Steps[0].Stmt, string(rest) == request.DescribePortalMessage+request.ExecuteSyncMessages
		ok = ok && typ == wire.Bind && (r.wantsDescription || string(rest) == request.ExecuteSyncMessages) && requestsTextFormat(r.bindTail)
	}
	if !ok || r.stmt != nil && !s.settings.IsWellFormedParse(r.stmt.Body) || !s.settings.IsValidlyEncoded(r.text) {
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
func (s *session) declareBufferedCursor(b *request.Batch, r *cursorRequest) (served bool, err error) {
	bytesLeft := maxCursorBytes
	for _, c := range s.cursors {
		bytesLeft -= c.size
	}
	query := slices.Concat(r.text[:r.Start], r.text[r.Query:]) // keep a leading comment, which may contain a hint
	class := route.Classify(query, true, s.db.Catalog())
	if s.db.Catalog().ApplyParameterTypes(&class, r.paramTypes); class.Kind != route.Read || !s.mayBufferCursor(b) {
		return false, nil
	}
	messages := wire.AppendParse(nil, "", slices.Concat(query, []byte{0}, r.paramTypes))
	messages = append(wire.AppendBindHead(messages, nil, "", len(r.bindTail)), r.bindTail...)
	messages = append(messages, request.DescribePortalMessage+"E\x00\x00\x00\x09\x00"...)
	messages = wire.AppendEmpty(binary.BigEndian.AppendUint32(messages, maxCursorRows), wire.Sync)
	result, err := s.runAndCaptureResponse(messages, bytesLeft)
	switch {
	case err != nil:
		return false, err
	case result.err != nil && s.waiter.Cancelled:
		return false, result.err
	case result.err != nil: // declare the cursor on the leader instead, where it may succeed: for example, statement_timeout does not limit a holdable cursor
		return false, nil
	case !result.complete || !columnTypesRoundTripAsText(result.description):
		s.noCursorBuffering = true // stop buffering cursors, or each large cursor query of this session would run twice
		return false, nil
	}
	s.cursors = append(s.cursors, &bufferedCursor{
		name: r.Name, declaration: string(r.text[r.Start:r.Query]),
		description: result.description, rows: result.rows, size: result.size, route: s.lastRoute,
	})
	s.front.Out.AppendMessage(s.held.Conn, func(p []byte) []byte { return append(p, result.notices...) })
	return true, s.respondToCursorRequest(r, nil, nil, "DECLARE CURSOR")
}

// mayBufferCursor reports whether the proxy may buffer a cursor's rows for this session. That
// requires that the session's reads may go to followers, and that each value survives conversion to
// text and back.
func (s *session) mayBufferCursor(b *request.Batch) bool {
	style, _ := s.settings.LastReported("datestyle")
	return !s.txn.IsOpen() && s.held.Conn == nil && s.poolMode == ModeTransaction && !s.readOnly &&
		s.policy.Session.Level != placement.LevelLeader && !s.policy.Session.Advise && !s.noCursorBuffering && b.ShownVariables == nil &&
		len(s.cursors) < maxCursors && strings.HasPrefix(style, "ISO")
}

func (s *session) fetchBufferedCursor(c *bufferedCursor, r *cursorRequest) error {
	rows := c.rows[min(c.position, len(c.rows)):]
	if r.Rows <= len(rows) {
		rows = rows[:r.Rows]
		c.position += r.Rows
	} else {
		c.position = len(c.rows) + 1
	}
	s.lastRoute = c.route
	return s.respondToCursorRequest(r, c.description, rows, "FETCH "+strconv.Itoa(len(rows)))
}

// respondToCursorRequest sends the response that a server would send. description is nil if the
// command returns no rows.
func (s *session) respondToCursorRequest(r *cursorRequest, description []byte, rows [][]byte, tag string) error {
	s.statements.Remember("", r.stmt) // a Query drops the unnamed statement, and a Parse replaces it
	return s.sendCursorResponse(func(p []byte) []byte {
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

func (s *session) sendCursorResponse(appendResponse func([]byte) []byte) error {
	s.req.ConsumeBatch(&s.front.In)
	s.front.Out.AppendMessage(s.held.Conn, appendResponse)
	return s.relay.SendReadyForQuery()
}

// moveCursorToLeader recreates on the leader a cursor whose rows are stored in the proxy.
func (s *session) moveCursorToLeader(c *bufferedCursor) error {
	result, err := s.runAndCaptureResponse(c.appendRecreateMessages(nil), 0)
	if err == nil && result.err != nil {
		return result.err
	}
	return err
}
