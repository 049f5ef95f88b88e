package checkout

import (
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// RetryDelay is the delay between attempts to connect to an unreachable leader.
const RetryDelay = 50 * time.Millisecond

// AcquireLeader acquires a connection to the leader, provided that this proxy holds the write
// lease. It waits up to LeaderWait for a reachable leader.
func (k *Checkout) AcquireLeader() (conn *backend.Conn, group *pool.Group, node int, err error) {
	err = k.OnLeader(func(n int) (err error) {
		node = n
		if conn, group, err = k.acquireReservedOrNewConn(n); err == nil && !k.RecordEpoch(n) {
			group.Release(conn)
			err = clienterr.ErrLeaderChanged
		}
		return err
	})
	return conn, group, node, err
}

// DialLeader opens a connection to the leader outside the pool. If no leader is reachable, it waits
// for one until the timeout session.Options.LeaderWait expires.
func (k *Checkout) DialLeader(login backend.Login) (conn *backend.Conn, err error) {
	err = k.OnLeader(func(node int) (err error) {
		conn, err = k.Source.cluster.Pool.Dial(k.Client.Waiter.Task, node, k.Source.cluster.Board.View().Nodes[node].Address, login)
		if err == nil && !k.RecordEpoch(node) {
			conn.Close()
			err = clienterr.ErrLeaderChanged
		}
		return err
	})
	return conn, err
}

// OnLeader calls connect with the leader's node index. It retries for up to LeaderWait while
// the leader is unreachable, and immediately if the leader has changed.
func (k *Checkout) OnLeader(connect func(node int) error) error {
	deadline := wait.After(k.Session.LeaderWait())
	for {
		node, err := k.AwaitLeader(deadline)
		if err != nil {
			return err
		}
		began := k.Client.Loop.Clock()
		err = connect(node)
		if err == nil || errors.Is(err, pool.ErrAlternative) {
			return err
		}
		if errors.Is(err, clienterr.ErrLeaderChanged) {
			// A long wait for the former leader's pool must leave time to wait for the new leader.
			deadline += topology.Instant(k.Client.Loop.Clock() - began)
			continue
		}
		if !clienterr.IsUnreachable(err) || wait.HasPassed(deadline) {
			return clienterr.FromConnect(err)
		}
		k.Client.Waiter.Sleep(RetryDelay)
		if k.Session.MustStop() {
			return clienterr.ErrShutdown
		}
	}
}

// AwaitLeader waits until there is a leader that this proxy may write to, and returns its node
// index. It fails if the client cancels, and at the deadline unless writes are paused.
func (k *Checkout) AwaitLeader(deadline topology.Instant) (int, error) {
	for {
		node, err := k.AwaitLeaderUntil(deadline)
		if err == nil || !k.Session.KeepsWaitingForLeader() {
			return node, err
		}
		deadline = wait.After(max(k.Session.LeaderWait(), RetryDelay))
	}
}

// AwaitLeaderUntil waits until there is a leader that this proxy may write to, and returns its node
// index. It fails at the deadline or if the client cancels.
func (k *Checkout) AwaitLeaderUntil(deadline topology.Instant) (int, error) {
	hasLeader := func(v *topology.View) bool { return v.Leader != topology.NoLeader }
	for k.Client.Waiter.ForView(wait.LeaderSample, hasLeader, deadline) {
		leader := k.Source.cluster.Board.View().Leader
		if _, ok := k.Session.EpochIfWritable(leader); ok {
			return leader, nil
		}
		if wait.HasPassed(deadline) {
			return placement.NoNode, &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "this proxy has no write lease",
				Detail: fmt.Sprintf("The coordinator did not grant a write lease within %s.", k.Session.LeaderWait()),
				Hint:   "The statement was not run. Retry it shortly, or connect through another proxy.",
			}
		}
		if k.Client.Waiter.Sleep(leaseRetryDelay); k.Client.Waiter.Cancelled || k.Session.MustStop() {
			break
		}
	}
	if k.Client.Waiter.Cancelled {
		return placement.NoNode, clienterr.ErrCanceled
	}
	return placement.NoNode, k.Session.WithClusterState(&wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "no leader is available to run this statement",
		Detail: fmt.Sprintf("No node that accepts writes was found within %s.\n", k.Session.LeaderWait()),
	})
}

// leaseRetryDelay is the interval at which a waiting session checks for a write lease.
const leaseRetryDelay = 10 * time.Millisecond

// RecordEpoch records the leader epoch in which the session may use the given node as the
// leader. It returns false if this proxy may not write to that node.
func (k *Checkout) RecordEpoch(node int) bool {
	epoch, ok := k.Session.EpochIfWritable(node)
	if ok {
		k.Held.Epoch = epoch
	}
	return ok
}
