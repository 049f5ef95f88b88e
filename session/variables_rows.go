package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/relay"
)

var errNoCommitLSN = errors.New("could not determine the WAL position of the last write")

// coverCommitsOfBatch advances the token past the commits earlier in the running batch. Their LSN comes
// from the leader's next health check, because the connection is still in use. If there is none, the
// connection counts as lost: the server has gone on, so the SHOW alone cannot fail.
func (s *session) coverCommitsOfBatch() error {
	if s.recordReportedCommit(); s.token.Memory.HasPendingWrite() {
		s.token.ResolveDespiteCancel()
	}
	if s.token.Memory.HasPendingWrite() {
		return &relay.ConnLostError{Cause: errNoCommitLSN}
	}
	return nil
}
