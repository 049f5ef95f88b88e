package session

import (
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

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
		return cancel.StandInSQL(x.currentQueryText()), true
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
				home := x.source.HomeOnLeader()
				if home == nil {
					continue
				}
				if text, ok := sql(x); ok && x.source.HomeGroup.Enter(home) {
					remaining.Add(1)
					ls.loop.Start(&idleBackendQuery{owner: x, conn: home, group: x.source.HomeGroup, sql: text, onStarted: done})
				}
			}
		})
		if !posted {
			done()
		}
	}
	s.waiter.Until(wait.After(timeout), func() bool { return remaining.Load() <= 0 })
}

// currentQueryText returns the text of the session's running statement.
func (s *session) currentQueryText() []byte {
	text := s.shortcut.read.Text
	for i := range s.req.Steps {
		switch st := &s.req.Steps[i]; {
		case st.Type == wire.Query && s.req.BatchLen >= st.Off+st.Size && st.Size > 0:
			text = wire.Body(s.front.In.Bytes()[st.Off : st.Off+st.Size])
		case st.Stmt != nil:
			text = st.Stmt.Body
		default:
			continue
		}
		break
	}
	text, _, _ = wire.CString(text)
	return text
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
	code, err := cancel.ExecOnIdleConn(q.conn, q.sql, func() {
		if !notified {
			notified = true
			q.onStarted()
		}
	})
	switch {
	case err != nil:
		q.group.Destroy(q.conn)
		q.owner.handleHomeConnLost(checkout.HomeBackendOf(q.conn), code == sqlstate.AdminShutdown)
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
