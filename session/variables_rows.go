package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/wire"
)

// writeVariableRow adds the row of a SHOW to the output.
func (s *session) writeVariableRow(name string) error {
	if name == "token" {
		if err := s.coverCommitsOfBatch(); err != nil {
			return err
		}
	}
	s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return wire.AppendDataRow(b, s.variableValue(name)) })
	return nil
}

var errNoCommitLSN = errors.New("could not determine the WAL position of the last write")

// coverCommitsOfBatch advances the token past the commits earlier in the running batch. Their LSN comes
// from the leader's next health check, because the connection is still in use. If there is none, the
// connection counts as lost: the server has gone on, so the SHOW alone cannot fail.
func (s *session) coverCommitsOfBatch() error {
	if s.recordReportedCommit(); s.token.Memory.HasPendingWrite() {
		s.token.ResolveDespiteCancel()
	}
	if s.token.Memory.HasPendingWrite() {
		return &connLostError{cause: errNoCommitLSN}
	}
	return nil
}
