package session

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A console session has no server connection. Its queries are passed, outside the event loop, to
// Console.Run, which returns rows of text. In the proxy, package admin supplies that function, and
// also serves the same tables at GET /show/NAME.

// Console configures the admin console, a virtual database whose commands the proxy itself
// executes.
type Console struct {
	Database string
	Version  string                                                              // reported to clients as server_version
	Admits   func(user string) bool                                              // reports whether a user may connect
	Run      func(ctx context.Context, user, statements string) ([]Table, error) // may block; a *wire.Error is sent to the client as it is
}

// Table is the result of one console command.
type Table struct {
	Columns []string // nil if the command returns no result set
	Types   []uint32 // type OID of each column; nil means that all are text
	Rows    [][]string
	Tag     string
	Notices []string // sent as NOTICE messages before the command tag
}

// startupParams returns the ParameterStatus values that drivers expect from a server.
func (c *Console) startupParams() map[string]string {
	return map[string]string{
		"server_version": c.Version, "server_encoding": "UTF8", "client_encoding": "UTF8", "DateStyle": "ISO, MDY",
		"TimeZone": "UTC", "integer_datetimes": "on", "standard_conforming_strings": "on", "is_superuser": "off",
	}
}

// serveConsole serves an admin console client until it disconnects. It always returns an error,
// which ends the session. Unlike an ordinary session, a console session keeps its task while idle,
// which is affordable because console clients are few.
func (s *session) serveConsole(startup wire.Startup) error {
	c := s.srv.options().Console
	if !c.Admits(startup.User) {
		return &wire.Error{
			Code: sqlstate.InvalidAuthorization, Message: `user "` + startup.User + `" may not use the console`,
			Hint: "Add the user to console.users in the proxy's configuration.",
		}
	}
	s.dedicatedTask = true // shutdown must wake this task to end it
	s.connSpec = &connSpec{login: backend.Login{Database: startup.Database, User: startup.User}}
	if err := s.srv.registerSession(s, Policy{}, startup.Version >= wire.Version32); err != nil {
		return err
	}
	s.logConnect()
	if _, err := s.client.Write(s.appendLoginResponse(nil, newServerGreeting(c.startupParams()).withStartupSettings(nil))); err != nil {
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

// readConsoleMessage waits for the next message and returns its type and size. The whole message is
// then in the input buffer, unless it is larger than BufferSize.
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

// readConsoleInput waits for input from the client and reads it. It fails if the proxy shuts down
// or the session is terminated.
func (s *session) readConsoleInput() error {
	for !s.client.Readable() {
		switch {
		case s.srv.closing.Load():
			return errProxyShuttingDown
		case s.terminated:
			return errTerminated
		}
		s.waiter.Park(wait.Forever, reactor.Interest{Conn: s.client})
	}
	return s.readClient()
}

// skipConsoleMessage reads and discards a message of the given size.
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

// handleConsoleMessage returns the response to one message. The extended protocol is rejected as in
// PgBouncer's console: the client gets one error, and then no response until Sync.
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
		s.cycle.AwaitingSync = false
		return wire.AppendReadyForQuery(nil, wire.Idle), nil
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close, wire.FunctionCall:
		return s.rejectConsoleMessage(typ, errConsoleSimpleOnly), nil
	case wire.Flush, wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil, nil
	default:
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid frontend message type"}
	}
}

// rejectConsoleMessage returns the response to a rejected message. A Query or FunctionCall gets the
// error and ReadyForQuery. Extended-protocol messages get the error only once until the next Sync.
func (s *session) rejectConsoleMessage(typ byte, reason *wire.Error) []byte {
	switch typ {
	case wire.Query, wire.FunctionCall:
		return wire.AppendReadyForQuery(reason.Append(nil), wire.Idle)
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close:
		if s.cycle.AwaitingSync {
			return nil
		}
		s.cycle.AwaitingSync = true
		return reason.Append(nil)
	default:
		return nil
	}
}

var errConsoleQueryTooLong = &wire.Error{Code: sqlstate.ProgramLimitExceeded, Message: "statement is too long for the console"}

var errConsoleSimpleOnly = &wire.Error{
	Code: sqlstate.FeatureNotSupported, Message: "extended query protocol is not supported by the console",
	Hint: "Use psql, or configure the driver to use the simple query protocol.",
}

// runConsoleCommand calls c.Run outside the event loop and waits for the result. It cancels the
// call's context if the client cancels or disconnects, or the proxy shuts down.
func (s *session) runConsoleCommand(c *Console, text string) (tables []Table, err error) {
	ctx, stop := context.WithCancel(s.srv.ctx)
	defer stop()
	var done atomic.Bool
	user, waker := s.connSpec.login.User, s.waiter.Waker()
	s.waiter.Cancelled = false
	s.srv.background.Add(1)
	go func() { // ends when c.Run returns, soon after ctx ends; Server.Close waits for it
		defer s.srv.background.Done()
		defer waker.Wake()
		defer done.Store(true)
		tables, err = c.Run(ctx, user, text)
	}()
	for !done.Load() {
		s.waiter.Park(wait.Forever)
		if s.waiter.Cancelled || s.terminated || s.client.HungUp() || s.srv.closing.Load() {
			stop()
		}
	}
	return tables, err
}

// handleConsoleQuery runs the commands of one Query message up to the first that fails, and returns
// the response.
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
