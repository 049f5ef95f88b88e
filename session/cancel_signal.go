package session

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// pg_cancel_backend and pg_terminate_backend name a client by the process id that it was told:
// that of its home on the leader. Nobody else is lent that connection, so whoever is hit there
// was meant. But a client whose statement runs elsewhere, on a follower most of all, is not at
// home then. A process that is terminated while nobody uses it says so at once (handleHomeConnLost). One
// that is cancelled does not even notice. So before a statement runs that may call these
// functions, something runs in the absent clients' homes for them, under the text of what they
// are running: if that is cancelled, they are. The server decides who is hit and who may do it,
// however the statement puts it.
//
// Behind such a statement each resting home is asked for a sign of life, before its answer goes
// out: then whoever was terminated is known to be.

// standInSleepSeconds is how long something runs in the home of a client that is not there. It ends by
// itself, because a server logs what is cancelled.
const standInSleepSeconds = "1"

// homeQueryTimeout is how long a statement waits for answers from others' homes.
const homeQueryTimeout = time.Second

// startStandInQueries has something run in the homes of clients whose statements run elsewhere.
func (s *session) startStandInQueries() {
	s.queryHomeConns(func(x *session) (sql string, ok bool) {
		if !x.isBusy() || x == s {
			return "", false
		}
		return "/* " + x.currentQueryText() + " */ SET LOCAL statement_timeout = 0; DO $$BEGIN RAISE INFO 'here'; PERFORM pg_catalog.pg_sleep(" + standInSleepSeconds + "); END$$", true
	})
}

// pingHomeConns waits until every home where nobody is has answered.
func (s *session) pingHomeConns() {
	s.queryHomeConns(func(x *session) (sql string, ok bool) { return "", x != s })
}

// queryHomeConns runs what sql says in the homes of sessions that do not use theirs, and returns when
// all have begun to answer.
func (s *session) queryHomeConns(sql func(*session) (string, bool)) {
	waker, remaining := s.waker(), new(atomic.Int64)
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
				home := x.home
				if home == nil || home.Homeless() {
					continue
				}
				if text, ok := sql(x); ok && x.homeGroup.Enter(home.Conn()) {
					remaining.Add(1)
					ls.loop.Start(&homeQuery{owner: x, conn: home.Conn(), group: x.homeGroup, sql: text, onStarted: done})
				}
			}
		})
		if !posted {
			done()
		}
	}
	for deadline := time.Now().Add(homeQueryTimeout); remaining.Load() > 0; {
		if s.task.Wait(deadline)&(reactor.Deadline|reactor.Closed) != 0 {
			return
		}
	}
}

// currentQueryText is the beginning of the text that the session runs, fit for a comment.
func (s *session) currentQueryText() string {
	text := s.shortcut.request.text
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && s.cycle.batchLen >= st.off+st.size && st.size > 0:
			text = wire.Body(s.clientIn.Bytes()[st.off : st.off+st.size])
		case st.stmt != nil:
			text = st.stmt.body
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

// homeQuery runs something on a connection while the session that is at home there is elsewhere.
type homeQuery struct {
	owner     *session
	conn      *backend.Conn
	group     *pool.Group
	sql       string
	onStarted func() // called once, when the server has begun to answer
}

// Run implements reactor.Runner, on the loop of both.
func (v *homeQuery) Run(*reactor.Task) {
	notified := false
	code, err := v.exec(func() {
		if !notified {
			notified = true
			v.onStarted()
		}
	})
	switch {
	case err != nil:
		v.group.Destroy(v.conn)
		v.owner.handleHomeConnLost(v.conn.PID(), code == sqlstate.AdminShutdown)
	default:
		v.conn.Statements.Unnamed = 0
		v.group.Release(v.conn)
		if code == sqlstate.QueryCanceled {
			v.owner.cancelQuery(0, func() {})
		}
	}
	if !notified {
		v.onStarted()
	}
}

// exec runs the query and returns the SQLSTATE of its error, if it had one. An error of its own
// says that the connection is not fit for use any more.
func (v *homeQuery) exec(onStarted func()) (code string, err error) {
	if _, err := v.conn.Net.Write(wire.AppendQuery(nil, v.sql)); err != nil {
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
			n, err := v.conn.Net.Read(space)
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
				return code, errors.New("not idle behind a question")
			}
			return code, nil
		}
		in = in[size:]
	}
}
