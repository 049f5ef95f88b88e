package election

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/memberlist"
)

// Options configure a Node. With only ID set, the proxy is standalone: it is immediately its own
// coordinator, opens no port, and its write lease does not expire.
type Options struct {
	// ID is this proxy's unique name in the cluster. It must stay the same across restarts.
	ID string
	// Version, Client, Cancel and HTTP are advertised to the other members: the program's version
	// and its addresses for clients, cancel requests and the admin API.
	Version, Client, Cancel, HTTP string

	// Bind is the TCP and UDP address for gossip; if it is empty, the proxy is standalone.
	// Advertise is the address that other members use, if that differs.
	Bind, Advertise string
	// Join lists gossip addresses of other members. They are retried while members are missing.
	Join []string
	// Key encrypts all gossip and must be 16, 24 or 32 bytes long. Without a key, gossip is in
	// cleartext.
	Key []byte
	// Label separates clusters that share a network.
	Label string
	// Dir is the directory that stores votes and leader records. It is required if Bind is set.
	Dir string

	// Voters lists the IDs of the initial voters; alternatively, Expect gives their number. Both
	// apply only to the bootstrap. With neither, the proxy does not vote until AddVoter is called.
	// See docs/write-lease.md.
	Voters []string
	Expect int

	// Heartbeat is the Raft heartbeat interval, Election the election timeout and Lease the
	// duration of a write lease; see CheckTimes. Drift is how much faster one proxy's clock may run
	// than another's, where 0.01 is one percent.
	Heartbeat, Election, Lease time.Duration
	Drift                      float64

	// ListUnchecked computes State.Unchecked from the replicated state. It may be nil, and must not block.
	ListUnchecked func(d Decree, syncSet json.RawMessage) []string

	// Received is called with each message that another member sends with Forward. It must not
	// block.
	Received func(from string, body []byte)

	// Seat and Guest are set only in a new process that takes over from an old one. The field Seat
	// holds the old process's election state, as returned there by Node.Leave, or nil. The field
	// Guest is a function that sends a message to the old process, which must pass it to Node.Hear.
	// That function must not block for long.
	Seat  []byte
	Guest func([]byte)

	Log *slog.Logger

	transport        func(host string, port int) (memberlist.Transport, error) // lets tests inject network faults
	tcpProbeInterval time.Duration                                             // lets tests shorten the time until a link fault is reported
}

// Defaults for zero fields of Options.
const (
	DefaultHeartbeat = 100 * time.Millisecond
	DefaultElection  = time.Second
	DefaultLease     = 4 * time.Second
	DefaultDrift     = 0.01
)

// MaxID is the maximum length of Options.ID, in bytes.
const MaxID = 64

func (o *Options) setDefaults() {
	if o.Heartbeat == 0 {
		o.Heartbeat = DefaultHeartbeat
	}
	if o.Election == 0 {
		o.Election = DefaultElection
	}
	if o.Lease == 0 {
		o.Lease = DefaultLease
	}
	if o.Drift == 0 {
		o.Drift = DefaultDrift
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
}

// Check returns an error if the options are invalid. Start calls it.
func (o Options) Check() error {
	o.setDefaults()
	if o.ID == "" || len(o.ID) > MaxID {
		return fmt.Errorf("the id must have from 1 to %d bytes, not %d", MaxID, len(o.ID))
	}
	if err := CheckTimes(o.Heartbeat, o.Election, o.Lease, o.Drift); err != nil {
		return err
	}
	if o.Bind == "" {
		if len(o.Join) > 0 || len(o.Voters) > 1 || o.Expect > 1 {
			return errors.New("other proxies are configured, but there is no bind address for gossip")
		}
		return nil
	}
	switch {
	case len(o.Version) > maxText || len(o.Client) > maxText || len(o.Cancel) > maxText || len(o.HTTP) > maxText:
		return fmt.Errorf("version and addresses must have at most %d bytes each", maxText)
	case o.Dir == "":
		return errors.New("a data directory is required, because votes must survive a restart")
	case len(o.Voters) > 0 && o.Expect > 0:
		return errors.New("set either the voters or their expected number, not both")
	case o.Expect < 0:
		return fmt.Errorf("cannot expect %d voters", o.Expect)
	}
	switch len(o.Key) {
	case 0, 16, 24, 32:
	default:
		return fmt.Errorf("the key must have 16, 24 or 32 bytes, not %d", len(o.Key))
	}
	return nil
}

// CheckTimes returns an error unless the timing parameters satisfy these rules:
//
//	election >= 5 x heartbeat
//	lease    >= 3 x election + 3 x heartbeat
//	0 < drift <= 0.1
//
// The first rule keeps a few lost heartbeats from causing an election. The second lets a new
// coordinator be elected before the existing leases expire: a lease is renewed after a third of its
// duration, so two thirds remain, and an election takes up to two election timeouts and a round
// trip. Safety does not depend on these rules, only on waiting for lease x (1 + drift).
func CheckTimes(heartbeat, election, lease time.Duration, drift float64) error {
	switch {
	case heartbeat < time.Millisecond:
		return fmt.Errorf("the heartbeat must be at least 1ms, not %v", heartbeat)
	case election < 5*heartbeat:
		return fmt.Errorf("the election timeout must be at least 5 heartbeats, that is %v, not %v", 5*heartbeat, election)
	case lease < 3*election+3*heartbeat:
		return fmt.Errorf("the lease must be at least 3 election timeouts and 3 heartbeats, that is %v, not %v", 3*election+3*heartbeat, lease)
	case drift <= 0 || drift > 0.1:
		return fmt.Errorf("the drift must be more than 0 and at most 0.1, not %v", drift)
	}
	return nil
}
