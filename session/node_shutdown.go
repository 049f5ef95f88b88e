package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In a smart shutdown, a server refuses new connections and waits for the existing ones to end.
// Most of them belong to the proxy, and no client can write while they stay open. So when a health
// check detects the shutdown (topology.Rejecting), the pool closes its idle connections, and
// connections held by sessions are closed as soon as they are outside a transaction. The server
// then stops, and an ordinary restart or failover follows.

// errServerShuttingDown is the cause of a connection loss when the proxy closed the connection
// because its server is shutting down.
var errServerShuttingDown = errors.New("the server is shutting down")

// serverShutdownError is sent to a client whose session had state on a connection that was closed
// for a smart shutdown. It copies PostgreSQL's error for a fast shutdown.
var serverShutdownError = wire.Error{Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}

// closeIdleConnsToNode closes the connections to a node that the loop's sessions hold outside
// transactions, and wakes the sessions that are waiting for a connection to a former leader.
func (ls *loopState) closeIdleConnsToNode(node int) {
	for x := range ls.sessions {
		switch {
		case x.held.Conn == nil && x.source.WaitsForFormerLeader():
			x.waiter.Wake()
		case x.held.Conn != nil && x.held.Conn.Node == node && x.relay.CloseCause == nil && !x.isBusy() && !x.txn.IsOpen():
			x.interruptConn(errServerShuttingDown)
		}
	}
}
