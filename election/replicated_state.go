package election

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// replicatedState is the state that Raft replicates. Its maps and slices are replaced and never
// modified, because the published State snapshots share them.
type replicatedState struct {
	Voters    map[uint64]string `json:"voters"` // member IDs, keyed by Raft ID
	Decree    Decree            `json:"decree"`
	Failovers []Failover        `json:"failovers,omitempty"`
	// Hold is how long a new coordinator must assume that its predecessors' leases are valid: the
	// longest lease ever granted plus the clock drift. It never decreases.
	Hold        time.Duration `json:"hold"`
	Maintenance Maintenance   `json:"maintenance,omitzero"`

	SyncSet storedSyncSet `json:"sync_set,omitzero"`
	Dead    []DeadServer  `json:"dead,omitempty"`
}

func (r *replicatedState) encode() []byte {
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // unreachable: the state holds only numbers, strings and validated JSON
	}
	return b
}

func decodeState(b []byte) (replicatedState, error) {
	var r replicatedState
	if err := json.Unmarshal(b, &r); err != nil {
		return r, err
	}
	if len(r.Failovers) > maxFailovers || len(r.Decree.Plan) > maxPlan || r.Hold < 0 || len(r.Dead) > maxDeadServers {
		return r, errors.New("replicated state exceeds its limits")
	}
	return r, nil
}

// command is the payload of a Raft log entry: one change to the replicated state. At most one
// pointer field is set.
type command struct {
	ID     requestID      `json:"id"`
	Decide *decision      `json:"decide,omitempty"`
	Record *Failover      `json:"record,omitempty"`
	Hold   *time.Duration `json:"hold,omitempty"`
	Voter  string         `json:"voter,omitempty"` // the member's ID, in a voter change

	Maintenance *Maintenance `json:"maintenance,omitempty"`

	SyncSet        *storedSyncSet `json:"sync_set,omitempty"`
	ConfirmSyncSet bool           `json:"confirm_sync_set,omitempty"`
	Dead           *[]DeadServer  `json:"dead,omitempty"`
}

// requestID identifies one request of one process.
type requestID struct {
	Incarnation, Number uint64
}

type decision struct{ From, To Decree }

// entry is a decoded Raft log entry.
type entry struct {
	command command
	change  *pb.ConfChange // nil unless the entry is a voter change
}

// decodeEntry decodes and validates a Raft log entry. An empty entry marks the start of a term.
func decodeEntry(e *pb.Entry) (entry, error) {
	var d entry
	data := e.GetData()
	switch e.GetType() {
	case pb.EntryNormal:
	case pb.EntryConfChange:
		d.change = new(pb.ConfChange)
		if err := proto.Unmarshal(data, d.change); err != nil {
			return d, err
		}
		t := d.change.GetType()
		if d.change.GetNodeId() == 0 || t != pb.ConfChangeAddNode && t != pb.ConfChangeRemoveNode {
			return d, errors.New("unsupported voter change")
		}
		data = d.change.GetContext()
	default:
		return d, fmt.Errorf("unsupported log entry type %v", e.GetType())
	}
	if len(data) == 0 {
		return d, nil
	}
	return d, json.Unmarshal(data, &d.command)
}

// apply applies one command. The result is the same on every voter; the error is returned to the
// caller that submitted the command.
func (r *replicatedState) apply(c command) error {
	switch {
	case c.Decide != nil:
		if !r.Decree.Equal(c.Decide.From) {
			return ErrChanged
		}
		r.Decree = c.Decide.To
	case c.Record != nil:
		kept := slices.Clone(r.Failovers)
		if i := slices.IndexFunc(kept, func(o Failover) bool { return o.Epoch == c.Record.Epoch }); i >= 0 {
			kept[i] = *c.Record
		} else {
			kept = append(kept, *c.Record)
		}
		r.Failovers = kept[max(0, len(kept)-maxFailovers):]
	case c.Hold != nil:
		r.Hold = max(r.Hold, *c.Hold)
	case c.Maintenance != nil:
		r.Maintenance = *c.Maintenance
	case c.Dead != nil && len(*c.Dead) <= maxDeadServers:
		r.Dead = *c.Dead
	}
	return nil
}

// applyVoterChange adds or removes a voter.
func (r *replicatedState) applyVoterChange(c *pb.ConfChange, name string) {
	r.Voters = maps.Clone(r.Voters)
	if c.GetType() == pb.ConfChangeAddNode {
		r.Voters[c.GetNodeId()] = name
	} else {
		delete(r.Voters, c.GetNodeId())
	}
}

// voterRaftID returns the Raft ID of the voter with the given member ID, and whether there is such
// a voter.
func (r *replicatedState) voterRaftID(name string) (uint64, bool) {
	for number, n := range r.Voters {
		if n == name {
			return number, true
		}
	}
	return 0, false
}
