package history

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// statement is an SQL statement with up to four bigint parameters, $1 to $4.
type statement struct {
	name string // prepared statement name, for the mode Named
	sql  string
	args []int64
}

// request is the statements sent in one Query message or before one Sync. The server ends its
// response with one ReadyForQuery.
type request struct {
	mode       SendMode
	statements []statement // exactly one unless mode is Query
}

// result is the rows and command tag of one statement, in text format.
type result struct {
	rows [][]string // NULL becomes "", but no column of the workload is null
	tag  string
}

// response is everything that the server sent for one request.
type response struct {
	results []result
	parsed  bool            // a Parse succeeded, even if an error followed
	err     *pgconn.PgError // nil if every statement succeeded
	token   string          // value of the parameter Options.Token at the end of the response
}

// client is a connection that sends several requests at once and then reads their responses. It
// does not use pgconn's query methods, because the requests can mix the simple and extended
// protocols, with several Sync and Query messages.
type client struct {
	address    string
	conn       net.Conn
	frontend   *pgproto3.Frontend
	timeout    time.Duration
	status     byte              // transaction status of the last ReadyForQuery
	params     map[string]string // latest ParameterStatus values
	tokenParam string            // name of the parameter that holds the session token
	stop       func() bool       // unregisters the callback that closes conn when the context ends
	prepared   map[string]bool   // names of the statements prepared on the server
}

func connect(ctx context.Context, o Options, address string) (*client, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	config, err := pgconn.ParseConfig(fmt.Sprintf(
		"host=%s port=%s sslmode=disable connect_timeout=%d", host, port, int(o.Timeout.Seconds())+1))
	if err != nil {
		return nil, err
	}
	config.User, config.Database, config.Password = o.User, o.Database, o.Password
	config.RuntimeParams = o.Params
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	hijacked, err := conn.Hijack()
	if err != nil {
		return nil, err
	}
	c := &client{
		address: address, conn: hijacked.Conn, frontend: hijacked.Frontend, timeout: o.Timeout, tokenParam: o.Token,
		status: hijacked.TxStatus, params: hijacked.ParameterStatuses, prepared: make(map[string]bool),
	}
	c.stop = context.AfterFunc(ctx, func() { hijacked.Conn.Close() })
	return c, nil
}

func (c *client) close() {
	c.stop()
	c.conn.SetDeadline(time.Now().Add(time.Second))
	c.frontend.Send(&pgproto3.Terminate{})
	c.frontend.Flush() // errors do not matter: the server also notices the closed socket
	c.conn.Close()
}

// roundTrip sends all requests at once and reads their responses. It first prepares any named
// statement that the server does not have, in a separate round trip. If that fails, it sends no
// request and returns the error response for each of them.
//
// An error means that the connection is lost. The responses that arrived before the error are
// returned with it and are valid.
func (c *client) roundTrip(requests ...request) ([]response, error) {
	if err := c.conn.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return nil, err
	}
	for _, r := range requests {
		if r.mode != Named {
			continue
		}
		if a, err := c.prepare(r.statements[0]); err != nil {
			return nil, err
		} else if a.err != nil {
			return slices.Repeat([]response{a}, len(requests)), nil
		}
	}
	for _, r := range requests {
		c.send(r)
	}
	if err := c.frontend.Flush(); err != nil {
		return nil, err
	}
	var responses []response
	for range requests {
		a, err := c.receive()
		if err != nil {
			return responses, err
		}
		responses = append(responses, a)
	}
	return responses, nil
}

func (c *client) send(r request) {
	if r.mode == Query {
		c.frontend.Send(&pgproto3.Query{String: r.text()})
		return
	}
	s, name := r.statements[0], ""
	if r.mode == Named {
		name = s.name
	} else {
		c.frontend.Send(&pgproto3.Parse{Query: s.sql})
	}
	parameters := make([][]byte, len(s.args))
	for i, v := range s.args {
		parameters[i] = strconv.AppendInt(nil, v, 10)
	}
	c.frontend.Send(&pgproto3.Bind{PreparedStatement: name, Parameters: parameters})
	c.frontend.Send(&pgproto3.Describe{ObjectType: 'P'})
	c.frontend.Send(&pgproto3.Execute{})
	c.frontend.Send(&pgproto3.Sync{})
}

// prepare prepares s under its name, in a separate round trip as drivers do. It does nothing if s
// is already prepared.
func (c *client) prepare(s statement) (response, error) {
	if c.prepared[s.name] {
		return response{}, nil
	}
	c.frontend.Send(&pgproto3.Parse{Name: s.name, Query: s.sql})
	c.frontend.Send(&pgproto3.Describe{ObjectType: 'S', Name: s.name})
	c.frontend.Send(&pgproto3.Sync{})
	if err := c.frontend.Flush(); err != nil {
		return response{}, err
	}
	a, err := c.receive()
	if err == nil && a.parsed { // the statement exists even if an error followed the Parse
		c.prepared[s.name] = true
	}
	return a, err
}

// receive reads one response, up to ReadyForQuery. If the connection ends after an ErrorResponse,
// receive returns that as its error.
func (c *client) receive() (response, error) {
	var a response
	var rows [][]string
	for {
		message, err := c.frontend.Receive()
		if err != nil {
			if a.err != nil {
				return a, a.err
			}
			return a, err
		}
		switch m := message.(type) {
		case *pgproto3.ParseComplete:
			a.parsed = true
		case *pgproto3.DataRow:
			row := make([]string, len(m.Values))
			for i, v := range m.Values {
				row[i] = string(v)
			}
			rows = append(rows, row)
		case *pgproto3.CommandComplete:
			a.results = append(a.results, result{rows: rows, tag: string(m.CommandTag)})
			rows = nil
		case *pgproto3.ErrorResponse:
			if a.err == nil {
				a.err = pgconn.ErrorResponseToPgError(m)
			}
		case *pgproto3.ParameterStatus:
			c.params[m.Name] = m.Value
		case *pgproto3.ReadyForQuery:
			c.status, a.token = m.TxStatus, c.params[c.tokenParam]
			return a, nil
		}
	}
}

// text returns the request as one SQL string, with the arguments substituted.
func (r request) text() string {
	texts := make([]string, len(r.statements))
	for i, s := range r.statements {
		text := s.sql
		for n, v := range s.args {
			text = strings.ReplaceAll(text, "$"+strconv.Itoa(n+1), strconv.FormatInt(v, 10))
		}
		texts[i] = text
	}
	return strings.Join(texts, "; ")
}

// connErrorCode returns the key in Result.Errors for a lost connection: the server's SQLSTATE if it
// sent one, and otherwise a word for the socket error.
func connErrorCode(err error) string {
	var pgErr *pgconn.PgError
	switch {
	case errors.As(err, &pgErr):
		return pgErr.Code
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "end of stream"
	default:
		return "connection"
	}
}
