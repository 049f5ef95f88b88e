package route

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// SignalCall is a statement that only calls pg_cancel_backend or pg_terminate_backend.
type SignalCall struct {
	Terminate bool
	PID       uint32 // the argument; 0 if it is the parameter $1
}

// ParseSignalCall parses a single SELECT that only calls pg_cancel_backend or pg_terminate_backend,
// with a positive constant or $1 as the only argument. standard_conforming_strings must be on.
func ParseSignalCall(sql []byte) (call SignalCall, ok bool) {
	w := acquireCommandParser(sql)
	defer releaseCommandParser(w)
	if !w.accept("select") || w.accept("pg_catalog") && !w.acceptKind(lex.TDot) {
		return call, false
	}
	call.Terminate = w.accept("pg_terminate_backend")
	if !call.Terminate && !w.accept("pg_cancel_backend") || !w.acceptKind(lex.TOpen) || !w.readBackendPIDArgument(&call) || !w.acceptKind(lex.TClose) {
		return call, false
	}
	if w.accept("as") && !w.acceptKind(lex.TWord) && !w.acceptKind(lex.TQuoted) {
		return call, false
	}
	for w.acceptKind(lex.TSemicolon) {
	}
	return call, w.cur.Kind == lex.TEnd
}

// readBackendPIDArgument reads a number, a quoted number or $1, with an optional cast to integer.
func (w *sqlClassifier) readBackendPIDArgument(call *SignalCall) bool {
	switch text := w.text(w.cur); {
	case w.cur.Kind == lex.TParam && string(text) == "$1":
	case w.cur.Kind == lex.TNumber, w.cur.Kind == lex.TString:
		pid, err := strconv.ParseUint(string(bytes.Trim(text, "'")), 10, 31)
		if err != nil || pid == 0 {
			return false
		}
		call.PID = uint32(pid)
	default:
		return false
	}
	w.advance()
	return !w.acceptKind(lex.TCast) || w.accept("int") || w.accept("int4") || w.accept("integer")
}

// acceptKind consumes the current token if it is of the given kind, and reports whether it was.
func (w *sqlClassifier) acceptKind(kind lex.Kind) bool {
	if w.cur.Kind != kind {
		return false
	}
	w.advance()
	return true
}
