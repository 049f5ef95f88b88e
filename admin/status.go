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

// Status is what one proxy knows of the others and of the servers.
type Status struct {
	Version  string         `json:"version"`
	Cluster  *Cluster       `json:"cluster,omitempty"` // nil: one proxy alone, which takes part in no election
	Nodes    []NodeStatus   `json:"nodes"`
	Failover *FailoverState `json:"failover,omitempty"` // nil: nobody need say who leads
	Reads    *ReadsStatus   `json:"reads,omitempty"`    // nil from a proxy of an earlier release

	// Why nothing can be written through this proxy at the moment; "": something can.
	ReadOnly string `json:"read_only,omitempty"`
}

// FailoverState is how far a change of the leader has come, as the coordinator sees it.
type FailoverState struct {
	Coordinates bool   `json:"coordinates"` // this proxy does
	Phase       string `json:"phase"`
	Blocked     bool   `json:"blocked"` // a person is needed, or time
	Why         string `json:"why"`
	Remedy      string `json:"remedy,omitempty"` // what to do if it is blocked

	// What this proxy sees by day, whether it coordinates or not.
	Forecast    *Forecast  `json:"forecast,omitempty"` // nil: there is no leader, or it was not looked at yet
	Concerns    []Concern  `json:"concerns,omitempty"`
	Maintenance *time.Time `json:"maintenance,omitempty"` // until when it was announced; nil: it was not
}

// Forecast is what would come of it if the leader were lost now.
type Forecast struct {
	Leader  string `json:"leader"`  // who would lead, or should be promoted by whoever promotes; "": nobody
	Blocked bool   `json:"blocked"` // nobody could be promoted
	Why     string `json:"why,omitempty"`
	Remedy  string `json:"remedy,omitempty"`
}

// Concern is something that is amiss while there is a leader, and what to do about it.
type Concern struct {
	Node   string `json:"node"`
	Why    string `json:"why"`
	Remedy string `json:"remedy"`
}

// NodeStatus is one server of the database.
type NodeStatus struct {
	Address  string `json:"address"`
	Role     string `json:"role"`
	State    string `json:"state"`
	Leader   bool   `json:"leader"` // takes the writes
	Timeline uint32 `json:"timeline"`
	Position string `json:"position"`         // applied, or written by a leader
	Lag      string `json:"lag"`              // "" for a leader, or if it is not known
	Detail   string `json:"detail,omitempty"` // why it is in that state
}

// Cluster is the proxies.
type Cluster struct {
	Self        string     `json:"self"`
	Members     []Member   `json:"members"`
	Voters      []string   `json:"voters"`
	Coordinator string     `json:"coordinator"` // "": none known
	Term        uint64     `json:"term"`
	Quorum      bool       `json:"quorum"`
	Decree      Decree     `json:"decree"`
	Lease       Lease      `json:"lease"`
	Failovers   []Failover `json:"failovers"`
	Trouble     string     `json:"trouble,omitempty"`
}

// Member is one of them.
type Member struct {
	ID      string    `json:"id"`
	Address string    `json:"address"` // of its gossip
	Client  string    `json:"client"`
	HTTP    string    `json:"http"`
	Version string    `json:"version"`
	Health  string    `json:"health"`
	Since   time.Time `json:"since"`
	Votes   bool      `json:"votes"`
}

// Decree is who leads the database, as the proxies have agreed.
type Decree struct {
	Epoch    uint64          `json:"epoch"`
	SystemID uint64          `json:"system_id"`
	Leader   string          `json:"leader"` // "": nobody may write
	Timeline uint32          `json:"timeline"`
	Plan     json.RawMessage `json:"plan,omitempty"`
}

// Lease is this proxy's right to write.
type Lease struct {
	Epoch    uint64  `json:"epoch"`
	Seconds  float64 `json:"seconds"` // that are left of it; 0: there is none
	Retiring bool    `json:"retiring,omitempty"`
}

// Failover is one that is over.
type Failover struct {
	Epoch      uint64    `json:"epoch"`
	Old        string    `json:"old"`
	New        string    `json:"new"`
	Trigger    string    `json:"trigger"`
	Timeline   uint32    `json:"timeline"`
	Began      time.Time `json:"began"`
	PromotedAt time.Time `json:"promoted_at"`
	LostAtMost uint64    `json:"lost_at_most"`
	// The new timeline branched off from one at a position: what the former has beyond
	// it is lost.
	From   uint32 `json:"from"`
	Branch string `json:"branch"`
	// More may be lost than LostAtMost: commits were acknowledged whose position nobody
	// knows.
	Unplaced bool `json:"unplaced,omitempty"`
}

// Elsewhere is the error of what only the coordinator can do. HTTP is its
// address, with https:// in front if it speaks TLS, "" if none is known.
type Elsewhere struct{ Coordinator, HTTP string }

func (e *Elsewhere) Error() string {
	if e.Coordinator == "" {
		return "no proxy coordinates the others at the moment; lsnproxy status tells why, and what to do"
	}
	return "only the coordinator can do this: " + e.Coordinator
}

// BaseURL is the URL of an HTTP port, of which host:port is enough if it is not encrypted.
func BaseURL(address string) string {
	if strings.Contains(address, "://") {
		return address
	}
	return "http://" + address
}

// registerStatusHandlers answers GET /status, and PUT and DELETE /voters/ID.
func (s *Source) registerStatusHandlers(mux *http.ServeMux) {
	if s.Status != nil {
		mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			e := json.NewEncoder(w)
			e.SetIndent("", "  ")
			_ = e.Encode(s.Status()) // fails if the one who asked is gone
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

// registerMaintenanceHandlers answers PUT /maintenance?for=10m and DELETE /maintenance.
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

// How long a maintenance is if nothing is said, and at most: it must end by itself.
const (
	DefaultMaintenance = 10 * time.Minute
	MaxMaintenance     = 24 * time.Hour
)

// ParseMaintenance reads how long one is to be: 90s, 10min, 2h; "" for the default.
func ParseMaintenance(text string) (time.Duration, error) {
	if text == "" {
		return DefaultMaintenance, nil
	}
	d, err := time.ParseDuration(strings.Replace(strings.ReplaceAll(text, " ", ""), "min", "m", 1))
	if err != nil || d <= 0 || d > MaxMaintenance {
		return 0, fmt.Errorf("a maintenance lasts up to 24h, as in 90s, 10min or 2h; not %q", text)
	}
	return d, nil
}

// registerSwitchoverHandler answers POST /switchover?to=HOST:PORT.
func (s *Source) registerSwitchoverHandler(mux *http.ServeMux) {
	if s.Switchover == nil {
		return
	}
	mux.HandleFunc("POST /switchover", func(w http.ResponseWriter, r *http.Request) {
		Answer(w, r, s.Switchover(r.Context(), r.URL.Query().Get("to")))
	})
}

// Answer tells how a command went: 204 if well; a redirection to the coordinator
// if it is that one's to do; else 409 and the reason.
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
