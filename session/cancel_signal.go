package session

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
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

// standInStartTimeout is how long a statement waits for those pg_sleep queries to begin. After a
// longer wait, the first of them would have ended.
const standInStartTimeout = time.Second

// startSleepQueriesToDetectCancel lets pg_cancel_backend reach clients whose statement is not running in the
// process whose ID they received at login. For each such client, it starts a sleeping query in that
// process, to be cancelled in place of the statement.
func (s *session) startSleepQueriesToDetectCancel() {
	s.queryIdleBackendsOfSessions(standInStartTimeout, func(x *session) (sql string, ok bool) {
		if !x.isBusy() || x == s {
			return "", false
		}
		return "/* " + x.currentQueryText() + " */ SET LOCAL statement_timeout = 0; DO $$BEGIN RAISE INFO 'here'; PERFORM pg_catalog.pg_sleep(" + standInSleepSeconds + "); END$$", true
	})
}

// detectTerminatedBackends detects terminated backends. It sends an empty query on the home connection of
// every other session (the connection whose process ID the client received at login), if that
// connection is idle, and waits for the responses.
func (s *session) detectTerminatedBackends() {
	s.queryIdleBackendsOfSessions(terminationTimeout, func(x *session) (sql string, ok bool) { return "", x != s })
}

// queryIdleBackendsOfSessions calls the function sql for each session, and runs the returned query, if any, on
// that session's idle home connection (the connection whose process ID the client received at
// login). It returns when the server has begun to respond to every query, or after the timeout.
func (s *session) queryIdleBackendsOfSessions(timeout time.Duration, sql func(*session) (string, bool)) {
	waker, remaining := s.waiter.Waker(), new(atomic.Int64)
	done := func() {
		if remaining.Add(-1) == 0 {
			waker.Wake()
		}
	}
	remaining.Add(int64(len(s.srv.loops)))
	for _, ls := range s.srv.loops {
		posted := ls.loop.Post(func() {
			defer done()
			for x := range ls.sessions {
				home := x.homeConnOnLeader()
				if home == nil {
					continue
				}
				if text, ok := sql(x); ok && x.home.group.Enter(home) {
					remaining.Add(1)
					ls.loop.Start(&idleBackendQuery{owner: x, conn: home, group: x.home.group, sql: text, onStarted: done})
				}
			}
		})
		if !posted {
			done()
		}
	}
	s.waiter.Until(wait.After(timeout), func() bool { return remaining.Load() <= 0 })
}

// currentQueryText returns the start of the session's running statement, escaped for use in an SQL
// comment.
func (s *session) currentQueryText() string {
	text := s.shortcut.request.text
	for i := range s.cycle.Steps {
		switch st := &s.cycle.Steps[i]; {
		case st.Type == wire.Query && s.cycle.BatchLen >= st.Off+st.Size && st.Size > 0:
			text = wire.Body(s.front.In.Bytes()[st.Off : st.Off+st.Size])
		case st.Stmt != nil:
			text = st.Stmt.Body
		default:
			continue
		}
		break
	}
	text, _, _ = wire.CString(text)
	plain := strings.Map(func(r rune) rune {
		if r > '~' || r < ' ' {
			return ' '
		}
		return r
	}, string(text[:min(len(text), 1000)]))
	return strings.NewReplacer("*/", "* /", "/*", "/ *").Replace(plain)
}

// idleBackendQuery runs one query on a session's home connection (the connection whose process ID the
// client received at login) while the session is not using it.
type idleBackendQuery struct {
	owner     *session
	conn      *backend.Conn
	group     *pool.Group
	sql       string
	onStarted func() // called once, when the server begins to respond
}

// Run implements reactor.Runner. It runs on the event loop that serves both the connection and the
// session that owns it.
func (q *idleBackendQuery) Run(*reactor.Task) {
	notified := false
	code, err := q.exec(func() {
		if !notified {
			notified = true
			q.onStarted()
		}
	})
	switch {
	case err != nil:
		q.group.Destroy(q.conn)
		q.owner.handleAssignedBackendLost(homeBackendOf(q.conn), code == sqlstate.AdminShutdown)
	default:
		q.conn.Statements.Unnamed = 0
		q.group.Release(q.conn)
		if code == sqlstate.QueryCanceled {
			q.owner.cancelQuery(0, func() {})
		}
	}
	if !notified {
		q.onStarted()
	}
}

// exec runs the query and returns the SQLSTATE of the server's error, if any. A non-nil err means
// that the connection is no longer usable.
func (q *idleBackendQuery) exec(onStarted func()) (code string, err error) {
	if _, err := q.conn.Net.Write(wire.AppendQuery(nil, q.sql)); err != nil {
		return "", err
	}
	var in []byte
	space := make([]byte, 1024)
	for {
		typ, size, ok, err := wire.Header(in)
		if err != nil || size > maxHeldBytes {
			return code, wire.ErrFraming
		}
		if !ok || size > len(in) {
			n, err := q.conn.Net.Read(space)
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
