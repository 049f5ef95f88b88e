package session

import (
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// holding is the server connection that a session holds over requests, and why.
type holding struct {
	conn           *backend.Conn
	group          *pool.Group         // conn's
	epoch          uint64              // of the decree under which conn was taken as a connection to the leader
	queuedFor      int                 // the leader for whose connection the session stands in line; noNode: it does not
	onLeader       bool                // conn was taken as a connection to the leader
	pinned         route.Pin           // why conn is held beyond the transaction
	recheckPins    bool                // conn may hold less than pinned says: ask it
	witnessed      bool                // conn is to be asked whether a function has deallocated all statements
	briefly        bool                // the next one comes back after one answer, without the client's doing
	defaultsUse    setting.DefaultsUse // of the present batch (startup_defaults.go)
	unresolved     *unresolved         // what conn holds is for a catalog to tell; nil: that is known
	unresolvedLost *unresolved         // what a connection that was lost held is for a catalog to tell
	defined        uint64              // the load of the catalog that tells of what the session has defined

	home        *backend.Home // home_connection.go; nil: it has none
	homeIn      *pool.Group
	interrupted func() bool // whether it is to leave the line for a connection
}

// leaderPause is how long to wait before a leader that does not answer is
// tried again.
const leaderPause = 50 * time.Millisecond

// leader borrows a connection to the leader, and waits up to LeaderWait for
// there to be one that answers.
func (s *session) leader() (conn *backend.Conn, group *pool.Group, node int, err error) {
	err = s.withLeader(func(n int) (err error) {
		node = n
		if conn, group, err = s.borrow(n, true); err == nil && !s.authorize(n) {
			group.Release(conn)
			err = errDeposed
		}
		return err
	})
	return conn, group, node, err
}

// withLeader calls connect with the leader's number, again for as long as
// LeaderWait while it finds no server there.
func (s *session) withLeader(connect func(node int) error) error {
	deadline := time.Now().Add(s.srv.options().LeaderWait)
	for {
		node, err := s.awaitLeader(deadline)
		if err != nil {
			return err
		}
		err = connect(node)
		if err == nil {
			return nil
		}
		if errors.Is(err, errDeposed) {
			continue
		}
		if !clienterr.IsUnreachable(err) || time.Now().After(deadline) {
			return clienterr.FromConnect(err)
		}
		s.task.Sleep(leaderPause)
		if s.quits() {
			return errClosed
		}
	}
}

// awaitLeader returns the node that takes writes, waiting for there to be one.
func (s *session) awaitLeader(deadline time.Time) (int, error) {
	known := func(v *topology.View) bool { return v.Leader != topology.NoLeader }
	for s.awaitView(needLeader, known, deadline) {
		leader := s.srv.board.View().Leader
		if _, ok := s.srv.leads(leader); ok {
			return leader, nil
		}
		if !time.Now().Before(deadline) {
			return noNode, &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "this proxy may not write now",
				Detail: fmt.Sprintf("It has had no write lease from the proxies' coordinator for %s.", s.srv.options().LeaderWait),
				Hint:   "Nothing was run. Try again in a moment, or through another proxy.",
			}
		}
		if s.task.Sleep(leasePause); s.cancelled || s.quits() {
			break
		}
	}
	if s.cancelled {
		return noNode, errCancelled
	}
	return noNode, s.unserved(&wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "there is no leader to take this statement",
		Detail: fmt.Sprintf("No node that accepts writes was found within %s.\n", s.srv.options().LeaderWait),
	})
}

// unserved adds to an error what is known of the servers, for those who may know that: clients who
// have proved who they are, and those on the proxy's own host.
func (s *session) unserved(e *wire.Error) *wire.Error {
	e.Hint = "Nothing was run. Try again in a moment; lsnproxy status on the proxy's host says what is wrong with each server."
	if s.entered || login.IsLocal(s.remote()) {
		e.Detail += s.srv.board.View().Text()
	}
	return e
}

// leasePause is how long to wait before a write lease is looked for again.
const leasePause = 10 * time.Millisecond

// authorize notes under which epoch the session may use a connection to node, as
// the leader; false: it may not, or not any more.
func (s *session) authorize(node int) bool {
	epoch, ok := s.srv.leads(node)
	if ok {
		s.epoch = epoch
	}
	return ok
}

var errCancelled = clienterr.ErrCanceled

// borrow takes a connection to a node out of the pool: one to the leader, or else
// errDeposed as soon as it is none any more.
func (s *session) borrow(node int, leader bool) (*backend.Conn, *pool.Group, error) {
	g := s.groupOf(node)
	if leader {
		if node != s.srv.board.View().Leader {
			return nil, nil, errDeposed
		}
		s.queuedFor = node
	}
	request, asked := s.request(), s.loop.Clock()
	if s.defaultsUse == setting.ReadsDefaults && !s.onShortcut() {
		s.requireOwnDefaults(&request)
	}
	c, err := g.Acquire(s.task, &request)
	for err == nil && s.mustReplace(c) {
		g.Destroy(c)
		c, err = g.Acquire(s.task, &request)
	}
	if err == pool.ErrInterrupted && s.forsaken() && !s.cancelled && !s.srv.expired.Load() {
		err = errDeposed
	}
	s.queuedFor = noNode
	s.traffic.lent(s.loop.Clock() - asked)
	if err != nil && clienterr.IsUnreachable(err) {
		s.srv.watch.Doubt(node)
	}
	if clienterr.IsLoginRefused(err) && s.db != nil { // during the login, every error ends the session
		err = s.checkCredential(node, err)
	}
	if err != nil {
		return nil, nil, err
	}
	return c, g, nil
}

// forsaken reports whether the session stands in line for a connection to a leader
// that is none any more: the line may not move, and nobody may have that connection.
func (s *session) forsaken() bool {
	return s.queuedFor != noNode && s.queuedFor != s.srv.board.View().Leader
}
