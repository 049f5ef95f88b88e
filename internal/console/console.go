package console

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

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

// StartupParams returns the ParameterStatus values that drivers expect from a server.
func (c *Console) StartupParams() map[string]string {
	return map[string]string{
		"server_version": c.Version, "server_encoding": "UTF8", "client_encoding": "UTF8", "DateStyle": "ISO, MDY",
		"TimeZone": "UTC", "integer_datetimes": "on", "standard_conforming_strings": "on", "is_superuser": "off",
	}
}

// Client is one client of the console, after its login.
type Client struct {
	Conn       *frontend.Conn
	Console    *Console
	User       string
	Context    context.Context // of the commands
	Background *sync.WaitGroup // of the goroutines that run them
	Ending     func() error    // returns why the session must end, if it must

	awaitsSync bool // an extended-protocol message has been rejected
}

// Serve responds to the client's messages. It always returns an error, which ends the session.
func (c *Client) Serve() error {
	for {
		typ, size, err := c.readMessage()
		if err != nil {
			return err
		}
		var response []byte
		if size <= c.Conn.In.Len() {
			response, err = c.handleMessage(typ, wire.Body(c.Conn.In.Bytes()[:size]))
			c.Conn.In.Consume(size)
		} else {
			response, err = c.rejectMessage(typ, errQueryTooLong), c.skipMessage(size)
		}
		if err != nil {
			return err
		}
		if _, err := c.Conn.Net.Write(response); err != nil {
			return clienterr.ErrDisconnect
		}
	}
}

// readMessage waits for the next message and returns its type and size. The whole message is
// then in the input buffer, unless it is larger than frontend.BufferSize.
func (c *Client) readMessage() (typ byte, size int, err error) {
	for {
		typ, size, ok, err := wire.Header(c.Conn.In.Bytes())
		if err != nil || ok && (size > frontend.BufferSize || c.Conn.In.Len() >= size) {
			return typ, size, err
		}
		if err := c.readInput(); err != nil {
			return 0, 0, err
		}
	}
}

// readInput waits for input from the client and reads it. It fails if the proxy shuts down
// or the session is terminated.
func (c *Client) readInput() error {
	for !c.Conn.Net.Readable() {
		if err := c.Ending(); err != nil {
			return err
		}
		c.Conn.Waiter.Park(wait.Forever, reactor.Interest{Conn: c.Conn.Net})
	}
	return c.Conn.Read()
}

// skipMessage reads and discards a message of the given size.
func (c *Client) skipMessage(size int) error {
	for {
		n := min(size, c.Conn.In.Len())
		c.Conn.In.Consume(n)
		if size -= n; size == 0 {
			return nil
		}
		if err := c.readInput(); err != nil {
			return err
		}
	}
}

// handleMessage returns the response to one message. The extended protocol is rejected as in
// PgBouncer's console: the client gets one error, and then no response until Sync.
func (c *Client) handleMessage(typ byte, body []byte) (response []byte, err error) {
	switch typ {
	case wire.Terminate:
		return nil, clienterr.ErrDisconnect
	case wire.Query:
		text, _, ok := wire.CString(body)
		if !ok {
			return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid string in message"}
		}
		return c.handleQuery(string(text)), nil
	case wire.Sync:
		c.awaitsSync = false
		return wire.AppendReadyForQuery(nil, wire.Idle), nil
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close, wire.FunctionCall:
		return c.rejectMessage(typ, errSimpleOnly), nil
	case wire.Flush, wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil, nil
	default:
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid frontend message type"}
	}
}

// rejectMessage returns the response to a rejected message. A Query or FunctionCall gets the
// error and ReadyForQuery. Extended-protocol messages get the error only once until the next Sync.
func (c *Client) rejectMessage(typ byte, reason *wire.Error) []byte {
	switch typ {
	case wire.Query, wire.FunctionCall:
		return wire.AppendReadyForQuery(reason.Append(nil), wire.Idle)
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close:
		if c.awaitsSync {
			return nil
		}
		c.awaitsSync = true
		return reason.Append(nil)
	default:
		return nil
	}
}

var errQueryTooLong = &wire.Error{Code: sqlstate.ProgramLimitExceeded, Message: "statement is too long for the console"}

var errSimpleOnly = &wire.Error{
	Code: sqlstate.FeatureNotSupported, Message: "extended query protocol is not supported by the console",
	Hint: "Use psql, or configure the driver to use the simple query protocol.",
}

// runCommand calls Console.Run outside the event loop and waits for the result. It cancels the
// call's context if the client cancels or disconnects, or the proxy shuts down.
func (c *Client) runCommand(text string) (tables []Table, err error) {
	ctx, stop := context.WithCancel(c.Context)
	defer stop()
	var done atomic.Bool
	user, waker := c.User, c.Conn.Waiter.Waker()
	c.Conn.Waiter.Cancelled = false
	c.Background.Add(1)
	go func() { // ends when c.Console.Run returns, soon after ctx ends
		defer c.Background.Done()
		defer waker.Wake()
		defer done.Store(true)
		tables, err = c.Console.Run(ctx, user, text)
	}()
	for !done.Load() {
		c.Conn.Waiter.Park(wait.Forever)
		if c.Conn.Waiter.Cancelled || c.Conn.Net.HungUp() || c.Ending() != nil {
			stop()
		}
	}
	return tables, err
}

// handleQuery runs the commands of one Query message up to the first that fails, and returns
// the response.
func (c *Client) handleQuery(text string) (response []byte) {
	tables, err := c.runCommand(text)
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
