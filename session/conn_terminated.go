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

// serverEndedSession reports whether a server has ended its connection because it was told
// to end this very session, as opposed to going down or losing it. Then the
// session ends as it would without a proxy: one of PostgreSQL's timeouts for
// sessions has passed (ProcessInterrupts in tcop/postgres.c), or somebody has
// called pg_terminate_backend. A server that is being shut down says the same
// words as the latter.
func (s *session) serverEndedSession(fatal *wire.Error) bool {
	if fatal == nil {
		return false
	}
	switch fatal.Code {
	case sqlstate.IdleInTransactionTimeout, sqlstate.TransactionTimeout, sqlstate.IdleSessionTimeout: // idle in a transaction, transaction too long, idle session
		return true
	case sqlstate.AdminShutdown:
		return s.serverStillUp()
	}
	return false
}

// serverUpCheckTimeout bounds the question whether a server is still up.
const serverUpCheckTimeout = 5 * time.Second

// serverStillUp reports whether the server of the held connection takes connections,
// and is the one that took this one. While it shuts down it takes none, from
// before it tells its sessions (pmdie in postmaster.c), and after a restart it is
// younger than the connection.
func (s *session) serverStillUp() bool {
	c := s.serverConn
	address := s.srv.board.View().Nodes[c.Node].Address
	login := s.connSpec.login
	login.Verify = s.srv.watcher.Verifier(c.Node)
	login.Params = []wire.Param{{Name: "application_name", Value: "lsnproxy"}}
	up := false
	s.task.Offload(func() {
		ctx, cancel := context.WithTimeout(s.srv.ctx, serverUpCheckTimeout)
		defer cancel()
		age := topology.Now().Since(c.Opened)
		rows, err := backend.Ask(ctx, address, login, fmt.Sprintf(
			"SELECT pg_catalog.clock_timestamp() - pg_catalog.pg_postmaster_start_time() > '%d microseconds'", age.Microseconds()))
		up = err == nil && len(rows) == 1 && rows[0][0] == "t"
	})
	return up
}
