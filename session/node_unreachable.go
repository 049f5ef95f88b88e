package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A node is unreachable if it does not respond even to a ping (topology.Node.Unreachable), which a
// server that is only slow does. Work that can be repeated without harm leaves such a node at once:
// connection attempts, logins, and reads on a follower that have returned nothing yet. Statements
// and transactions on an unreachable leader cannot be repeated, so they get time for the network to
// recover (Options.leaderSilenceLimit). They then fail like any request whose connection is lost,
// with SQLSTATE 08007 if they may have committed.

// leaderSilenceLimit returns how long a statement or transaction waits for an unreachable leader. It
// is not less than the time for which a new statement would wait.
func (o *Options) leaderSilenceLimit() time.Duration { return max(o.Silence, o.LeaderWait) }

// shouldAbandonServerConn reports whether the connection that the session holds must be closed because
// its server has stopped responding. A connection that has received data in the meantime is kept.
func (s *session) shouldAbandonServerConn(v *topology.View, now topology.Instant) bool {
	o, n := s.srv.options(), &v.Nodes[s.held.Conn.Node]
	hasLasted := func(since topology.Instant, limit time.Duration) bool {
		return since != 0 && now.Since(since) >= limit && s.held.Conn.Net.Quiet() >= limit
	}
	switch {
	case o.Silence == 0:
		return false
	case s.held.OnLeader: // an idle pinned session waits for nothing, and would lose its state
		return (s.isBusy() || s.txn.IsOpen()) && hasLasted(n.Unreachable, o.leaderSilenceLimit())
	case n.Unreachable != 0 && s.canRetryReadElsewhere(v) && hasLasted(n.Unreachable, now.Since(n.Unreachable)):
		return true
	default:
		return hasLasted(n.Silent, o.Silence)
	}
}

// canRetryReadElsewhere reports whether the session is waiting for a read that would be retried if its
// connection were lost, and another node could serve it.
func (s *session) canRetryReadElsewhere(v *topology.View) bool {
	if s.requestState == nil || s.held.Pins != route.PinNone {
		return false
	}
	onShortcut := s.shortcut.stage == stageSent || s.shortcut.stage == stageSpeculating
	retryable := onShortcut || s.waiter.Task != nil && s.req.Retryable && s.req.ResponseHeld
	return retryable && (v.Leader != topology.NoLeader && !s.readOnly || readplan.HasAnyFollower(v, 0))
}

// isUnresponsiveServerError reports whether err is the loss of a connection that the proxy closed
// because its server stopped responding.
func isUnresponsiveServerError(err error) bool {
	lost, ok := errors.AsType[*relay.ConnLostError](err)
	return ok && lost.Cause == errServerUnresponsive
}
