package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Status is the response of GET /status: what one proxy knows about the nodes and the other
// proxies.
type Status struct {
	Version  string         `json:"version"`
	Cluster  *Cluster       `json:"cluster,omitempty"` // nil if the proxy takes part in no election
	Nodes    []NodeStatus   `json:"nodes"`
	Failover *FailoverState `json:"failover,omitempty"` // nil if the proxy reports no failover state
	Reads    *ReadsStatus   `json:"reads,omitempty"`    // nil if the response came from an older lsnproxy release

	// ReadOnly says why this proxy currently accepts no writes. It is empty if the proxy accepts
	// them.
	ReadOnly string `json:"read_only,omitempty"`

	// Commits is set while the leader commits slowly or not at all.
	Commits *CommitProblem `json:"commits,omitempty"`

	// Health is added by the handler of GET /status. It is nil if the response came from an older
	// lsnproxy release.
	Health *Health `json:"health,omitempty"`
}

// FailoverState is the progress of a leader change, as seen by the coordinator (the proxy that is
// elected to run failovers).
type FailoverState struct {
	Coordinates bool   `json:"coordinates"` // this is the proxy that is elected to run failovers
	Phase       string `json:"phase"`
	// the leader change is waiting for an operator or a server
	Blocked bool   `json:"blocked"`
	Why     string `json:"why"`
	Remedy  string `json:"remedy,omitempty"` // suggested action if the leader change is blocked

	// The following fields are set on every proxy, not only on the one that runs failovers.
	// predicted outcome of a failover; nil if there is no leader or no prediction yet
	Forecast    *Forecast  `json:"forecast,omitempty"`
	Concerns    []Concern  `json:"concerns,omitempty"`
	Maintenance *time.Time `json:"maintenance,omitempty"` // end of the maintenance window; nil without one
	Agents      []string   `json:"agents,omitempty"`      // the nodes whose "lsnproxy agent" reports to this proxy
}

// Forecast is the predicted outcome of a failover if the leader failed now.
type Forecast struct {
	Leader  string `json:"leader"`  // best candidate for promotion; empty if there is none
	Blocked bool   `json:"blocked"` // no follower could be promoted
	Why     string `json:"why,omitempty"`
	Remedy  string `json:"remedy,omitempty"`
}

// Concern is a warning about a problem, such as a follower that is down. Remedy is the suggested
// action.
type Concern struct {
	Node   string `json:"node"`
	Why    string `json:"why"`
	Remedy string `json:"remedy"`
}

// NodeStatus is the state of one PostgreSQL server.
type NodeStatus struct {
	Address  string `json:"address"`
	Role     string `json:"role"`
	State    string `json:"state"`
	Leader   bool   `json:"leader"` // writes are sent to this node
	Timeline uint32 `json:"timeline"`
	Position string `json:"position"`         // replay LSN of a follower, insert LSN of a leader
	Lag      string `json:"lag"`              // empty for a leader, or if the lag is unknown
	Detail   string `json:"detail,omitempty"` // why the node is in its current state
}

// Cluster is the state of the election among the proxies.
type Cluster struct {
	Self        string     `json:"self"`
	Members     []Member   `json:"members"`
	Voters      []string   `json:"voters"`
	Coordinator string     `json:"coordinator"` // empty if no coordinator is known
	Term        uint64     `json:"term"`
	Quorum      bool       `json:"quorum"`
	Decree      Decree     `json:"decree"`
	Lease       Lease      `json:"lease"`
	Failovers   []Failover `json:"failovers"`
	Trouble     string     `json:"trouble,omitempty"`
}

// Member is one proxy in a Cluster.
type Member struct {
	ID      string    `json:"id"`
	Address string    `json:"address"` // address for the gossip protocol between proxies
	Client  string    `json:"client"`
	HTTP    string    `json:"http"`
	Version string    `json:"version"`
	Health  string    `json:"health"`
	Since   time.Time `json:"since"`
	Votes   bool      `json:"votes"`
}

// Decree records which PostgreSQL server the proxies have agreed on as the leader.
type Decree struct {
	Epoch    uint64          `json:"epoch"`
	SystemID uint64          `json:"system_id"`
	Leader   string          `json:"leader"` // empty while no proxy may write
	Timeline uint32          `json:"timeline"`
	Plan     json.RawMessage `json:"plan,omitempty"`
}

// Lease is this proxy's time-limited permission to write to the leader.
type Lease struct {
	Epoch    uint64  `json:"epoch"`
	Seconds  float64 `json:"seconds"` // remaining time; 0 without a lease
	Retiring bool    `json:"retiring,omitempty"`
}

// Unlimited reports whether the lease never expires, as for a proxy that has no peers. Seconds is then
// more than a century.
func (l Lease) Unlimited() bool { return isUnlimitedLease(l.Seconds) }

func isUnlimitedLease(seconds float64) bool { return seconds > 100*365*24*3600 }

