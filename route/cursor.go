package route

import (
	"bytes"
	"math"
	"strconv"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// CursorVerb is the kind of a CursorCommand.
type CursorVerb uint8

// The commands that ParseCursorCommand recognizes.
const (
	CursorDeclare CursorVerb = iota + 1 // DECLARE ... WITH HOLD, in text format
	CursorFetch                         // FETCH of one or more rows forward
	CursorClose                         // CLOSE of one cursor
)

// CursorCommand is a command on a holdable cursor.
type CursorCommand struct {
	Verb CursorVerb
	Name string
	Rows int // the row count of FETCH; math.MaxInt32 for ALL

	// Start, Query and Parameters describe a DECLARE: the byte offset of the command, the byte
	// offset of its query, and whether the query has parameters such as $1.
	Start, Query int
	Parameters   bool
}

// ParseCursorCommand parses a single DECLARE ... WITH HOLD, FETCH or CLOSE statement, in the forms
// that drivers send. It does not check the query of DECLARE. standard_conforming_strings must be
// on.
func ParseCursorCommand(sql []byte) (command CursorCommand, ok bool) {
	w := acquireCommandParser(sql)
	defer releaseCommandParser(w)
	command.Start = int(w.cur.From)
	switch {
	case w.accept("declare"):
		command.Verb = CursorDeclare
		ok = w.readCursorName(&command) && w.readWithHoldCursorQuery(&command)
	case w.accept("fetch"):
		command.Verb, command.Rows = CursorFetch, w.readFetchCount()
		ok = command.Rows > 0 && (w.accept("from") || w.accept("in")) && w.readCursorName(&command)
	case w.accept("close"):
		command.Verb = CursorClose
		ok = w.readCursorName(&command)
	}
	for w.cur.Kind == lex.TSemicolon {
		w.advance()
	}
	return command, ok && w.cur.Kind == lex.TEnd
}

// accept consumes the current token if it is the given word, and reports whether it was.
func (w *sqlClassifier) accept(word string) bool {
	if !w.currentTokenIsOneOf(word) {
		return false
	}
	w.advance()
	return true
}

// readCursorName reads the name of a cursor, and reports whether it is acceptable. It rejects names
// that the server would truncate, and unquoted keywords that may not be valid as a name.
func (w *sqlClassifier) readCursorName(command *CursorCommand) bool {
	bare := w.cur.Kind == lex.TWord && w.cur.Word == lex.WNone &&
		!w.currentTokenIsOneOf("collation", "concurrently", "current_schema", "freeze", "isnull", "notnull", "similar", "system_user", "verbose")
	if !bare && w.cur.Kind != lex.TQuoted || len(bytes.Trim(w.text(w.cur), `"`)) > lex.MaxName {
		return false
	}
	command.Name = string(w.foldedName(w.cur))
	w.advance()
	return command.Name != ""
}

// readFetchCount reads the direction of FETCH and returns the number of rows. It returns 0 for a
// count that is not a valid integer.
func (w *sqlClassifier) readFetchCount() int {
	if w.accept("next") {
		return 1
	}
	w.accept("forward")
	switch {
	case w.accept("all"):
		return math.MaxInt32
	case w.cur.Kind == lex.TNumber:
		rows, err := strconv.ParseInt(string(w.text(w.cur)), 10, 32)
		if w.advance(); err != nil {
			return 0
		}
		return int(rows)
	}
	return 1
}

// readWithHoldCursorQuery reads DECLARE from after the name to the end of the statement.
func (w *sqlClassifier) readWithHoldCursorQuery(command *CursorCommand) bool {
	if no := w.accept("no"); !w.accept("scroll") && no {
		return false
	}
	if !w.accept("cursor") || !w.accept("with") || !w.accept("hold") || !w.accept("for") {
		return false
	}
	command.Query = int(w.cur.From)
	if w.cur.Kind != lex.TOpen && !w.currentTokenIsOneOf("select", "with", "values", "table") {
		return false
	}
	for ; w.cur.Kind != lex.TSemicolon && w.cur.Kind != lex.TEnd && w.cur.Kind != lex.TBad; w.advance() {
		command.Parameters = command.Parameters || w.cur.Kind == lex.TParam
	}
	return true
}
