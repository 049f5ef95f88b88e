package session

import (
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The proxy answers the transaction commands of an optimistic transaction itself. It does so only for
// messages that a server would certainly accept. Anything else goes to a server, which reports the error.

// parseControl returns the gathered batch's BEGIN, COMMIT or ROLLBACK, if the proxy can answer it.
func (s *session) parseControl(b *batch) (route.Control, bool) {
	if !s.isPlainCommand(b) {
		return route.Control{}, false
	}
	return route.ParseControl([]byte(s.textOf()))
}

// isPlainCommand reports whether the gathered batch runs one statement once, in ASCII and without
// parameters. Close messages may come before it.
func (s *session) isPlainCommand(b *batch) bool {
	steps := s.cycle.steps
	if b.mixed || b.class.Multi || !b.complete && !b.leading {
		return false
	}
	take := func(typ byte) (st *step) {
		if len(steps) > 0 && steps[0].typ == typ && steps[0].form != formMalformed {
			st, steps = &steps[0], steps[1:]
		}
		return st
	}
	if query := take(wire.Query); query != nil {
		text, rest, ok := wire.CString(s.bodyOf(query))
		return ok && len(rest) == 0 && isASCII(text)
	}
	for st := take(wire.Close); st != nil; st = take(wire.Close) {
		if st.wants != 'S' && st.wants != 'P' || !isASCII(s.bodyOf(st)) {
			return false
		}
	}
	parse, bind, describe, execute, sync := take(wire.Parse), take(wire.Bind), take(wire.Describe), take(wire.Execute), take(wire.Sync)
	if len(steps) > 0 || bind == nil || bind.stmt == nil || execute == nil || sync != nil && sync.size != wire.HeaderLen ||
		parse != nil && (parse.form == formDuplicateName || parse.stmt != bind.stmt) || describe != nil && string(s.bodyOf(describe)) != "P\x00" {
		return false
	}
	portal, rest, _ := wire.CString(s.bodyOf(bind))
	name, values, _ := wire.CString(rest)
	run := s.bodyOf(execute)
	return len(portal) == 0 && isASCII(name) && hasNoValues(values) && len(run) == 5 && run[0] == 0 &&
		isASCII(bind.stmt.body) && string(bind.stmt.body[bind.stmt.end:]) == "\x00\x00\x00"
}

// hasNoValues reports whether the rest of a Bind message, after the names, has no parameters and at
// most one format code for parameters and for results.
func hasNoValues(rest []byte) bool {
	skipFormats := func() bool {
		switch {
		case len(rest) >= 2 && string(rest[:2]) == "\x00\x00":
			rest = rest[2:]
		case len(rest) >= 4 && string(rest[:3]) == "\x00\x01\x00" && rest[3] <= 1:
			rest = rest[4:]
		default:
			return false
		}
		return true
	}
	if !skipFormats() || len(rest) < 2 || rest[0]|rest[1] != 0 {
		return false
	}
	rest = rest[2:]
	return skipFormats() && len(rest) == 0
}

func isASCII(text []byte) bool {
	for _, c := range text {
		if c >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// endsWithBegin reports whether the messages gathered so far are a BEGIN that can be answered before
// the rest of the batch is read. Drivers send it with the first query, which is then placed by itself.
func (s *session) endsWithBegin(b *batch) bool {
	if b.class.Reason != route.ReasonTransaction || !s.cycle.runs || !s.mayDeferBegin(&b.class) || s.standing.Advise ||
		len(s.cursors) > 0 || b.class.Kind == route.Begin && !s.standing.Optimistic {
		return false
	}
	b.leading = true
	_, b.leading = s.parseControl(b)
	return b.leading
}

// answerControl answers a batch that isPlainCommand has accepted, and leaves the transaction in status.
func (s *session) answerControl(b *batch, tag string, status byte) error {
	c := &s.cycle
	if status == wire.Idle {
		s.optimistic, s.transcript, s.explained = false, transcript{}, nil
	} else {
		note := s.entryFor(&b.class)
		s.watchPortals(b)
		s.transcript.note(s, note)
	}
	reply := func(typ byte) { s.out.put(nil, func(p []byte) []byte { return wire.AppendEmpty(p, typ) }) }
	for i := range c.steps {
		switch st := &c.steps[i]; st.typ {
		case wire.Close:
			if reply(wire.CloseComplete); st.wants == 'S' {
				s.forget(st.name)
			}
		case wire.Parse:
			s.parsed(st)
			reply(wire.ParseComplete)
		case wire.Bind:
			reply(wire.BindComplete)
		case wire.Describe:
			reply(wire.NoData)
		case wire.Query:
			s.unnamed = nil // a Query ends the unnamed statement (exec_simple_query in tcop/postgres.c)
			fallthrough
		case wire.Execute:
			s.out.put(nil, func(p []byte) []byte { return wire.AppendCommandComplete(p, tag) })
		}
	}
	s.in.Consume(c.batch)
	c.head, c.batch = len(c.steps), 0
	if b.leading {
		s.status = status
		return s.flush()
	}
	return s.sayReady(status)
}
