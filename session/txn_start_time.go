package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// now() is the time at which a transaction began on its server, and no command can set it. So a deferred transaction begins on
// a server when it first uses that time, and a transaction that has used it on a follower avoids moving. If it must move, the client
// gets a warning at the next use. An error would fail transactions for a drained follower, or for a lock of their own that stops replay.

// maxWaitForStartTime limits the sum of a transaction's waits to keep that time. A wait may be what stops the follower's
// replay, so it is well below the lag at which a follower is dropped by default.
const maxWaitForStartTime = 3 * time.Second

var warningStartTimeChanged = &wire.Error{
	Severity: "WARNING", Code: sqlstate.Warning, Message: "the start time of the transaction has changed",
	Detail: "The transaction has used now() on a follower, and has then had to begin again.",
	Hint:   "Begin the transaction at REPEATABLE READ, or without READ ONLY.",
}

// warnIfStartTimeChanged warns the client, once, if the batch may see another start time than earlier statements did.
func (s *session) warnIfStartTimeChanged(b *request.Batch) error {
	if !s.txn.HasLostStartTime() || !s.req.CallsStartTime(&b.Class) || s.txn.Status() != wire.InTx && !b.Class.Multi {
		return nil
	}
	if first := s.req.FirstStatementKind(b); first == route.Commit || first == route.Rollback {
		return nil
	}
	s.txn.Record().RecordStartTimeWarning()
	s.front.Out.AppendMessage(s.held.Conn, warningStartTimeChanged.AppendNotice)
	return s.relay.Flush()
}

// waitToKeepStartTime returns how long the batch should wait for its follower for the sake of now(), instead of moving.
func (s *session) waitToKeepStartTime(b *request.Batch) time.Duration {
	record := s.txn.Record()
	switch {
	case !record.UsedStartTime():
		return 0
	case s.req.CallsStartTime(&b.Class):
		return maxWaitForStartTime - record.Waited()
	}
	return maxWaitToMove - record.Waited()
}
