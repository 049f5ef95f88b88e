// Package agentproto is the HTTP protocol between "lsnproxy agent" and the proxies. The agent sends
// a [Request] to every proxy several times a second, and acts on the coordinator's [Response].
// docs/agent.md explains why the lease in that response keeps two servers from accepting writes.
package agentproto

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Path is the HTTP path to which the agent posts its requests.
const Path = "/agent"

// MaxMessage is the size limit of a request or a response, in bytes.
const MaxMessage = 64 << 10

// ApplicationName is the application_name of the agent's connections to the servers.
const ApplicationName = "lsnproxy-agent"

// AheadAdvice tells an operator what to do with a follower whose [Response] has WasAhead.
const AheadAdvice = "save any rows that you need before it restarts, and run lsnproxy clone --replace"

// Request describes the agent's server.
type Request struct {
	Node   string `json:"node"`   // the server's address in the proxies' configuration
	System uint64 `json:"system"` // the system identifier; 0 if the control file is unreadable
	// Sequence increases with each request, also across restarts of the agent. It lets the
	// coordinator recognize a request that was delayed in the network.
	Sequence int64 `json:"sequence"`
	// Timeline is set if the server is a leader, even a suspended one. It asks for a lease.
	Timeline uint32 `json:"timeline,omitempty"`
	// Guarded is set if the server is a leader that would restart as a follower.
	Guarded bool `json:"guarded,omitempty"`
	// InWindow is set if the agent's last order had Response.Maintenance.
	InWindow bool `json:"in_window,omitempty"`
	// FencedEpoch answers Response.Fence of this epoch: the server accepts no writes, and the agent
	// has discarded every lease that it requested before.
	FencedEpoch uint64 `json:"fenced_epoch,omitempty"`
	Problem     string `json:"problem,omitempty"` // what the agent currently fails to do

	// Agents of older releases send none of the following fields.

	Nonce string `json:"nonce,omitempty"` // makes the signature of the response fit this request only
	// Relay is set if some proxy has answered without a signature, as older releases do. The receiver
	// then passes the request on if such a release is the coordinator.
	Relay bool `json:"relay,omitempty"`
	// CannotFence is set if the agent cannot see or signal its server. It then does not count as one.
	CannotFence bool `json:"cannot_fence,omitempty"`
	CanShutDown bool `json:"can_shut_down,omitempty"` // the agent would obey Response.ShutDown
	// ShutDownLSN answers Response.ShutDown: it is the start of the server's shutdown checkpoint.
	ShutDownLSN lsn.LSN    `json:"shut_down_lsn,omitempty"`
	Archiving   *Archiving `json:"archiving,omitempty"` // of the timelines that this server has led
	// ArchivedBefore is a timeline that the server leads, once all earlier WAL is in the archive.
	ArchivedBefore uint32 `json:"archived_before,omitempty"`
	// WasRival is set if the server has accepted writes beside the leader, and has not rejoined since.
	WasRival bool `json:"was_rival,omitempty"`
	// Unchosen is [Response.RulesOutLeading] of the agent's latest order. The agent would take a promotion for
	// someone else's.
	Unchosen bool `json:"unchosen,omitempty"`
	// ForeignWAL is set if the archive has WAL that the leader did not write.
	ForeignWAL bool `json:"foreign_wal,omitempty"`
	// InRecovery is set if the server runs as a follower. It may refuse every login even so.
	InRecovery bool `json:"in_recovery,omitempty"`
	// Demoted is set if the server is a follower for another reason than the guard of its agent, or is about to become one.
	Demoted bool `json:"demoted,omitempty"`
	// Resume asks whether the server, which led this timeline, may start as its leader again.
	Resume uint32 `json:"resume,omitempty"`
	// Untouched is set if the agent has seen the server lead, and nobody else has changed its files or started it since.
	Untouched bool `json:"untouched,omitempty"`
	// NoCheckpointOn is the timeline that the server leads or has led without a checkpoint, as its standby.signal
	// records. It is 0 without such a record, and nil while the agent has not verified its data directory.
	NoCheckpointOn *uint32 `json:"no_checkpoint_on,omitempty"`
	// StuckOnLock is set if a client waits for a lock that the server has replayed, and no WAL arrives that could release it.
	StuckOnLock bool `json:"stuck_on_lock,omitempty"`
	// AwaitsWAL is set if the server runs as a follower, accepts no connections, has replayed its WAL and receives none.
	AwaitsWAL bool `json:"awaits_wal,omitempty"`
}

