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
// home then. A process that is terminated while nobody uses it says so at once (homeLost). One
// that is cancelled does not even notice. So before a statement runs that may call these
// functions, something runs in the absent clients' homes for them, under the text of what they
// are running: if that is cancelled, they are. The server decides who is hit and who may do it,
// however the statement puts it.
//
// Behind such a statement each resting home is asked for a sign of life, before its answer goes
// out: then whoever was terminated is known to be.

// standing is how long something runs in the home of a client that is not there. It ends by
// itself, because a server logs what is cancelled.
const standing = "1"

// visitPatience is how long a statement waits for answers from others' homes.
const visitPatience = time.Second

// occupyHomes has something run in the homes of clients whose statements run elsewhere.
func (s *session) occupyHomes() {
	s.visitHomes(func(x *session) (sql string, ok bool) {
		if !x.busy() || x == s {
			return "", false
		}
		return "/* " + x.running() + " */ SET LOCAL statement_timeout = 0; DO $$BEGIN RAISE INFO 'here'; PERFORM pg_catalog.pg_sleep(" + standing + "); END$$", true
	})
}

// hearHomes waits until every home where nobody is has answered.
func (s *session) hearHomes() {
	s.visitHomes(func(x *session) (sql string, ok bool) { return "", x != s })
}

// visitHomes runs what sql says in the homes of sessions that do not use theirs, and returns when
// all have begun to answer.
func (s *session) visitHomes(sql func(*session) (string, bool)) {
	waking, left := s.waker(), new(atomic.Int64)
	done := func() {
		if left.Add(-1) == 0 {
			waking.Wake()
		}
	}
	left.Add(int64(len(s.srv.loops)))
	for _, h := range s.srv.loops {
		posted := h.loop.Post(func() {
			defer done()
			for x := range h.sessions {
				home := x.home
				if home == nil || home.Homeless() {
					continue
				}
				if text, ok := sql(x); ok && x.homeIn.Enter(home.Conn()) {
					left.Add(1)
					h.loop.Start(&visit{of: x, conn: home.Conn(), group: x.homeIn, sql: text, there: done})
				}
			}
		})
		if !posted {
			done()
		}
	}
	for until := time.Now().Add(visitPatience); left.Load() > 0; {
		if s.task.Wait(until)&(reactor.Deadline|reactor.Closed) != 0 {
			return
		}
	}
}

// running is the beginning of the text that the session runs, fit for a comment.
func (s *session) running() string {
	text := s.short.request.text
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && s.cycle.batch >= st.off+st.size && st.size > 0:
			text = wire.Body(s.in.Bytes()[st.off : st.off+st.size])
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

// visit runs something on a connection while the session that is at home there is elsewhere.
type visit struct {
	of    *session
	conn  *backend.Conn
	group *pool.Group
	sql   string
	there func() // called once, when the server has begun to answer
}

// Run implements reactor.Runner, on the loop of both.
func (v *visit) Run(*reactor.Task) {
	told := false
	code, err := v.ask(func() {
		if !told {
			told = true
			v.there()
		}
	})
	switch {
	case err != nil:
		v.group.Destroy(v.conn)
		v.of.homeLost(v.conn.PID(), code == sqlstate.AdminShutdown)
	default:
		v.conn.Statements.Unnamed = 0
		v.group.Release(v.conn)
		if code == sqlstate.QueryCanceled {
			v.of.cancel(0, func() {})
		}
	}
	if !told {
		v.there()
	}
}

// ask runs the query and returns the SQLSTATE of its error, if it had one. An error of its own
// says that the connection is not fit for use any more.
func (v *visit) ask(there func()) (code string, err error) {
	if _, err := v.conn.Net.Write(wire.AppendQuery(nil, v.sql)); err != nil {
		return "", err
	}
	var in []byte
	space := make([]byte, 1024)
	for {
		typ, size, ok, err := wire.Header(in)
		if err != nil || size > maxHold {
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
			there()
		case wire.ReadyForQuery:
			if len(in) > size || wire.Body(in)[0] != wire.Idle {
				return code, errors.New("not idle behind a question")
			}
			return code, nil
		}
		in = in[size:]
	}
}
