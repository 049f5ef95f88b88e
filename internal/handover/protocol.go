package handover

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Kinds of messages from the old process to the new process.
const (
	KindOffer         = 'o' // an Offer as JSON, with the listening sockets in the order of Offer.Sockets
	KindElectionState = 'l' // the election state, opaque to this package
	KindClient        = 'c' // an 8-byte client ID and the session state, with the client's socket
	KindCommandDone   = 'd' // the text of a KindCommand message whose command has completed
	KindClientCounts  = 'n' // session.ClientCounts as JSON: the clients that remain in the old process
	KindDDLNotice     = 'f' // a DDL notice, as proxies exchange them
)

// Kinds of messages from the new process to the old process.
const (
	KindRequest              = 'a' // a Request as JSON
	KindElectionStateRequest = 'w' // no body; sent once the new process has checked the database servers
	KindServing              = 's' // no body; the new process now accepts clients
	KindClientAccepted       = 't' // the client ID
	KindClientRefused        = 'r' // the client ID, followed by the reason
	KindCancel               = 'k' // a cancel request packet as the client sent it, or a DDL notice
	KindCommand              = 'g' // an operator command for all clients, such as PAUSE
)

// KindElection is sent in both directions and carries messages between the election nodes of the
// two processes.
const KindElection = 'e'

// KindControl is a packet of package control. Both processes send it, but only after KindServing.
// Earlier versions ignore it.
const KindControl = 'p'

// Request is the first message of the new process.
type Request struct {
	Version  int      `json:"version"`
	Identity Identity `json:"seat"`

	// KeepsControls is true if the new process applies Offer.Paused and Offer.Controls.
	KeepsControls bool `json:"keeps_controls,omitempty"`
}

// Offer is the old process's response to a Request.
type Offer struct {
	Version          int      `json:"version"`
	Refusal          string   `json:"refusal,omitempty"` // why the take-over is refused; empty if it is accepted
	HasLeader        bool     `json:"leader,omitempty"`  // the old process knows a leader
	CanWrite         bool     `json:"writes,omitempty"`  // the old process accepts writes
	HasElectionState bool     `json:"seat,omitempty"`    // the new process must request the election state
	Sockets          []string `json:"sockets,omitempty"` // names of the attached listening sockets

	Disabled []string        `json:"disabled,omitempty"` // databases that accept no new clients
	Paused   []string        `json:"paused,omitempty"`   // databases that are paused by name
	Controls json.RawMessage `json:"controls,omitempty"` // the entries of package control
}

// ProtocolVersion is the version of the take-over protocol. The session state in KindClient has its
// own version.
const ProtocolVersion = 1

// SocketPath returns the path of the take-over socket of a proxy that listens at address. The
// directory is the service's runtime directory under systemd, and otherwise a per-user temporary
// directory.
func SocketPath(address string) string {
	dir, _, _ := strings.Cut(os.Getenv("RUNTIME_DIRECTORY"), ":")
	if dir == "" {
		dir = filepath.Join(os.TempDir(), fmt.Sprintf("lsnproxy-%d", os.Geteuid()))
	}
	return filepath.Join(dir, strings.ReplaceAll(address, "/", "_")+".take-over")
}

// Identity is the part of the configuration by which other proxies recognize a proxy. If the proxy
// votes or may promote a server, only one process at a time can have its identity, and a take-over
// requires the same identity.
type Identity struct {
	Mode      string `json:"mode"` // the value of failover.mode
	ID        string `json:"id,omitempty"`
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`
	Label     string `json:"label,omitempty"`
	Key       string `json:"key,omitempty"`
	Data      string `json:"data,omitempty"`
}

// FirstDifference returns the first configuration key whose value differs in next, or "" if the
// identities are equal.
func (s Identity) FirstDifference(next Identity) string {
	for _, k := range []struct {
		name      string
		old, next string
	}{
		{"failover.mode", s.Mode, next.Mode},
		{"cluster.bind", s.Bind, next.Bind},
		{"cluster.id", s.ID, next.ID},
		{"cluster.advertise", s.Advertise, next.Advertise},
		{"cluster.label", s.Label, next.Label},
		{"cluster.key", s.Key, next.Key},
		{"cluster.data", s.Data, next.Data},
	} {
		if k.old != k.next {
			return k.name
		}
	}
	return ""
}