// IsStuck reports whether the server may answer no health check for as long as it is a follower without a leader.
func (r *Request) IsStuck() bool { return r.StuckOnLock || r.AwaitsWAL }

// Response is a proxy's answer. Only the coordinator sets fields other than Coordinator.
type Response struct {
	Coordinator bool          `json:"coordinator"`
	Promote     bool          `json:"promote,omitempty"` // failover.mode is promote; otherwise the agent does nothing
	Timeout     time.Duration `json:"timeout,omitempty"` // failover.timeout, from which the agent derives its timing
	Maintenance bool          `json:"maintenance,omitempty"`
	Others      []string      `json:"others,omitempty"` // the addresses of the other nodes that could be promoted

	Epoch    uint64 `json:"epoch,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"`
	// OtherLeader is the leader's address. It is empty if there is no leader, or if the agent's own
	// server is the leader.
	OtherLeader string `json:"other_leader,omitempty"`

	// Lease is how long the server may accept writes, counted from when the request was sent.
	Lease time.Duration `json:"lease,omitempty"`
	// Fence says why the server must not accept writes. It is empty if the server may.
	Fence string `json:"fence,omitempty"`

	Dead      bool   `json:"dead,omitempty"`      // an operator has declared the server dead
	Following bool   `json:"following,omitempty"` // the server streams the leader's timeline
	Rejoin    string `json:"rejoin,omitempty"`    // why the running server cannot follow the leader as it is

	// Coordinators of older releases send none of the following fields.

	ShutDown bool `json:"shut_down,omitempty"` // a switchover waits until the server has shut down
	WasAhead bool `json:"was_ahead,omitempty"` // the follower had more of the leader's timeline than the leader
	// Restored is set for a restored leader until it is replaced. Even as a follower, it would send its own WAL to the others.
	Restored bool `json:"restored,omitempty"`
	// Bystander is set during a leader change, unless the server is its former leader or its target.
	Bystander bool `json:"bystander,omitempty"`
	// TargetLost is set if the chosen follower has failed before its promotion, so that another server may take its place.
	TargetLost bool `json:"target_lost,omitempty"`
	// Resume, if not 0, answers Request.Resume: the server may start as the leader if it still has its
	// WAL up to this LSN.
	Resume lsn.LSN `json:"resume,omitempty"`
	// Losses lists the WAL that recorded leader changes have given up. Recording is set while the
	// latest change is still missing from it.
	Losses    []Loss `json:"losses,omitempty"`
	Recording bool   `json:"recording,omitempty"`
	// Archived is a WAL segment up to which the archive is known to be complete.
	Archived string `json:"archived,omitempty"`
	// ArchivedUnchecked limits that to the segment's own timeline, because the leader has no agent to close a gap.
	ArchivedUnchecked bool `json:"archived_unchecked,omitempty"`
	// Predecessors combines the other agents' Request.Archiving, for the leader.
	Predecessors Archiving `json:"predecessors,omitzero"`
}

// RulesOutLeading reports whether the coordinator has no intention of letting the server accept writes.
func (r *Response) RulesOutLeading() bool { return r.OtherLeader != "" || r.Bystander }

// Archiving says which timelines' former leaders take care of the rest of their WAL.
type Archiving struct {
	Done    []uint32 `json:"done,omitempty"`
	Running []uint32 `json:"running,omitempty"`
}

// Loss is the WAL that one leader change gave up: up to Bytes after Branch, on Timeline or its
// ancestors, as far as it was written before the change.
type Loss struct {
	Timeline uint32        `json:"timeline"`
	Branch   lsn.LSN       `json:"branch"`
	Bytes    uint64        `json:"bytes"`
	Age      time.Duration `json:"age"` // the time since the change; unlike a time of day, it means the same on every host
	// Expected is how much WAL the new leader seemed to have when it was chosen. A commit up to there was not given up.
	Expected lsn.LSN `json:"expected,omitempty"`
}

// ProofLease returns how long a leader may accept writes without the coordinator, counted from when
// it wrote a WAL record that all other nodes then received. It is shorter than failover.timeout, so
// it has expired by the time that a leader counts as failed.
func ProofLease(timeout time.Duration) time.Duration { return timeout * 2 / 3 }

// LeasePace returns the time from which the intervals and margins of lease renewals derive. It does not
// grow with failover.timeout, because cluster.lease limits a lease too.
func LeasePace(timeout time.Duration) time.Duration { return min(timeout, 3*time.Second) }
