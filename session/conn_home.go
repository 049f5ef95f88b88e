package session

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client is told a process id when it connects, and may use it: to know its own
// notifications, to compare it with pg_backend_pid(), to have itself cancelled or
// terminated by another. So as long as the pool has room, a session is at home on
// a connection to the leader from the beginning: it is told that one's process id
// and is lent that one whenever nobody else has it. When all are somebody's home,
// it is told a number that no process has: what is done to that hits nobody.
//
// Where the pool is full of homes, one at which nobody is gives up its place for a new
// connection, and the process that its session was told is gone. A session without a home can be
// cancelled by the number that it was told all the same.

// homeConnTimeout is how long a login waits for a connection to be at home on.
const homeConnTimeout = time.Second

// assignHomeConn makes the session at home on a connection to the leader, if one can be
// had. An error is the server's, which refuses the login.
func (s *session) assignHomeConn() error {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader {
		return nil
	}
	g := s.poolGroup(v.Leader)
	r := s.poolRequest()
	for r.Exclude = s.connSpec.closedHomes.recentPIDs(time.Now()); !g.HasRoom(&r); r.Exclude = r.Exclude[:len(r.Exclude)-1] {
		if len(r.Exclude) == 0 {
			return nil
		}
	}
	r.Within = homeConnTimeout
	c, err := g.Acquire(s.task, &r)
	switch {
	case errors.Is(err, pool.ErrTimeout), err != nil && clienterr.IsUnreachable(err):
		return nil
	case err != nil:
		return clienterr.FromConnect(err)
	}
	if c.Home() == nil {
		s.setHomeConn(c, g)
		s.pid = c.PID()
	}
	g.Release(c)
	return nil
}

// releaseHomeConn frees the session's home for other sessions.
func (s *session) releaseHomeConn() {
	if s.home != nil && !s.home.Gone.Load() {
		s.connSpec.closedHomes.add(s.pid, time.Now())
		s.home.Gone.Store(true)
	}
}

// setHomeConn makes c, which the session is lent, its home.
func (s *session) setHomeConn(c *backend.Conn, g *pool.Group) {
	if s.home == nil {
		s.home = &backend.Home{Lost: s.handleHomeConnLost}
	}
	s.homeGroup = g
	c.Settle(s.home)
}

// handleHomeConnLost hears that the server has closed a connection of the session's while
// nobody used it. If an administrator has terminated the process that the client
// was told, that means the client; a server that shuts down or has crashed means
// nobody. Until that is known no statement is begun. It may run on any loop.
func (s *session) handleHomeConnLost(pid uint32, terminated bool) {
	if terminated {
		s.postToLoop(func() { s.startTerminationCheck(pid) })
	}
}

// startTerminationCheck finds out whether the session was meant. It runs on its loop.
func (s *session) startTerminationCheck(pid uint32) {
	if pid != s.pid || s.srv.closing.Load() {
		return
	}
	node, login := s.homeGroup, s.connSpec.login
	s.checkingTermination = true
	s.srv.background.Go(func() { // ends within homeConnTimeout; Server.Close waits for it
		ctx, cancel := context.WithTimeout(s.srv.ctx, homeConnTimeout)
		defer cancel()
		c, err := backend.Dial(ctx, 0, node.Address(), login)
		if err == nil {
			c.Close()
		}
		targeted := err == nil || definitions.IsLoginRefused(err) || backend.ErrorOf(err).Code == sqlstate.TooManyConnections // it takes connections, if not this one
		s.postToLoop(func() { s.finishTerminationCheck(targeted) })
	})
}

// finishTerminationCheck ends the session if it was meant. It runs on its loop.
func (s *session) finishTerminationCheck(targeted bool) {
	s.checkingTermination = false
	if targeted {
		s.terminate()
	}
	s.waker().Wake()
}

// errTerminated ends a session as pg_terminate_backend does.
var errTerminated = &wire.Error{Severity: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}

// terminate ends the session, and what it does. It runs on its loop.
func (s *session) terminate() {
	switch c := s.serverConn; {
	case s.ended:
	case !s.isBusy():
		s.close(errTerminated)
	case c == nil:
		s.terminated, s.cancelled = true, true
		s.waker().Wake()
	case s.closeCause == nil:
		s.terminated, s.closeCause = true, errTerminated
		s.cancelInBackground(c)
		_ = c.Net.Close() // which wakes the session
	}
}
