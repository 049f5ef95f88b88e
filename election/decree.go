package election

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Decree is the leader record: it names the database leader. The coordinator proposes it, and it
// takes effect once a majority of the voters has stored it.
type Decree struct {
	// Epoch is the version number of the leader record. It increases by one whenever a field other
	// than Plan changes, and is 0 before the first record.
	Epoch uint64 `json:"epoch"`
	// SystemID is the PostgreSQL cluster's system identifier (pg_control_system).
	SystemID uint64 `json:"system_id,omitempty"`
	// Leader is the address of the node that accepts writes, or "" while no proxy may write.
	Leader string `json:"leader,omitempty"`
	// Timeline is the leader's timeline.
	Timeline uint32 `json:"timeline,omitempty"`
	// Plan describes a leader change in progress, so that the next coordinator can continue it.
	// This package does not interpret it. Only voters receive it.
	Plan json.RawMessage `json:"plan,omitempty"`
}

// Equal reports whether two leader records are equal, comparing their Plan fields byte for byte.
func (d Decree) Equal(o Decree) bool { return d.equalExceptPlan(o) && bytes.Equal(d.Plan, o.Plan) }

// equalExceptPlan reports whether two leader records are equal in all fields but Plan.
func (d Decree) equalExceptPlan(o Decree) bool {
	return d.Epoch == o.Epoch && d.SystemID == o.SystemID && d.Leader == o.Leader && d.Timeline == o.Timeline
}

// canReplace reports whether the leader record d may replace the given earlier record: d must have
// the next epoch, or differ only in its Plan field.
func (d Decree) canReplace(previous Decree) bool {
	if d.Epoch == previous.Epoch {
		return d.equalExceptPlan(previous)
	}
	return d.Epoch == previous.Epoch+1
}

// Failover is the history entry of a completed leader change.
type Failover struct {
	Epoch      uint64    `json:"epoch"` // epoch of the leader record (Decree) that named the new leader
	Old        string    `json:"old"`
	New        string    `json:"new"`
	Trigger    string    `json:"trigger"`
	Timeline   uint32    `json:"timeline"` // the new leader's timeline
	Began      time.Time `json:"began"`
	PromotedAt time.Time `json:"promoted_at"`
	LostAtMost uint64    `json:"lost_at_most"` // upper bound on the bytes of WAL lost, as currently known
	// From is the timeline from which the new timeline branched, and Branch is the LSN at which it
	// did. The old timeline's WAL after that LSN is lost.
	From   uint32  `json:"from"`
	Branch lsn.LSN `json:"branch"`
	// Unplaced means that the loss may exceed LostAtMost, because the LSN of an acknowledged commit
	// or of the branch point is unknown.
	Unplaced bool `json:"unplaced,omitempty"`
	// OldLeaderUnseen means that the loss may exceed LostAtMost, because the end of the former leader's
	// WAL has not been read since the change.
	OldLeaderUnseen bool `json:"old_leader_unseen,omitempty"`
	// Unforeseen is the part of LostAtMost that no proxy knew of, until the former leader returned.
	Unforeseen uint64 `json:"unforeseen,omitempty"`
	// Expected is how much WAL the new leader seemed to have when it was chosen, if that is beyond Branch.
	Expected lsn.LSN `json:"expected,omitempty"`
}

// Maintenance is a maintenance window for the servers. Each proxy compares the window's end with
// its own wall clock, so the proxies' clocks should agree to within a few seconds.
type Maintenance struct {
	Until time.Time `json:"until"` // zero if there is no window
}

// On reports whether the maintenance window is open at the given time.
func (m Maintenance) On(now time.Time) bool { return now.Before(m.Until) }

// maxFailovers is the number of entries that the failover history keeps.
const maxFailovers = 100

// maxPlan is the size limit, in bytes, of the description of a leader change in progress
// (Decree.Plan), which must fit in one message.
const maxPlan = 64 << 10
