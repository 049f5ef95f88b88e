package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
)

// recordFollowerBatch records a batch that has run, if its transaction is open on a follower.
func (s *session) recordFollowerBatch(done *request.FollowerBatch) error {
	c := &s.req.Cycle
	if s.held.Conn == nil || s.held.OnLeader || !s.txn.IsOnServer() {
		return nil
	}
	s.txn.RecordOnFollower(&done.Batch, &txn.Outcome{
		Ended:  c.SawCommit || c.SawRollback && !done.OnlySavepoints,
		Failed: c.Failed, FailedLate: c.StmtCompleted, FailedAfterSnapshot: c.FailedAfterSnapshot,
		Portals: c.PortalChanges(),
	}, s.policy.Current)
	record := s.txn.Record()
	// Only this connection can run an EXECUTE again, and knows which of the client's names remain (package outbound).
	if c.HasExecute && s.held.Conn.Statements.Own != nil {
		record.MarkIncomplete()
	}
	names := record.UnknownSettings()
	if len(names) == 0 {
		return nil
	}
	var row, sql string
	var err error
	if s.isTxnFullyRecorded() {
		err = s.queryAfterResponse(func() (err error) {
			row, err = s.relay.QueryValue(setting.ValuesQuery(names, true))
			return err
		})
	}
	if row != "" {
		sql = setting.SetLocalQuery(row)
	}
	record.SetValues(sql)
	return err
}
