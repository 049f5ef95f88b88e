package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/wire"
)

// addClusterStateToError adds a hint to e. It adds the state of the nodes as well if the client is
// authenticated or on the proxy's own host.
func (s *session) addClusterStateToError(e *wire.Error) *wire.Error {
	e.Hint = "No statement was run. Retry shortly. Run lsnproxy status on the proxy's host to see the state of each server."
	if s.authenticated || login.IsLocal(s.remoteAddr()) {
		e.Detail += s.srv.board.View().Text()
	}
	return e
}

var errCancelled = clienterr.ErrCanceled

// shouldStopWaiting reports whether to stop waiting for a pooled connection.
func (s *session) shouldStopWaiting() bool {
	return s.waiter.Cancelled || s.srv.graceExpired.Load() || s.source.WaitsForFormerLeader()
}
