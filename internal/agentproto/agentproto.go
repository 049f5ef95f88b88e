// Package agentproto is the HTTP protocol between "lsnproxy agent" and the proxies. The agent sends
// a [Request] to every proxy several times a second, and acts on the coordinator's [Response].
// docs/agent.md explains why the lease in that response keeps two servers from accepting writes.
package agentproto

import (
	"encoding/json"
	"net/http"
	"time"
)

// Path is the HTTP path to which the agent posts its requests.
const Path = "/agent"

// MaxMessage is the size limit of a request or a response, in bytes.
const MaxMessage = 64 << 10

// ApplicationName is the application_name of the agent's connections to the servers.
const ApplicationName = "lsnproxy-agent"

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
	// FencedEpoch answers Response.Fence of this epoch: the server accepts no writes, and the agent
	// has discarded every lease that it requested before.
	FencedEpoch uint64 `json:"fenced_epoch,omitempty"`
	Problem     string `json:"problem,omitempty"` // what the agent currently fails to do
}

// Response is a proxy's answer. Only the coordinator sets fields other than Coordinator.
type Response struct {
	Coordinator bool          `json:"coordinator"`
	Promote     bool          `json:"promote,omitempty"` // failover.mode is promote; otherwise the agent does nothing
	Timeout     time.Duration `json:"timeout,omitempty"` // failover.timeout, from which the agent derives its timing
	Maintenance bool          `json:"maintenance,omitempty"`
	Others      []string      `json:"others,omitempty"` // the addresses of the other nodes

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
}

// ProofLease returns how long a leader may accept writes without the coordinator, counted from when
// it wrote a WAL record that all other nodes then received. It is shorter than failover.timeout, so
// it has expired by the time that a leader counts as failed.
func ProofLease(timeout time.Duration) time.Duration { return timeout * 2 / 3 }

// NewHandler returns the handler for Path. An error from answer is sent with status 409.
func NewHandler(answer func(Request) (Response, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request Request
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, MaxMessage)).Decode(&request); err != nil {
			http.Error(w, "invalid agent request: "+err.Error(), http.StatusBadRequest)
			return
		}
		response, err := answer(request)
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(response) // fails only if the agent has disconnected
	})
}
