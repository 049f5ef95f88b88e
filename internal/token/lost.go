package token

import (
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// CheckForLoss returns an error, once, if v shows that a failover has lost something that the session wrote or read
// (SQLSTATE LS001), or may have lost a write whose LSN the proxy never learned (LS003).
func (t *Tracker) CheckForLoss(v *topology.View) error {
	switch fate, at := t.Memory.CheckFailoverLoss(v, t.IsReported()); fate {
	case memory.MaybeLost:
		t.shared.Counters.UnknownWriteStatuses.Add(1)
		return writeStatusUnknownError(t.session.Policy().Delivery)
	case memory.Lost:
		t.shared.Counters.LostWrites.Add(1)
		return lostWriteError(at)
	}
	return nil
}

// lostWriteError returns the error for a write whose position is not in the leader's timeline
// history.
func lostWriteError(at lsn.Position) *wire.Error {
	return &wire.Error{
		Code: sqlstate.WriteLost, Message: "a write of this session may have been lost in a failover",
		Detail: "Position " + at.String() + " is not in the history of the current leader's timeline.",
		Hint:   "The session continues from the current leader's state. Check whether its latest writes still exist.",
	}
}

// writeStatusUnknownError returns the error for a write that may or may not have survived a
// failover. If tokens are delivered inline, this happens only when the leader failed between the
// commit and the query for the commit's LSN.
func writeStatusUnknownError(d placement.Delivery) *wire.Error {
	hint := ""
	if d != placement.DeliverInline {
		hint = " Set lsnproxy.delivery = inline to fetch the LSN with each commit."
	}
	return &wire.Error{
		Code: sqlstate.WriteStatusUnknown, Message: "could not determine whether the last write of this session survived a failover",
		Detail: "The leader became unavailable before the proxy learned the LSN of the write.",
		Hint:   "The session continues from the current leader's state. Check whether its latest writes still exist." + hint,
	}
}
