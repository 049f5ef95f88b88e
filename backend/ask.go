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

// What a server may answer to Ask: a catalog has a row for each function,
// relation and type, and a function's source in one of them.
const (
	maxResponseMessage = 64 << 20
	maxResponse        = 256 << 20
	maxLineMessage     = 1 << 20 // to a Line
)

// Ask opens a connection of its own to address, runs one simple query and
// returns the rows of all its results as text, NULL as empty text. It blocks, so
// it runs off the loops.
func Ask(ctx context.Context, address string, login Login, sql string) ([][]string, error) {
	h, err := logIn(ctx, address, login)
	if err != nil {
		return nil, err
	}
	h.Bound(maxResponseMessage, maxResponse)
	defer h.Conn.Close()
	rows, err := queryContext(ctx, h, sql)
	if _, refused := errors.AsType[*pgconn.PgError](err); err == nil || refused {
		h.Frontend.Send(&pgproto3.Terminate{})
		_ = h.Frontend.Flush()
	}
	return verifyResult(h, login.Verify, rows, err)
}

// verifyResult returns the answer to a query, unless it came from a server that check refuses.
func verifyResult(h *servers.Conn, check func(Identity) error, rows [][]string, err error) ([][]string, error) {
	if err == nil || Refused(err) {
		if identityErr := checkIdentity(h, check); identityErr != nil {
			return nil, identityErr
		}
	}
	return rows, err
}

// Line is a connection for questions that stays open from one to the next. It blocks,
// and one goroutine at a time may use it, or after Attach one task. Login.Verify is called
// after every query, so a line fails once its server is not the watched one any more.
type Line struct {
	conn   *servers.Conn
	loop   *reactor.Loop // nil: none
	verify func(Identity) error
}

// Open opens a line to address.
func Open(ctx context.Context, address string, login Login) (*Line, error) {
	h, err := logIn(ctx, address, login)
	if err != nil {
		return nil, err
	}
	h.Bound(maxLineMessage, math.MaxInt64)
	return &Line{conn: h, verify: login.Verify}, nil
}

// Attach moves the line to a loop, from a goroutine: from then on it is for the tasks of that
// loop. What ends a question then is the deadline of its context, or Interrupt.
func (l *Line) Attach(loop *reactor.Loop) error {
	_, err := l.conn.Attach(loop)
	l.loop = loop
	return err
}

// Interrupt ends the question that is asked. It runs on the loop.
func (l *Line) Interrupt() { _ = l.conn.SetDeadline(time.Unix(1, 0)) }

// Long lets answers be as long as those that the function Ask takes.
func (l *Line) Long() { l.conn.Bound(maxResponseMessage, maxResponse) }

// Ask is like the function. After an error that is not the server's answer the line is
// of no more use.
func (l *Line) Ask(ctx context.Context, sql string) ([][]string, error) {
	if l.loop == nil {
		rows, err := queryContext(ctx, l.conn, sql)
		return verifyResult(l.conn, l.verify, rows, err)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	return l.AskUntil(deadline, sql)
}

// AskUntil is Ask for a line that is attached, without the cost of a context that has a timer.
func (l *Line) AskUntil(deadline time.Time, sql string) ([][]string, error) {
	if err := l.conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	rows, err := runQuery(l.conn, sql)
	return verifyResult(l.conn, l.verify, rows, err)
}

// Close hangs up.
func (l *Line) Close() {
	_ = l.conn.Conn.SetDeadline(time.Now().Add(time.Second))
	l.conn.Frontend.Send(&pgproto3.Terminate{})
	_ = l.conn.Frontend.Flush()
	_ = l.conn.Conn.Close()
}

// queryContext runs sql, and gives up when ctx ends.
func queryContext(ctx context.Context, h *servers.Conn, sql string) ([][]string, error) {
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

// runQuery runs sql and returns the rows that came, also those in front of an error.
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
			return nil, errors.New("the query wants data")
		case *pgproto3.ReadyForQuery:
			return rows, refused
		}
	}
}
