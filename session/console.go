package session

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The console is a session without a server. What it is asked goes, off the loop, to a function that
// the configuration gives, and comes back as rows of text. In the proxy that is admin's, whose tables
// answer GET /show/NAME, too.

// Console is a database that is none: what operators ask there the proxy itself
// answers.
type Console struct {
	Database string
	Version  string                                                              // that clients are told
	Admits   func(user string) bool                                              // whether a user may connect
	Run      func(ctx context.Context, user, statements string) ([]Table, error) // may take its time; a *wire.Error says what to tell
}

// Table is the answer to one statement of the console.
type Table struct {
	Columns []string // nil: there are no rows to be
	Types   []uint32 // of the columns, by PostgreSQL's numbers; nil: text
	Rows    [][]string
	Tag     string
	Notices []string // to be told before that
}

// startupParams are what drivers expect to be told of a server.
func (c *Console) startupParams() map[string]string {
	return map[string]string{
		"server_version": c.Version, "server_encoding": "UTF8", "client_encoding": "UTF8", "DateStyle": "ISO, MDY",
		"TimeZone": "UTC", "integer_datetimes": "on", "standard_conforming_strings": "on", "is_superuser": "off",
	}
}

// serveConsole serves an operator until they leave. It returns an error always, which
// ends the session. Its task runs as long as the session does: operators are few.
func (s *session) serveConsole(startup wire.Startup) error {
	c := s.srv.options().Console
	if !c.Admits(startup.User) {
		return &wire.Error{
			Code: sqlstate.InvalidAuthorization, Message: `user "` + startup.User + `" may not use the console`,
			Hint: "The proxy's console.users lists who may.",
		}
	}
	s.dedicatedTask = true // as for closing it
	s.connSpec = &connSpec{login: backend.Login{Database: startup.Database, User: startup.User}}
	if err := s.srv.registerSession(s, Policy{}, startup.Version >= wire.Version32); err != nil {
		return err
	}
	s.logConnect()
	if _, err := s.client.Write(s.appendLoginResponse(nil, newServerGreeting(c.startupParams()).forClient(nil))); err != nil {
		return errSessionEnded
	}
	for {
		typ, size, err := s.readConsoleMessage()
		if err != nil {
			return err
		}
		var response []byte
		if size <= s.clientIn.Len() {
			response, err = s.handleConsoleMessage(c, typ, wire.Body(s.clientIn.Bytes()[:size]))
			s.clientIn.Consume(size)
		} else {
			response, err = s.rejectConsoleMessage(typ, errConsoleQueryTooLong), s.skipConsoleMessage(size)
		}
		if err != nil {
			return err
		}
		if _, err := s.client.Write(response); err != nil {
			return errSessionEnded
		}
	}
}

// readConsoleMessage awaits the next message: its type and its size with all of it in the
// buffer, or, if it does not fit there, with less.
func (s *session) readConsoleMessage() (typ byte, size int, err error) {
	for {
		typ, size, ok, err := wire.Header(s.clientIn.Bytes())
		if err != nil || ok && (size > BufferSize || s.clientIn.Len() >= size) {
			return typ, size, err
		}
		if err := s.readConsoleInput(); err != nil {
			return 0, 0, err
		}
	}
}

// readConsoleInput reads more of what the client sends.
func (s *session) readConsoleInput() error {
	for !s.client.Readable() {
		switch {
		case s.srv.closing.Load():
			return errProxyShuttingDown
		case s.terminated:
			return errTerminated
		}
		s.task.Wait(noDeadline, reactor.Interest{Conn: s.client})
	}
	return s.readClient()
}

// skipConsoleMessage reads a message of that size past.
func (s *session) skipConsoleMessage(size int) error {
	for {
		n := min(size, s.clientIn.Len())
		s.clientIn.Consume(n)
		if size -= n; size == 0 {
			return nil
		}
		if err := s.readConsoleInput(); err != nil {
			return err
		}
	}
}

// handleConsoleMessage answers one message. The extended protocol is refused as in PgBouncer's
// console: an error, and then nothing until Sync, where s.aborted stands for it.
func (s *session) handleConsoleMessage(c *Console, typ byte, body []byte) (response []byte, err error) {
	switch typ {
	case wire.Terminate:
		return nil, errSessionEnded
	case wire.Query:
		text, _, ok := wire.CString(body)
		if !ok {
			return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid string in message"}
		}
		return s.handleConsoleQuery(c, string(text)), nil
	case wire.Sync:
		s.txnLost = false
		return wire.AppendReadyForQuery(nil, wire.Idle), nil
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close, wire.FunctionCall:
		return s.rejectConsoleMessage(typ, errConsoleSimpleOnly), nil
	case wire.Flush, wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil, nil
	default:
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid frontend message type"}
	}
}

// rejectConsoleMessage answers a message that is not taken: an error to those that are
// answered, once until Sync to those of the extended protocol.
func (s *session) rejectConsoleMessage(typ byte, reason *wire.Error) []byte {
	switch typ {
	case wire.Query, wire.FunctionCall:
		return wire.AppendReadyForQuery(reason.Append(nil), wire.Idle)
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close:
		if s.txnLost {
			return nil
		}
		s.txnLost = true
		return reason.Append(nil)
	default:
		return nil
	}
}

var errConsoleQueryTooLong = &wire.Error{Code: sqlstate.ProgramLimitExceeded, Message: "the statement is too long for the console"}

var errConsoleSimpleOnly = &wire.Error{
	Code: sqlstate.FeatureNotSupported, Message: "the console takes simple queries only, no prepared ones",
	Hint: "Use psql, or tell the driver to use the simple query protocol.",
}

// runConsoleCommand has the console do what it is asked to, off the loop, and tells it to stop when
// the client cancels that, or leaves.
func (s *session) runConsoleCommand(c *Console, text string) (tables []Table, err error) {
	ctx, stop := context.WithCancel(s.srv.ctx)
	defer stop()
	var done atomic.Bool
	user, waker := s.connSpec.login.User, s.waker()
	s.cancelled = false
	s.srv.background.Add(1)
	go func() { // ends when the console has answered, soon after ctx has ended; Server.Close waits for it
		defer s.srv.background.Done()
		defer waker.Wake()
		defer done.Store(true)
		tables, err = c.Run(ctx, user, text)
	}()
	for !done.Load() {
		s.task.Wait(noDeadline)
		if s.cancelled || s.terminated || s.client.HungUp() || s.srv.closing.Load() {
			stop()
		}
	}
	return tables, err
}

// handleConsoleQuery answers the statements of one Query: all up to the first that fails.
func (s *session) handleConsoleQuery(c *Console, text string) (response []byte) {
	tables, err := s.runConsoleCommand(c, text)
	for _, t := range tables {
		if t.Columns != nil {
			response = wire.AppendRowDescription(response, t.Columns, t.Types...)
		}
		for _, row := range t.Rows {
			response = wire.AppendDataRow(response, row...)
		}
		for _, text := range t.Notices {
			response = (&wire.Error{Severity: "NOTICE", Code: sqlstate.SuccessfulCompletion, Message: text}).AppendNotice(response)
		}
		response = wire.AppendCommandComplete(response, t.Tag)
	}
	var clientErr *wire.Error
	switch {
	case errors.As(err, &clientErr):
		response = clientErr.Append(response)
	case err != nil:
		clientErr = &wire.Error{Code: sqlstate.InternalError, Message: err.Error()}
		response = clientErr.Append(response)
	case len(tables) == 0:
		response = wire.AppendEmpty(response, wire.EmptyQueryResponse)
	}
	return wire.AppendReadyForQuery(response, wire.Idle)
}
