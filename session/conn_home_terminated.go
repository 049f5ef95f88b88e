package session

import (
	"context"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session ends if an administrator terminates the backend of its home connection, because that is
// the process ID that the client knows. The server sends the same SQLSTATE, 57P01, in two cases
// that must not end the session, which may be idle or working on another server:
//
//   - The server shuts down. It then refuses connections, or has started again since.
//   - The server is a former leader, whose sessions are terminated to stop direct clients. The
//     proxy may not know yet that it has been replaced, for example just after a network partition.

// terminationTimeout limits each wait for the server while the proxy detects a termination. A client
// whose termination is not proved by then continues. Administrators terminate sessions when the
// server is overloaded, so this must allow for slow responses.
const terminationTimeout = 5 * time.Second

// handleHomeConnLost is called when the server has closed the session's idle home connection.
// The argument terminated is true if it reported SQLSTATE 57P01. The method may run on any event loop.
func (s *session) handleHomeConnLost(home checkout.HomeBackend, terminated bool) {
	if terminated && !checkout.IsFormerLeader(s.srv.board.View(), home.Node) {
		s.postToLoop(func() { s.startBackendTerminationCheck(home) })
	}
}

// startBackendTerminationCheck starts a background check of why the server closed the session's home
// connection. The session starts no statement until the cause is known.
// startBackendTerminationCheck runs on the session's event loop.
func (s *session) startBackendTerminationCheck(home checkout.HomeBackend) {
	if home.Pid != s.pid || s.srv.closing.Load() {
		return
	}
	address, login := s.source.HomeGroup.Address(), s.source.Spec.Login
	s.checkingTermination = true
	s.srv.background.Go(func() { // ends within terminationTimeout; Server.Close waits for it
		ctx, cancel := context.WithTimeout(s.srv.ctx, terminationTimeout)
		defer cancel()
		targeted := s.srv.wasClientTerminated(ctx, home, address, login)
		s.postToLoop(func() { s.finishBackendTerminationCheck(targeted) })
	})
}

// wasClientTerminated reports whether the termination of a home connection's backend was meant for
// the client. It blocks until it knows or ctx ends.
func (s *Server) wasClientTerminated(ctx context.Context, home checkout.HomeBackend, address string, login backend.Login) bool {
	lostAt := topology.Now()
	login.Params = []wire.Param{{Name: "default_transaction_read_only", Value: backend.Inherit}}
	rows, err := backend.AskInternal(ctx, address, login, fmt.Sprintf(
		"SELECT %s, pg_catalog.current_setting('default_transaction_read_only')", buildNotRestartedCondition(home.Opened)))
	readOnly := false
	switch {
	case err != nil && (definitions.IsLoginRefused(err) || backend.Full(err)): // the server is up
	case err != nil, len(rows) != 1, len(rows[0]) != 2, rows[0][0] != "t":
		return false
	default:
		readOnly = rows[0][1] == "on"
	}
	if _, leased := s.leaderEpochIfWritable(home.Node); leased && s.options().Mandate != nil {
		return true // no other node can lead while the write lease lasts
	}
	// A follower may have been promoted just now. It replaces the leader only after a later check of that.
	s.awaitHealthChecksSince(ctx, lostAt)
	s.awaitHealthChecksSince(ctx, topology.Now())
	if checkout.IsFormerLeader(s.board.View(), home.Node) {
		return false
	}
	// Without a write lease, the proxy may have missed a failover. The coordinator makes a former
	// leader read-only before it terminates the sessions there.
	_, writable := s.leaderEpochIfWritable(home.Node)
	return writable || !readOnly
}

// awaitHealthChecksSince waits until the leader and every usable follower have been sampled after the
// given instant and the leader is not suspended, or until ctx ends.
func (s *Server) awaitHealthChecksSince(ctx context.Context, since topology.Instant) {
	sampled := make(chan struct{})
	defer s.watcher.Await(lagwatch.Need{Leader: true, Followers: true, Node: noNode, Next: true}, func(v *topology.View) bool {
		for i := range v.Nodes {
			if n := &v.Nodes[i]; n.State == topology.Usable && n.Sampled < since {
				return false
			}
		}
		return !v.LeaderSuspended
	}, func() { close(sampled) }).Cancel()
	select {
	case <-sampled:
	case <-ctx.Done():
	}
}

// finishBackendTerminationCheck ends the session if the check found that the client was terminated.
// It runs on the session's event loop.
func (s *session) finishBackendTerminationCheck(wasTerminated bool) {
	s.checkingTermination = false
	if wasTerminated {
		s.terminate()
	}
	s.waiter.Wake()
}
