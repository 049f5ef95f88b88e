package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A server that is shut down in the smart way takes no new connections and waits for those
// that it has to end. Most of these are ours, and nobody could write as long as they stay. So
// when the watcher sees it (topology.Rejecting), they are closed: idle ones by the pool, and
// those that sessions hold as soon as they are in no transaction. Then the server stops, and
// what follows is a restart or a change of the leader like any other.

// errServerShuttingDown is the cause of a connection's loss when it was closed because its server is
// shutting down.
var errServerShuttingDown = errors.New("the server is shutting down")

// serverShutdownError is what a client is told whose session had something on that connection: what the
// server tells those whom it does not wait for.
var serverShutdownError = wire.Error{Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}

// closeIdleConnsToNode closes the connections that one loop's sessions hold to a node outside transactions,
// and has those who stand in line for one go on.
func (ls *loopState) closeIdleConnsToNode(node int) {
	for x := range ls.sessions {
		switch {
		case x.serverConn == nil && x.waitsForFormerLeader():
			x.waker().Wake()
		case x.serverConn != nil && x.serverConn.Node == node && x.closeCause == nil && !x.isBusy() && x.txnStatus == wire.Idle:
			x.closeCause = errServerShuttingDown
			_ = x.serverConn.Net.Close() // which wakes the session
		}
	}
}
