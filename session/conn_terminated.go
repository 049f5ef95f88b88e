package session

import (
	"context"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// serverEndedSession reports whether a FATAL error means that the server ended this particular
// session on purpose: a session timeout expired (ProcessInterrupts in tcop/postgres.c), or
// pg_terminate_backend was called. The client's session then ends as it would without a proxy. A
// shutdown produces the same error as pg_terminate_backend, so serverStillUp is used to tell the
// two apart.
func (s *session) serverEndedSession(fatal *wire.Error) bool {
	if fatal == nil {
		return false
	}
	switch fatal.Code {
	case sqlstate.IdleInTransactionTimeout, sqlstate.TransactionTimeout, sqlstate.IdleSessionTimeout:
		return true
	case sqlstate.AdminShutdown:
		return s.serverStillUp()
	}
	return false
}

// serverUpCheckTimeout is the timeout for the query that checks whether a server is still up after
// it has terminated a connection.
const serverUpCheckTimeout = 5 * time.Second

// serverStillUp reports whether the server of the held connection accepts connections and has not
// restarted. A server that is shutting down stops accepting connections before it signals its
// sessions (pmdie in postmaster.c). A restarted server has a start time later than the
// connection's.
func (s *session) serverStillUp() bool {
	c := s.held.Conn
	address := s.srv.board.View().Nodes[c.Node].Address
	login := s.source.Spec.Login
	login.Verify = s.srv.watcher.Verifier(c.Node)
	login.Params = nil
	up := false
	s.waiter.Task.Offload(func() {
		ctx, cancel := context.WithTimeout(s.srv.ctx, serverUpCheckTimeout)
		defer cancel()
		rows, err := backend.AskInternal(ctx, address, login, "SELECT "+buildNotRestartedCondition(c.Opened))
		up = err == nil && len(rows) == 1 && rows[0][0] == "t"
	})
	return up
}

// buildNotRestartedCondition returns an SQL expression that is true if the server has been running
// since the given instant.
func buildNotRestartedCondition(since topology.Instant) string {
	age := topology.Now().Since(since)
	return fmt.Sprintf("pg_catalog.clock_timestamp() - pg_catalog.pg_postmaster_start_time() > '%d microseconds'", age.Microseconds())
}
