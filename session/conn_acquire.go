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

// heldConn is the server connection that a session holds over requests, and why.
type heldConn struct {
	serverConn           *backend.Conn
	group                *pool.Group           // conn's
	epoch                uint64                // of the decree under which conn was taken as a connection to the leader
	queuedForLeader      int                   // the leader for whose connection the session stands in line; noNode: it does not
	onLeader             bool                  // conn was taken as a connection to the leader
	pins                 route.Pin             // why conn is held beyond the transaction
	recheckPins          bool                  // conn may hold less than pinned says: ask it
	sentinelPending      bool                  // conn is to be asked whether a function has deallocated all statements
	briefUse             bool                  // the next one comes back after one answer, without the client's doing
	defaultsUse          setting.DefaultsUse   // of the present batch (startup_defaults.go)
	unresolved           *unresolvedStatements // what conn holds is for a catalog to tell; nil: that is known
	unresolvedOnLostConn *unresolvedStatements // what a connection that was lost held is for a catalog to tell
	ddlCatalogLoad       uint64                // the load of the catalog that tells of what the session has defined

	home              *backend.Home // home_connection.go; nil: it has none
	homeGroup         *pool.Group
	shouldStopWaiting func() bool // whether it is to leave the line for a connection
}

// leaderRetryDelay is how long to wait before a leader that does not answer is
// tried again.
const leaderRetryDelay = 50 * time.Millisecond

// acquireLeaderConn borrows a connection to the leader, and waits up to LeaderWait for
// there to be one that answers.
func (s *session) acquireLeaderConn() (conn *backend.Conn, group *pool.Group, node int, err error) {
	err = s.withLeaderNode(func(n int) (err error) {
		node = n
		if conn, group, err = s.acquireConn(n, true); err == nil && !s.bindLeaderEpoch(n) {
			group.Release(conn)
			err = errLeaderChanged
		}
		return err
	})
	return conn, group, node, err
}

// withLeaderNode calls connect with the leader's number, again for as long as
// LeaderWait while it finds no server there.
func (s *session) withLeaderNode(connect func(node int) error) error {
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
		if errors.Is(err, errLeaderChanged) {
			continue
		}
		if !clienterr.IsUnreachable(err) || time.Now().After(deadline) {
			return clienterr.FromConnect(err)
		}
		s.task.Sleep(leaderRetryDelay)
		if s.mustStopForShutdown() {
			return errProxyShuttingDown
		}
	}
}

// awaitLeader returns the node that takes writes, waiting for there to be one.
func (s *session) awaitLeader(deadline time.Time) (int, error) {
	hasLeader := func(v *topology.View) bool { return v.Leader != topology.NoLeader }
	for s.awaitView(leaderSampleNeed, hasLeader, deadline) {
		leader := s.srv.board.View().Leader
		if _, ok := s.srv.writableEpoch(leader); ok {
			return leader, nil
		}
		if !time.Now().Before(deadline) {
			return noNode, &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "this proxy may not write now",
				Detail: fmt.Sprintf("It has had no write lease from the proxies' coordinator for %s.", s.srv.options().LeaderWait),
				Hint:   "Nothing was run. Try again in a moment, or through another proxy.",
			}
		}
		if s.task.Sleep(leaseRetryDelay); s.cancelled || s.mustStopForShutdown() {
			break
		}
	}
	if s.cancelled {
		return noNode, errCancelled
	}
	return noNode, s.addClusterDetail(&wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "there is no leader to take this statement",
		Detail: fmt.Sprintf("No node that accepts writes was found within %s.\n", s.srv.options().LeaderWait),
	})
}

// addClusterDetail adds to an error what is known of the servers, for those who may know that: clients who
// have proved who they are, and those on the proxy's own host.
func (s *session) addClusterDetail(e *wire.Error) *wire.Error {
	e.Hint = "Nothing was run. Try again in a moment; lsnproxy status on the proxy's host says what is wrong with each server."
	if s.authenticated || login.IsLocal(s.remoteAddr()) {
		e.Detail += s.srv.board.View().Text()
	}
	return e
}

// leaseRetryDelay is how long to wait before a write lease is looked for again.
const leaseRetryDelay = 10 * time.Millisecond

// bindLeaderEpoch notes under which epoch the session may use a connection to node, as
// the leader; false: it may not, or not any more.
func (s *session) bindLeaderEpoch(node int) bool {
	epoch, ok := s.srv.writableEpoch(node)
	if ok {
		s.epoch = epoch
	}
	return ok
}

var errCancelled = clienterr.ErrCanceled

// acquireConn takes a connection to a node out of the pool: one to the leader, or else
// errLeaderChanged as soon as it is none any more.
func (s *session) acquireConn(node int, leader bool) (*backend.Conn, *pool.Group, error) {
	g := s.poolGroup(node)
	if leader {
		if node != s.srv.board.View().Leader {
			return nil, nil, errLeaderChanged
		}
		s.queuedForLeader = node
	}
	request, start := s.poolRequest(), s.loop.Clock()
	if s.defaultsUse == setting.ReadsDefaults && !s.onShortcut() {
		s.requireStartupDefaults(&request)
	}
	c, err := g.Acquire(s.task, &request)
	for err == nil && s.mustReplaceConn(c) {
		g.Destroy(c)
		c, err = g.Acquire(s.task, &request)
	}
	if err == pool.ErrInterrupted && s.waitsForFormerLeader() && !s.cancelled && !s.srv.graceExpired.Load() {
		err = errLeaderChanged
	}
	s.queuedForLeader = noNode
	s.traffic.recordAcquire(s.loop.Clock() - start)
	if err != nil && clienterr.IsUnreachable(err) {
		s.srv.watcher.Doubt(node)
	}
	if clienterr.IsLoginRefused(err) && s.db != nil { // during the login, every error ends the session
		err = s.checkCredential(node, err)
	}
	if err != nil {
		return nil, nil, err
	}
	return c, g, nil
}

// waitsForFormerLeader reports whether the session stands in line for a connection to a leader
// that is none any more: the line may not move, and nobody may have that connection.
func (s *session) waitsForFormerLeader() bool {
	return s.queuedForLeader != noNode && s.queuedForLeader != s.srv.board.View().Leader
}
