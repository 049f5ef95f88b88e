package backend

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Size limits on a server's response to the proxy's own queries, per message and in total. They are
// large because a catalog query returns a row for each function, relation and type, and a row can
// hold a function's source.
const (
	maxResponseMessage = 64 << 20
	maxResponse        = 256 << 20
	maxLineMessage     = 1 << 20 // default size limit for one message on a persistent connection (type Line)
)

// Ask opens a new connection to address, runs one simple query and closes the connection. It
// returns the rows of all results as text, with NULL as the empty string. It blocks, so it must not
// run on an event loop.
func Ask(ctx context.Context, address string, login Login, sql string) ([][]string, error) {
	return ask(ctx, servers.Open, address, login, sql)
}

// AskInternal is like Ask, but uses a connection with the settings of OpenInternal.
func AskInternal(ctx context.Context, address string, login Login, sql string) ([][]string, error) {
	return ask(ctx, servers.OpenInternal, address, login, sql)
}

func ask(ctx context.Context, open openFunc, address string, login Login, sql string) ([][]string, error) {
	h, err := logIn(ctx, open, address, login)
	if err != nil {
		return nil, err
	}
	h.SetReadLimits(maxResponseMessage, maxResponse)
	defer h.Conn.Close()
	rows, err := runQueryWithContext(ctx, h, sql)
	if _, refused := errors.AsType[*pgconn.PgError](err); err == nil || refused {
		h.Frontend.Send(&pgproto3.Terminate{})
		_ = h.Frontend.Flush()
	}
	return verifyServerAfterQuery(h, login.Verify, rows, err)
}

// verifyServerAfterQuery returns a query's rows and error unchanged, unless the check function rejects the
// identity of the server that responded.
func verifyServerAfterQuery(h *servers.Conn, check func(Identity) error, rows [][]string, err error) ([][]string, error) {
	if err == nil || Refused(err) {
		if identityErr := verifyServerIdentity(h, check); identityErr != nil {
			return nil, identityErr
		}
	}
	return rows, err
}

// Line is a persistent server connection for the proxy's own queries. Its methods block. Only one
// goroutine may use it at a time; once it is attached to an event loop, only one task may. The
// server's identity is checked (Login.Verify) after every query, so queries fail once the server is
// no longer the expected one.
type Line struct {
	conn  *servers.Conn
	loop  *reactor.Loop // nil until Line.Attach is called
	login *Login        // a pointer, so that Line values can be compared with ==
}

// Open connects to address and returns a Line. It blocks.
func Open(ctx context.Context, address string, login Login) (*Line, error) {
	return openLine(ctx, servers.Open, address, login)
}

// OpenInternal is like Open, but the defaults of the role and the database cannot affect the
// connection's queries. Among other settings, search_path has only pg_catalog, and text is not
// converted from the database's encoding. Login.Params override these settings.
func OpenInternal(ctx context.Context, address string, login Login) (*Line, error) {
	return openLine(ctx, servers.OpenInternal, address, login)
}

// Inherit, as a value in the Login.Params of OpenInternal and AskInternal, leaves that setting at
// its default.
const Inherit = servers.Inherit

func openLine(ctx context.Context, open openFunc, address string, login Login) (*Line, error) {
	h, err := logIn(ctx, open, address, login)
	if err != nil {
		return nil, err
	}
	h.SetReadLimits(maxLineMessage, math.MaxInt64)
	return &Line{conn: h, login: &login}, nil
}

// Attach moves the connection to an event loop. It must be called off the loop. Afterwards only
// tasks of that loop may use the Line, and a running query is aborted only by its context's
// deadline or by Interrupt.
func (l *Line) Attach(loop *reactor.Loop) error {
	_, err := l.conn.Attach(loop)
	l.loop = loop
	return err
}

// ServerEncoding returns the encoding of the connection's database.
func (l *Line) ServerEncoding() string { return l.conn.ServerParams["server_encoding"] }

// Interrupt aborts the wait for the running query. It must be called on the Line's loop.
func (l *Line) Interrupt() { _ = l.conn.SetDeadline(time.Unix(1, 0)) }

// Long raises the connection's response size limits to maxResponseMessage and maxResponse, for
// queries with large results.
func (l *Line) Long() { l.conn.SetReadLimits(maxResponseMessage, maxResponse) }

// Ask runs a simple query and returns the rows of all results as text, with NULL as the empty
// string. After any error other than an error response from the server, the connection is unusable.
func (l *Line) Ask(ctx context.Context, sql string) ([][]string, error) {
	if l.loop == nil {
		rows, err := runQueryWithContext(ctx, l.conn, sql)
		return verifyServerAfterQuery(l.conn, l.login.Verify, rows, err)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	return l.AskUntil(deadline, sql)
}

// AskUntil runs a simple query on a connection that is attached to an event loop, and returns the
// rows as text. Unlike Line.Ask it takes a deadline, which avoids the cost of a context with a
// timer.
func (l *Line) AskUntil(deadline time.Time, sql string) ([][]string, error) {
	if err := l.conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	rows, err := runQuery(l.conn, sql)
	return verifyServerAfterQuery(l.conn, l.login.Verify, rows, err)
}

// Close sends Terminate and closes the connection.
func (l *Line) Close() {
	_ = l.conn.Conn.SetDeadline(time.Now().Add(time.Second))
	l.conn.Frontend.Send(&pgproto3.Terminate{})
	_ = l.conn.Frontend.Flush()
	_ = l.conn.Conn.Close()
}

// runQueryWithContext runs sql and returns its rows. It gives up when ctx ends.
func runQueryWithContext(ctx context.Context, h *servers.Conn, sql string) ([][]string, error) {
	stop := context.AfterFunc(ctx, func() { _ = h.Conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	rows, err := runQuery(h, sql)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		return nil, err
	}
	return rows, nil
}

// runQuery runs sql as a simple query. If the server reports an error, it returns the rows received
// before the error as well.
func runQuery(h *servers.Conn, sql string) ([][]string, error) {
	f := h.Frontend
	f.Send(&pgproto3.Query{String: sql})
	if err := f.Flush(); err != nil {
		return nil, err
	}
	if err := h.ReadIdentity(); err != nil {
		return nil, err
	}
	var rows [][]string
	var refused error
	for {
		msg, err := f.Receive()
		if err != nil {
			return nil, errors.Join(refused, err)
		}
		switch msg := msg.(type) {
		case *pgproto3.DataRow:
			row := make([]string, len(msg.Values))
			for i, value := range msg.Values {
				row[i] = string(value)
			}
			rows = append(rows, row)
		case *pgproto3.ErrorResponse:
			refused = pgconn.ErrorResponseToPgError(msg)
		case *pgproto3.CopyInResponse:
			return nil, errors.New("unexpected COPY FROM STDIN in an internal query")
		case *pgproto3.ReadyForQuery:
			return rows, refused
		}
	}
}