// Failover is the record of a completed leader change.
type Failover struct {
	Epoch      uint64    `json:"epoch"`
	Old        string    `json:"old"`
	New        string    `json:"new"`
	Trigger    string    `json:"trigger"`
	Timeline   uint32    `json:"timeline"`
	Began      time.Time `json:"began"`
	PromotedAt time.Time `json:"promoted_at"`
	LostAtMost uint64    `json:"lost_at_most"`
	// From is the timeline from which the new timeline branched, and Branch is the LSN of the
	// branch point. The old timeline's WAL after that LSN is lost.
	From   uint32 `json:"from"`
	Branch string `json:"branch"`
	// Unplaced is true if the failover may have lost more WAL than the LostAtMost field says,
	// because the LSN of an acknowledged commit or of the timeline's branch point is unknown.
	Unplaced bool `json:"unplaced,omitempty"`
	// OldLeaderUnseen is true if the failover may have lost more WAL than the LostAtMost field says,
	// because the end of the former leader's WAL has not been read since.
	OldLeaderUnseen bool `json:"old_leader_unseen,omitempty"`
}

// Elsewhere is the error returned when a command must run on another proxy, the elected
// coordinator. HTTP is the coordinator's HTTP address, with the prefix https:// if it uses TLS, or
// empty if the address is unknown.
type Elsewhere struct{ Coordinator, HTTP string }

func (e *Elsewhere) Error() string {
	if e.Coordinator == "" {
		return "there is currently no coordinator; run lsnproxy status for the reason and a suggested action"
	}
	return "this command must run on the coordinator: " + e.Coordinator
}

// BaseURL returns the URL for an HTTP address. It adds http:// if the address has no scheme.
func BaseURL(address string) string {
	if strings.Contains(address, "://") {
		return address
	}
	return "http://" + address
}

// registerStatusHandlers registers GET /status, PUT and DELETE /voters/ID, and POST /voters/alone.
func (s *Source) registerStatusHandlers(mux *http.ServeMux) {
	if s.Status != nil {
		mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			e := json.NewEncoder(w)
			e.SetIndent("", "  ")
			_ = e.Encode(s.statusWithHealth()) // fails only if the client has disconnected
		})
	}
	if s.Vote != nil {
		vote := func(add bool) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
				defer cancel()
				Answer(w, r, s.Vote(ctx, r.PathValue("id"), add))
			}
		}
		mux.HandleFunc("PUT /voters/{id}", vote(true))
		mux.HandleFunc("DELETE /voters/{id}", vote(false))
	}
	if s.VoteAlone != nil {
		mux.HandleFunc("POST /voters/alone", func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
			defer cancel()
			Answer(w, r, s.VoteAlone(ctx))
		})
	}
}

// registerMaintenanceHandlers registers PUT /maintenance?for=10m and DELETE /maintenance.
func (s *Source) registerMaintenanceHandlers(mux *http.ServeMux) {
	if s.Maintain == nil {
		return
	}
	mux.HandleFunc("PUT /maintenance", func(w http.ResponseWriter, r *http.Request) {
		d, err := ParseMaintenance(r.URL.Query().Get("for"))
		if err == nil {
			err = s.Maintain(r.Context(), d)
		}
		Answer(w, r, err)
	})
	mux.HandleFunc("DELETE /maintenance", func(w http.ResponseWriter, r *http.Request) {
		Answer(w, r, s.Maintain(r.Context(), 0))
	})
}

// The default and maximum length of a maintenance window. The limit ensures that a forgotten window
// ends.
const (
	DefaultMaintenance = 10 * time.Minute
	MaxMaintenance     = 24 * time.Hour
)

// ParseMaintenance parses the length of a maintenance window, such as 90s, 10min or 2h. An empty
// text gives DefaultMaintenance. The length must be positive and at most MaxMaintenance.
func ParseMaintenance(text string) (time.Duration, error) {
	if text == "" {
		return DefaultMaintenance, nil
	}
	d, err := time.ParseDuration(strings.Replace(strings.ReplaceAll(text, " ", ""), "min", "m", 1))
	if err != nil || d <= 0 || d > MaxMaintenance {
		return 0, fmt.Errorf("invalid maintenance duration %q: expected a positive duration of at most 24h, such as 90s, 10min or 2h", text)
	}
	return d, nil
}

// registerSwitchoverHandler registers POST /switchover?to=HOST:PORT&accept_slot_loss=true.
func (s *Source) registerSwitchoverHandler(mux *http.ServeMux) {
	if s.Switchover == nil {
		return
	}
	mux.HandleFunc("POST /switchover", func(w http.ResponseWriter, r *http.Request) {
		if accept, ok := parseBoolParameter(w, r, "accept_slot_loss"); ok {
			Answer(w, r, s.chooseSwitchover(accept)(r.Context(), r.URL.Query().Get("to")))
		}
	})
}

func (s *Source) chooseSwitchover(acceptSlotLoss bool) func(context.Context, string) error {
	if acceptSlotLoss && s.SwitchoverDespiteSlots != nil {
		return s.SwitchoverDespiteSlots
	}
	return s.Switchover
}

// Answer writes the HTTP response for the result of a command. The status is 204 if err is nil. If
// err is an *Elsewhere error with an address, the response redirects to the proxy that must run the
// command. Otherwise the status is 409, with the error text.
func Answer(w http.ResponseWriter, r *http.Request, err error) {
	var elsewhere *Elsewhere
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.As(err, &elsewhere) && elsewhere.HTTP != "":
		http.Redirect(w, r, BaseURL(elsewhere.HTTP)+r.URL.RequestURI(), http.StatusTemporaryRedirect)
	default:
		http.Error(w, err.Error(), http.StatusConflict)
	}
}
