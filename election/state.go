package election

import (
	"encoding/json"
	"errors"
	"time"
)

// State is an immutable snapshot of what this proxy knows about the election.
type State struct {
	Self    Member
	Members []Member // sorted by ID; includes this proxy
	Voters  []Voter  // sorted by ID; empty before the bootstrap

	Coordinator string // the coordinator's ID; "" if none is known
	Coordinates bool   // this proxy is the coordinator and has applied all Raft log entries of earlier terms
	Term        uint64
	// Quorum reports whether this proxy is in contact with a coordinator that has a majority.
	Quorum bool
	// ConfirmedUntil is set on the coordinator. No later coordinator reports a fence as complete
	// before this time, so a promise that this one makes holds until then.
	ConfirmedUntil time.Time

	Decree    Decree
	Failovers []Failover // oldest first
	Lease     Lease

	Maintenance Maintenance

	// SyncSet describes the leader's synchronous standbys; see Node.StoreSyncSet. This package does
	// not interpret it, and only voters receive it. It is removed if a coordinator has not kept it
	// up to date.
	SyncSet json.RawMessage
	Dead    []DeadServer // the database servers that an operator has declared dead
	// Unchecked lists the database servers that must serve no reads; see Options.ListUnchecked. Unlike
	// SyncSet, it also reaches processes without a vote.
	Unchecked []string

	// Trouble explains to operators why there is no coordinator or why this proxy has lost its
	// vote. It is empty if all is well.
	Trouble string
	// DiskError is set, and is also the text of Trouble, while this proxy cannot write to
	// Options.Dir. The proxy then does not vote, but can still hold a write lease.
	DiskError string
	// LinkFaults lists the protocols that are blocked between this proxy and running peers.
	LinkFaults []LinkFault
}

// Member is a proxy in the gossip member list.
type Member struct {
	ID      string    `json:"id"`
	Address string    `json:"address"` // gossip address
	Version string    `json:"version"`
	Client  string    `json:"client"`
	Cancel  string    `json:"cancel"`
	HTTP    string    `json:"http"`
	Health  Health    `json:"health"`
	Since   time.Time `json:"since"` // when Health last changed
	Votes   bool      `json:"votes"`
}

// Health is a member's liveness according to gossip. The safety of the election does not depend on
// it.
type Health string

// The values of Health.
const (
	Alive  Health = "alive"
	Failed Health = "failed" // stopped responding
	Left   Health = "left"   // announced that it was leaving
)

// Voter is a member that takes part in electing the coordinator and in storing the leader record.
type Voter struct {
	ID      string `json:"id"`
	Present bool   `json:"present"` // the voter is alive and has not lost its data directory
}

// Lease is the write lease: the right to write to the leader during one epoch.
type Lease struct {
	Epoch uint64
	Until time.Time // expiry on the monotonic clock; zero if there is no lease
	// Retiring means that a newer leader record exists. Running writes may finish, but no new ones
	// may start.
	Retiring bool
}

// Report is the latest status report that one proxy has sent to the coordinator.
type Report struct {
	Member string
	Votes  bool
	At     time.Time // when the coordinator received the report
	Body   json.RawMessage
}

// MaxReport is the largest body that Node.Report accepts, in bytes.
const MaxReport = 16 << 10

// Errors returned by the methods of Node.
var (
	// ErrNotCoordinator means that the operation needs the coordinator. Nothing was changed.
	ErrNotCoordinator = errors.New("this proxy is not the coordinator")
	// ErrChanged means that the leader record to be replaced is no longer the current one. Nothing
	// was changed.
	ErrChanged = errors.New("the decree has changed in the meantime")
	// ErrUnknown means that this proxy stopped being the coordinator while the request was pending.
	// The request may have taken effect; a later State shows whether it did.
	ErrUnknown = errors.New("this proxy is no longer the coordinator: outcome unknown")
	// ErrVoting means that another voter change is pending. Nothing was changed.
	ErrVoting = errors.New("another voter change is in progress: try again in a moment")
	// ErrStopped means that the Node has stopped.
	ErrStopped = errors.New("stopped")
)
