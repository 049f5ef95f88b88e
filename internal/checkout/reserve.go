package checkout

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A transaction that has left its follower can only wait for a leader connection. A batch that must not wait
// for other clients therefore acquires the connection first. It is not enough to see that one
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

// Reserve acquires a connection for a move, within the leader's share for reads. It waits for other clients up to
// the limit, and reports whether it has one.
func (k *Checkout) Reserve(limit time.Duration) bool {
	if k.reserved.conn != nil {
		return true
	}
	leader := k.Source.cluster.Board.View().Leader
	if leader == topology.NoLeader || k.Session.AreWritesPaused() || limit == 0 && k.Source.Group(leader).FallbackLoad().Free <= 0 {
		return false
	}
	timeout := k.GiveUpSoon()
	if limit > 0 {
		timeout = giveUpAt(wait.After(limit))
	}
	conn, group, err := k.AcquireApart(leader, Options{usesShare: true, GiveUp: giveUpIfPoolFull{k.Source.Group(leader), timeout}}, false)
	k.reserved = reservedConn{conn, group}
	return err == nil
}

// acquireReservedOrNewConn is like Acquire for the leader, but prefers the reserved connection.
func (k *Checkout) acquireReservedOrNewConn(node int) (*backend.Conn, *pool.Group, error) {
	if r := k.reserved; r.conn != nil && r.group == k.Source.Group(node) {
		k.reserved = reservedConn{}
		return r.conn, r.group, nil
	}
	k.ReleaseReserved()
	return k.Acquire(node, true)
}

// ReleaseReserved releases the connection of Reserve, if the batch has not used it.
func (k *Checkout) ReleaseReserved() {
	if r := k.reserved; r.conn != nil {
		k.reserved = reservedConn{}
		r.group.Release(r.conn)
	}
}
