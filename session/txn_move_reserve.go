package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A transaction that has left its follower can only wait for a leader connection. A batch that must not wait
// for other clients (txn_brief.go) therefore acquires the connection first. It is not enough to see that one
// is free: another session may take it during the rollback on the follower.

// reservedConn is a leader connection that the current batch has acquired but not used yet.
type reservedConn struct {
	conn  *backend.Conn
	group *pool.Group
}

// giveUpIfPoolFull is a pool.Alternative that ends a wait for other sessions, but not one for a slow login.
type giveUpIfPoolFull struct {
	group   *pool.Group
	timeout pool.Alternative
}

// Exists implements pool.Alternative. The load includes the waiting request.
func (g giveUpIfPoolFull) Exists() bool { return g.timeout.Exists() && g.group.FallbackLoad().Free < 0 }

// maxWaitToMove is how long a transaction waits for a leader connection for a statement that may also run on its
// follower. It outlasts an ordinary queue, and ends a thread's wait for its own connections.
const maxWaitToMove = time.Second

// reserveLeaderConn acquires a connection for a move, within the leader's share for reads. It reports false if
// there is none without waiting for other clients.
func (s *session) reserveLeaderConn() bool { return s.reserveLeaderConnWithin(0) }

// reserveLeaderConnWithin is like reserveLeaderConn, but waits for other clients for the given time.
func (s *session) reserveLeaderConnWithin(limit time.Duration) bool {
	if s.reserved.conn != nil {
		return true
	}
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader || s.srv.WritesPaused() || limit == 0 && s.poolGroup(leader).FallbackLoad().Free <= 0 {
		return false
	}
	timeout := s.giveUpSoon()
	if limit > 0 {
		timeout = giveUpAt(wait.After(limit))
	}
	queue, brief := s.readQueue, s.briefUse
	s.readQueue, s.briefUse = readQueue{usesShare: true, giveUp: giveUpIfPoolFull{s.poolGroup(leader), timeout}}, false
	conn, group, err := s.acquireConn(leader, true)
	s.readQueue, s.briefUse, s.reserved = queue, brief, reservedConn{conn, group}
	return err == nil
}

// acquireReservedOrNewConn is like acquireConn for the leader, but prefers the reserved connection.
func (s *session) acquireReservedOrNewConn(node int) (*backend.Conn, *pool.Group, error) {
	if r := s.reserved; r.conn != nil && r.group == s.poolGroup(node) {
		s.reserved = reservedConn{}
		return r.conn, r.group, nil
	}
	s.releaseReservedConn()
	return s.acquireConn(node, true)
}

func (s *session) releaseReservedConn() {
	if r := s.reserved; r.conn != nil {
		s.reserved = reservedConn{}
		r.group.Release(r.conn)
	}
}
