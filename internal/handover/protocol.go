package handover

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A new process takes a running one's place in steps, so that what goes wrong with it changes
// nothing. It gets the listening sockets, finds the servers, accepts clients, and says so. Then
// the old one stops to accept, gives its clients away, and ends when nobody is left.

// The kinds of messages. Those to the new process:
const (
	KindOffer         = 'o' // an offer, with the listening sockets in its order
	KindElectionState = 'l' // what package election has left
	KindClient        = 'c' // a number and a session's state, with the client's socket
	KindCommandDone   = 'd' // the order
)

// And those to the old one:
const (
	KindRequest              = 'a' // a request
	KindElectionStateRequest = 'w' // the servers are known
	KindServing              = 's' // clients are accepted
	KindClientAccepted       = 't' // its number
	KindClientRefused        = 'r' // its number, and why
	KindCancel               = 'k' // as a client has sent it
	KindCommand              = 'g' // by an operator, for all clients wherever they are: see takeover_orders.go
)

// KindElection is a kind of both ways: what packages election say to each other.
const KindElection = 'e'

// Request is what the new process begins with.
type Request struct {
	Version  int      `json:"version"`
	Identity Identity `json:"seat"`
}

// Offer is what the old one answers.
type Offer struct {
	Version          int      `json:"version"`
	Refusal          string   `json:"refusal,omitempty"` // why there is none
	HasLeader        bool     `json:"leader,omitempty"`  // there is one
	CanWrite         bool     `json:"writes,omitempty"`  // and it may be written to
	HasElectionState bool     `json:"seat,omitempty"`    // there is one to be taken
	Sockets          []string `json:"sockets,omitempty"` // what they are for

	Disabled []string `json:"disabled,omitempty"` // databases that take no new clients
}

// ProtocolVersion is that of the conversation. The state of sessions has one of its own.
const ProtocolVersion = 1

// SocketPath is where a proxy that listens at an address waits for its successor. The folder
// is the service's own if systemd has made one, or else the user's.
func SocketPath(address string) string {
	dir, _, _ := strings.Cut(os.Getenv("RUNTIME_DIRECTORY"), ":")
	if dir == "" {
		dir = filepath.Join(os.TempDir(), fmt.Sprintf("lsnproxy-%d", os.Geteuid()))
	}
	return filepath.Join(dir, strings.ReplaceAll(address, "/", "_")+".take-over")
}

// A proxy that votes, or may promote a server, has a seat that no two processes can have. The new
// process asks for it when it knows the servers, and then has a write lease of its own before it serves.
// The old one goes on meanwhile: package election tells how (guest.go). If the new one ends before it
// serves, the old one takes its seat again.

// Identity is what makes two processes the same proxy to others.
type Identity struct {
	Mode      string `json:"mode"` // failover.mode
	ID        string `json:"id,omitempty"`
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`
	Label     string `json:"label,omitempty"`
	Key       string `json:"key,omitempty"`
	Data      string `json:"data,omitempty"`
}

// FirstDifference names a key that is another one in the new process; "": none is.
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
