package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client receives a process ID at login. It may use the ID to recognize its own notifications, to
// compare it with pg_backend_pid(), or to let another client cancel or terminate it. So while the
// pool has room, each session is assigned one leader connection at login, called its home
// connection. The client receives that connection's process ID, and the session uses that
// connection whenever it is free. If every connection is already assigned, the client receives a
// synthetic ID that no process has, so a signal sent to that ID hits no other session.
//
// If the pool is full of home connections and needs a new connection, it closes an idle one. The
// process ID that its client received then no longer exists. Cancel requests also work for a
// session without a home connection.

// homeConnTimeout is how long a login waits for a home connection, the leader connection whose
// process ID is sent to the client.
const homeConnTimeout = time.Second

// assignBackendToClient gives the session a home connection, if one is available: a leader connection
// whose process ID is sent to the client. It returns an error only if the server refuses the login.
func (s *session) assignBackendToClient() error {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || s.srv.noHomeConns.Load() {
		return nil
	}
	g := s.poolGroup(v.Leader)
	r := s.poolRequest()
	for r.Exclude = s.connSpec.closedHomes.Recent(time.Now()); !g.HasRoom(&r); r.Exclude = r.Exclude[:len(r.Exclude)-1] {
		if len(r.Exclude) == 0 {
			return nil
		}
	}
	r.Within = homeConnTimeout
	c, err := g.Acquire(s.waiter.Task, &r)
	switch {
	case errors.Is(err, pool.ErrTimeout), err != nil && clienterr.IsUnreachable(err):
		return nil
	case err != nil:
		return clienterr.FromConnect(err)
	}
	if c.Home() == nil {
		s.setAssignedBackend(c, g)
		s.pid = c.PID()
	}
	g.Release(c)
	return nil
}

// releaseAssignedBackend gives up the session's home connection (the connection whose process ID the
// client received at login), so that other sessions can use it.
func (s *session) releaseAssignedBackend() {
	if s.home.conn != nil && !s.home.conn.Gone.Load() {
		s.connSpec.closedHomes.Add(s.pid, time.Now())
		s.home.conn.Gone.Store(true)
	}
}

// setAssignedBackend makes c the session's home connection, the one whose process ID the client is given.
// The session must have acquired c.
func (s *session) setAssignedBackend(c *backend.Conn, g *pool.Group) {
	home := homeBackendOf(c)
	s.home.conn = &backend.Home{Lost: func(_ uint32, terminated bool) { s.handleAssignedBackendLost(home, terminated) }}
	s.home.group = g
	c.Settle(s.home.conn)
}

// homeConnOnLeader returns the session's home connection. It returns nil if there is none, or if it
// leads to a former leader: signals sent on the leader cannot reach that process, and it may never
// respond.
func (s *session) homeConnOnLeader() *backend.Conn {
	if s.home.conn == nil {
		return nil
	}
	if c := s.home.conn.Conn(); c != nil && !isFormerLeader(s.srv.board.View(), c.Node) {
		return c
	}
	return nil
}

// errTerminated ends a session as pg_terminate_backend does.
var errTerminated = &wire.Error{Severity: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}

// terminate ends the session with errTerminated and aborts its current request. It runs on the
// session's loop.
func (s *session) terminate() {
	switch c := s.held.Conn; {
	case s.ended:
	case !s.isBusy():
		s.close(errTerminated)
	case c == nil:
		s.terminated, s.waiter.Cancelled = true, true
		s.waiter.Wake()
	case s.relay.CloseCause == nil:
		s.terminated = true
		s.cancelInBackground(c)
		s.interruptConn(errTerminated)
	}
}

// homeConn is the leader connection whose process ID the client received at login (conn_home.go).
type homeConn struct {
	conn  *backend.Home // nil if there is none
	group *pool.Group
}
