package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/wait"
)

// recordReportedCommit records a commit that a command tag has indicated, before the client learns
// of it. If the transaction may have run DDL, it also invalidates the cached catalog.
func (s *session) recordReportedCommit() {
	if s.req.Commit != request.CommitReported || s.held.Conn == nil {
		return
	}
	s.req.Commit = request.CommitRecorded
	s.token.RecordWrite(s.held.Conn.Node)
	s.req.RecordDDL(&s.req.Class)
	if s.req.SawCommit {
		s.req.InvalidateCatalogAfterDDL()
	} else { // the tags ROLLBACK and PREPARE do not prove that the block has ended
		s.req.InvalidateCatalogIfRanDDL()
	}
}

// finishChainedCommit records a commit that leaves the session in a new transaction, as COMMIT AND
// CHAIN does. If the client must get its token now, it waits for the commit's LSN.
func (s *session) finishChainedCommit() {
	if s.recordReportedCommit(); s.fetchesLSNAfterCommit() {
		s.token.Resolve(wait.After(s.srv.options().LeaderWait))
	}
}
