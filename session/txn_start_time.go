package session

import (
	"encoding/binary"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// now() is the time at which a transaction began on its server, and no command can set it. So a deferred transaction begins on
// a server when it first uses that time. A transaction on a follower does not move for a statement that uses it again. If it
// has moved for another statement, the next use fails.

var errStartTimeChanged = &wire.Error{
	Code: sqlstate.ActiveTransaction, Message: "cannot use the start time of a transaction that has moved to another server",
	Detail: "The transaction has used now() on a follower, and would now get a different value.",
	Hint:   "Begin the transaction without READ ONLY, or use statement_timestamp().",
}

// checkStartTime returns errStartTimeChanged if the batch would see another start time than earlier statements did.
func (s *session) checkStartTime(b *batch) error {
	if !s.txn.HasLostStartTime() || s.txn.Status() != wire.InTx || !s.usesTxnStartTime(&b.class) {
		return nil
	}
	if first := s.firstStatementKind(b); first == route.Commit || first == route.Rollback {
		return nil
	}
	return errStartTimeChanged
}

// usesTxnStartTime reports whether the current batch may use the transaction's start time, as now()
// does. That time must be the same for the whole transaction.
func (s *session) usesTxnStartTime(class *route.Class) bool {
	if class.Timed && s.cycle.hasBind {
		return true
	}
	var scan textScan
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && route.Timely(s.syntax.Masked(s.stepBody(st))):
			return true
		case st.typ == wire.Bind && st.stmt != nil:
			if text, ok := scan.next(st.stmt); !ok || route.Timely(s.syntax.Masked(text)) || bindsTxnStartTime(s.stepBody(st)) {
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
