package session

import (
	"encoding/binary"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txn"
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
func (s *session) warnIfStartTimeChanged(b *batch) error {
	if !s.txn.HasLostStartTime() || !s.callsTxnStartTime(&b.class) || s.txn.Status() != wire.InTx && !b.class.Multi {
		return nil
	}
	if first := s.firstStatementKind(b); first == route.Commit || first == route.Rollback {
		return nil
	}
	s.txn.Record().RecordStartTimeWarning()
	s.front.Out.AppendMessage(s.held.Conn, warningStartTimeChanged.AppendNotice)
	return s.flushToClient()
}

// waitToKeepStartTime returns how long the batch should wait for its follower for the sake of now(), instead of moving.
func (s *session) waitToKeepStartTime(b *batch) time.Duration {
	record := s.txn.Record()
	switch {
	case !record.UsedStartTime():
		return 0
	case s.callsTxnStartTime(&b.class):
		return maxWaitForStartTime - record.Waited()
	}
	return maxWaitToMove - record.Waited()
}

// entryToKeepStartTime reports whether a batch that would take its transaction to the leader stays on the follower for the sake of
// now(), and returns what to record for it. It stays if it only reads and changes local settings, and the transaction can still move later.
func (s *session) entryToKeepStartTime(b *batch) (entry txn.Entry, stays bool) {
	if !s.txn.Record().UsedStartTime() || !b.complete || b.size > clientsettings.MaxBytes || s.settings.WouldExceedLimit(&b.class) {
		return entry, false
	}
	inOneString := b.class.Multi && s.cycle.HasQuery()
	stays = !s.batchExecutes(b, func(c *route.Class) bool {
		return c.Kind != route.Read && (inOneString || c.Reason != route.ReasonSetting || c.Sets != "" || c.Pin != route.PinNone)
	})
	if inOneString {
		return txn.ReadEntry(), stays && s.batchMayReadRows(b)
	}
	return s.batchEntry(&b.class), stays
}

// callsTxnStartTime reports whether the current batch may call a function such as now().
func (s *session) callsTxnStartTime(class *route.Class) bool {
	return s.findStartTime(class, route.CallsStartTime, func([]byte) bool { return false })
}

// usesTxnStartTime is like callsTxnStartTime, but also counts literals and parameters such as 'today', whatever their type.
func (s *session) usesTxnStartTime(class *route.Class) bool {
	return s.findStartTime(class, route.Timely, bindsTxnStartTime)
}

func (s *session) findStartTime(class *route.Class, inText, inBind func([]byte) bool) bool {
	if class.Timed && s.cycle.hasBind {
		return true
	}
	var scan textScan
	for i := range s.cycle.Steps {
		switch st := &s.cycle.Steps[i]; {
		case st.Type == wire.Query && inText(s.settings.Syntax.Masked(s.stepBody(st))):
			return true
		case st.Type == wire.Bind && st.Stmt != nil:
			if text, ok := scan.next(st.Stmt); !ok || inText(s.settings.Syntax.Masked(text)) || inBind(s.stepBody(st)) {
				return true
			}
		}
	}
	return false
}

// bindsTxnStartTime reports whether a Bind message has a parameter such as 'now'.
func bindsTxnStartTime(bind []byte) bool {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if len(rest) < 2 {
		return false // the server will reject the malformed message
	}
	const longest = 200 // a longer value is not a date, and prose often contains words like "now"
	rest = rest[min(len(rest), 2+2*int(binary.BigEndian.Uint16(rest))):]
	if len(rest) < 2 {
		return false
	}
	count, rest := binary.BigEndian.Uint16(rest), rest[2:]
	for ; count > 0 && len(rest) >= 4; count-- {
		size := min(max(0, int(int32(binary.BigEndian.Uint32(rest)))), len(rest)-4)
		if size <= longest && route.TimelyValue(rest[4:4+size]) {
			return true
		}
		rest = rest[4+size:]
	}
	return false
}
