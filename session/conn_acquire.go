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
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// leaderRetryDelay is the delay between attempts to connect to an unreachable leader.
const leaderRetryDelay = 50 * time.Millisecond

// acquireLeaderConn acquires a connection to the leader, provided that this proxy holds the write
// lease. It waits up to LeaderWait for a reachable leader.
func (s *session) acquireLeaderConn() (conn *backend.Conn, group *pool.Group, node int, err error) {
	err = s.connectToLeaderWithRetry(func(n int) (err error) {
		node = n
		if conn, group, err = s.acquireReservedOrNewConn(n); err == nil && !s.recordLeaderEpoch(n) {
			group.Release(conn)
			err = errLeaderChanged
		}
		return err
	})
	return conn, group, node, err
}

// connectToLeaderWithRetry calls connect with the leader's node index. It retries for up to LeaderWait while
// the leader is unreachable, and immediately if the leader has changed.
func (s *session) connectToLeaderWithRetry(connect func(node int) error) error {
	deadline := wait.After(s.srv.options().LeaderWait)
	for {
		node, err := s.awaitLeader(deadline)
		if err != nil {
			return err
		}
		began := s.loop.Clock()
		err = connect(node)
		if err == nil || errors.Is(err, pool.ErrAlternative) {
			return err
		}
		if errors.Is(err, errLeaderChanged) {
			// A long wait for the former leader's pool must leave time to wait for the new leader.
			deadline += topology.Instant(s.loop.Clock() - began)
			continue
		}
		if !clienterr.IsUnreachable(err) || wait.HasPassed(deadline) {
			return clienterr.FromConnect(err)
		}
		s.waiter.Sleep(leaderRetryDelay)
		if s.mustStopForShutdown() {
			return errProxyShuttingDown
		}
	}
}

// awaitLeaderUntil waits until there is a leader that this proxy may write to, and returns its node
// index. It fails at the deadline or if the client cancels.
func (s *session) awaitLeaderUntil(deadline topology.Instant) (int, error) {
	hasLeader := func(v *topology.View) bool { return v.Leader != topology.NoLeader }
	for s.waiter.ForView(wait.LeaderSample, hasLeader, deadline) {
		leader := s.srv.board.View().Leader
		if s.srv.mayWriteTo(leader) {
			return leader, nil
		}
		if wait.HasPassed(deadline) {
			return noNode, &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "this proxy has no write lease",
				Detail: fmt.Sprintf("The coordinator did not grant a write lease within %s.", s.srv.options().LeaderWait),
				Hint:   "The statement was not run. Retry it shortly, or connect through another proxy.",
			}
		}
		if s.waiter.Sleep(leaseRetryDelay); s.waiter.Cancelled || s.mustStopForShutdown() {
			break
		}
	}
	if s.waiter.Cancelled {
		return noNode, errCancelled
	}
	return noNode, s.addClusterStateToError(&wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "no leader is available to run this statement",
		Detail: fmt.Sprintf("No node that accepts writes was found within %s.\n", s.srv.options().LeaderWait),
	})
}

// addClusterStateToError adds a hint to e. It adds the state of the nodes as well if the client is
// authenticated or on the proxy's own host.
func (s *session) addClusterStateToError(e *wire.Error) *wire.Error {
	e.Hint = "No statement was run. Retry shortly. Run lsnproxy status on the proxy's host to see the state of each server."
	if s.authenticated || login.IsLocal(s.remoteAddr()) {
		e.Detail += s.srv.board.View().Text()
	}
	return e
}

// leaseRetryDelay is the interval at which a waiting session checks for a write lease.
const leaseRetryDelay = 10 * time.Millisecond

// recordLeaderEpoch records the leader epoch in which the session may use the given node as the
// leader. It returns false if this proxy may not write to that node.
func (s *session) recordLeaderEpoch(node int) bool {
	epoch, ok := s.srv.leaderEpochIfWritable(node)
	if ok {
		s.held.Epoch = epoch
	}
	return ok
}

var errCancelled = clienterr.ErrCanceled

// acquireConn acquires a pooled connection to the given node. If the leader argument is true, it
// fails with errLeaderChanged as soon as that node is no longer the leader.
func (s *session) acquireConn(node int, leader bool) (*backend.Conn, *pool.Group, error) {
	g := s.poolGroup(node)
	if leader {
		if node != s.srv.board.View().Leader {
			return nil, nil, errLeaderChanged
		}
		s.queuedForLeader = int32(node)
	}
	request, start := s.poolRequest(), s.loop.Clock()
	if s.req.DefaultsUse == setting.ReadsDefaults && !s.onShortcut() {
		s.addStartupSettingsToRequest(&request)
	}
	s.applyReadAcquireOptions(&request)
	outdated := s.mayLackRoleChange(node)
	c, err := g.Acquire(s.waiter.Task, &request)
	for err == nil && s.reuse.MustReplace(c) {
		g.Destroy(c)
		if request.QueuedAt.IsZero() { // keep the place in the queue and the timeout, or others would take every new connection
			request.QueuedAt = time.Now().Add(-s.loop.Since(start))
		}
		c, err = g.Acquire(s.waiter.Task, &request)
	}
	if err != nil && (err == pool.ErrInterrupted || clienterr.IsUnreachable(err)) && s.waitsForFormerLeader() && !s.waiter.Cancelled && !s.srv.graceExpired.Load() {
		err = errLeaderChanged
	}
	s.queuedForLeader = noNode
	s.traffic.RecordAcquire(s.loop.Clock() - start)
	s.recordAbandonedConnWait(err, start)
	if err != nil && clienterr.IsUnreachable(err) {
		s.srv.watcher.Doubt(node)
	}
	if clienterr.IsLoginRefused(err) && s.db != nil { // a session that is still logging in needs no check, because any error ends it
		err = s.checkLeaderAcceptsLogin(node, err)
	}
	if err != nil {
		return nil, nil, err
	}
	c.Unfit = c.Unfit || outdated
	return c, g, nil
}

// mayLackRoleChange reports whether a follower may not yet have replayed the last change to the session's role.
// A connection that is opened there would keep the old role and settings after the replay.
func (s *session) mayLackRoleChange(node int) bool {
	v := s.srv.board.View()
	return s.user != nil && node != v.Leader && int64(v.Nodes[node].Fresh) < s.user.alteredAt.Load()
}

// waitsForFormerLeader reports whether the session is waiting for a connection to a node that is no
// longer the leader. Such a wait might never end, and the connection could not be used.
func (s *session) waitsForFormerLeader() bool {
	return s.queuedForLeader != noNode && int(s.queuedForLeader) != s.srv.board.View().Leader
}

// mustWaitForLeaderConn reports whether all connections to the leader belong to other sessions.
func (s *session) mustWaitForLeaderConn() bool {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return true
	}
	request := s.poolRequest()
	return (s.home.conn == nil || s.home.conn.Homeless()) && !s.poolGroup(leader).HasRoom(&request)
}

// withAnyConn calls the function use with a connection to any usable node, opened with the
// session's login. The function must leave the connection idle. If it fails, the connection is
// discarded.
func (s *session) withAnyConn(use func(*backend.Conn) error) error {
	s.briefUse = true
	defer func() { s.briefUse = false }()
	return s.connectToAnyNodeWithRetry(func(node int) error {
		c, g, err := s.acquireConn(node, node == s.srv.board.View().Leader)
		if err != nil {
			return err
		}
		if err := s.useWhileReachable(c, use); err != nil {
			g.Destroy(c)
			return err
		}
		g.Release(c)
		return nil
	})
}
