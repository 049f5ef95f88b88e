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
	KindElectionState = 'l' // the proxy's state in the election of a coordinator; opaque to this package
	KindClient        = 'c' // an 8-byte client ID and the session state, with the client's socket
	// reports that a forwarded operator command has completed; the body repeats the command
	KindCommandDone  = 'd'
	KindClientCounts = 'n' // session.ClientCounts as JSON: the clients that remain in the old process
	KindDDLNotice    = 'f' // a notice that a client ran DDL, in the format that proxies exchange
)

// Kinds of messages from the new process to the old process.
const (
	KindRequest              = 'a' // a Request as JSON
	KindElectionStateRequest = 'w' // no body; sent once the new process has checked the database servers
	KindServing              = 's' // no body; the new process now accepts clients
	KindClientAccepted       = 't' // the client ID
	KindClientRefused        = 'r' // the client ID, followed by the reason
	// a cancel request packet as the client sent it, or a notice that a client ran DDL
	KindCancel  = 'k'
	KindCommand = 'g' // an operator command for all clients, such as PAUSE
)

// KindElection is the kind of message that carries coordinator-election traffic between the old and
// the new process. It is sent in both directions.
const KindElection = 'e'

// KindControl is the kind of message that carries a packet about operator restrictions, such as a
// write pause (see package control). Both processes send it, but only after the new process has
// begun to serve. Earlier versions of lsnproxy ignore it.
const KindControl = 'p'

// Request is the first message of a take-over, which the new process sends to the old process.
type Request struct {
	Version  int      `json:"version"`
	Identity Identity `json:"seat"`

	// KeepsControls is true if the new process can continue the old process's database pauses and
	// other operator restrictions.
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

	Disabled []string `json:"disabled,omitempty"` // databases that accept no new clients
	Paused   []string `json:"paused,omitempty"`   // databases that are paused by name
	// operator restrictions such as blocked statements, as a list of control.Entry
	Controls json.RawMessage `json:"controls,omitempty"`
}

// ProtocolVersion is the version of the take-over protocol. The serialized session state of a
// transferred client has its own version.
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
// votes in elections or may promote a server, only one process at a time can use its identity, and
// a new process can take over only if its identity is the same.
type Identity struct {
	Mode      string `json:"mode"` // the value of failover.mode
	ID        string `json:"id,omitempty"`
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`
	Label     string `json:"label,omitempty"`
	Key       string `json:"key,omitempty"`
	Data      string `json:"data,omitempty"`
}

// FirstDifferingKey returns the first configuration key whose value differs in next, or "" if the
// identities are equal.
func (s Identity) FirstDifferingKey(next Identity) string {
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
