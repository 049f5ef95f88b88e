package cancel

import (
	"errors"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/wire"
)

// pg_cancel_backend and pg_terminate_backend identify a client by the process ID that it received
// at login. That ID belongs to a leader connection that is assigned to the client, called its home
// connection. No other session uses that connection, so a signal to that process is always meant
// for this client.
//
// However, the client's statement may be running on another connection, usually on a follower. An
// idle backend reports at once that it was terminated, but it ignores a cancel. So before a
// statement that may call these functions, the proxy starts a pg_sleep query on the home connection
// of each such client. The sleep query contains the text of the client's statement, and if it is
// cancelled, the proxy cancels that statement. The server thus decides which process is signalled
// and checks the privileges, however the calling statement is written.
//
// After the calling statement, and before its response is sent, the proxy pings every idle home
// connection to detect the terminated ones.

// standInSleepSeconds is the duration of the pg_sleep query that the proxy runs in a client's idle
// backend, to notice a pg_cancel_backend call for that client. The proxy lets the sleep finish,
// because the server would log a cancellation.
const standInSleepSeconds = "1"

// StandInSQL returns the pg_sleep query. It has the start of the client's statement in a comment, and raises a notice when it has begun.
func StandInSQL(text []byte) string {
	plain := strings.Map(func(r rune) rune {
		if r > '~' || r < ' ' {
			return ' '
		}
		return r
	}, string(text[:min(len(text), 1000)]))
	return "/* " + strings.NewReplacer("*/", "* /", "/*", "/ *").Replace(plain) +
		" */ SET LOCAL statement_timeout = 0; DO $$BEGIN RAISE INFO 'here'; PERFORM pg_catalog.pg_sleep(" + standInSleepSeconds + "); END$$"
}

// ExecOnIdleConn runs a query, calls onStarted for each notice, and returns the SQLSTATE of the server's error, if any. A non-nil err means
// that the connection is no longer usable.
func ExecOnIdleConn(c *backend.Conn, sql string, onStarted func()) (code string, err error) {
	if _, err := c.Net.Write(wire.AppendQuery(nil, sql)); err != nil {
		return "", err
	}
	var in []byte
	space := make([]byte, 1024)
	for {
		typ, size, ok, err := wire.Header(in)
		if err != nil || size > 256<<10 {
			return code, wire.ErrFraming
		}
		if !ok || size > len(in) {
			n, err := c.Net.Read(space)
			if in = append(in, space[:n]...); err != nil {
				return code, err
			}
			continue
		}
		switch typ {
		case wire.ErrorResponse:
			code = string(wire.Field(in[:size], 'C'))
		case wire.NoticeResponse:
			onStarted()
		case wire.ReadyForQuery:
			if len(in) > size || wire.Body(in)[0] != wire.Idle {
				return code, errors.New("connection is not idle after an internal query")
			}
			return code, nil
		}
		in = in[size:]
	}
}
