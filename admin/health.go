package admin

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// Health says whether reads and writes work through the proxy, and lists any problems and warnings.
// The web UI, lsnproxy status, /readyz and the health metrics all report this one value.
type Health struct {
	Verdict  Verdict   `json:"verdict"`
	Concerns []Concern `json:"concerns"` // problems other than the most serious one, then warnings
	// the clients that have held connections of an exhausted pool for the longest time
	Holders []Holder `json:"holders,omitempty"`

	problems []Verdict // everything that blocks clients, most serious first
}

// Blocked reports whether clients currently wait or fail because of the proxy's state.
func (h *Health) Blocked() bool { return h.Verdict.State == verdictBad }

// collectHealthInputs collects the data from which the proxy's health is computed, except for the list of
// clients.
func (s *Source) collectHealthInputs(snapshot *Snapshot, status *Status) *healthReportInputs {
	f := &healthReportInputs{Snapshot: snapshot, status: status, now: time.Now()}
	if s.Ready != nil {
		f.readyText, f.readyErr = s.Ready()
	}
	if s.Writes != nil {
		f.writeErr = s.Writes()
	}
	if s.Controls != nil {
		f.controls = s.Controls()
	}
	return f
}

// computeDetailedHealth computes the proxy's health with the details that an operator needs. If clients
// are blocked, it lists all clients to find out which ones wait and which ones hold connections.
// Readiness probes and metrics scrapes skip that step, because it is expensive and does not change
// the health state.
func (s *Source) computeDetailedHealth(f *healthReportInputs) Health {
	h := f.computeHealth()
	if h.Blocked() && s.Clients != nil {
		f.clients = s.Clients()
		h = f.computeHealth()
	}
	return h
}

// statusWithHealth returns the response of GET /status.
func (s *Source) statusWithHealth() Status {
	status := s.Status()
	if s.Snapshot != nil {
		status.Health = new(s.computeDetailedHealth(s.collectHealthInputs(new(s.Snapshot()), &status)))
	}
	return status
}

// snapshotWithHealth returns the Snapshot for a scrape of the metrics.
func (s *Source) snapshotWithHealth() Snapshot {
	snapshot := s.Snapshot()
	snapshot.health = new(s.collectHealthInputs(&snapshot, new(s.currentStatus())).computeHealth())
	return snapshot
}

// handleReadyz serves GET /readyz.
func (s *Source) handleReadyz(w http.ResponseWriter, r *http.Request) {
	var snapshot Snapshot
	if s.Snapshot != nil {
		snapshot = s.Snapshot()
	}
	query := r.URL.Query()
	text, ready := s.collectHealthInputs(&snapshot, new(s.currentStatus())).checkReadiness(query.Has("write"), query.Has("strict"))
	if !ready {
		http.Error(w, "not ready: "+text, http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	io.WriteString(w, "ready: "+text+"\n")
}

// checkReadiness decides whether a load balancer should send clients to this proxy, and returns the text
// of the /readyz response. A proxy that can only serve reads is ready, unless the argument write or
// strict is true.
//
// A pause or an exhausted pool appears in the text, but makes the proxy unready only if strict is
// true. Both usually affect all proxies at once, so a balancer that reacted to them would refuse or
// disconnect clients that only had to wait. The exception is a proxy on which all writes wait
// several seconds for a connection: it is not ready for writes.
func (f *healthReportInputs) checkReadiness(write, strict bool) (text string, ready bool) {
	h := f.computeHealth()
	text = f.readyText + f.ClusterFaults.readinessNote()
	var blocked []string
	for _, p := range h.problems {
		switch p.Reason {
		case reasonNotReady:
			return f.readyErr.Error(), false
		case reasonNoLeader, reasonNoLease:
			if write || strict {
				return f.writeErr.Error(), false
			}
			text += ", reads only: " + f.writeErr.Error()
		case reasonCannotCommit:
			if write || strict {
				return p.Why, false
			}
			text += ", reads only: " + p.Why
		default:
			blocked = append(blocked, p.Reason)
		}
	}
	if len(blocked) == 0 {
		return text, true
	}
	if why := f.explainStuckLeaderPools(); write && why != "" && !h.isPaused() {
		return why, false
	}
	why := "clients are blocked: " + strings.Join(slices.Compact(blocked), ", ")
	if strict {
		return why, false
	}
	return text + ", but " + why, true
}

var healthMetrics = []metric{
	newGauge("health", "The health verdict of the web UI and of lsnproxy status: 0 if healthy, 1 if there are warnings, 2 if clients are blocked.", nil,
		newHealthCollectFunc(func(h *Health, out emitFunc) {
			out(float64(slices.Index([]string{verdictGood, verdictWarning, verdictBad}, h.Verdict.State)))
		})),
	newGauge("health_problem", "1 while clients are blocked for this reason: "+strings.Join(problemReasons, ", ")+".", []string{"reason"},
		newHealthCollectFunc(func(h *Health, out emitFunc) {
			for _, reason := range problemReasons {
				out(boolToFloat(h.hasProblem(reason)), reason)
			}
		})),
	newGauge("paused", "1 while a pause of any kind is in force: PAUSE, SUSPEND, KILL or PAUSE WRITES.", nil,
		newHealthCollectFunc(func(h *Health, out emitFunc) {
			out(boolToFloat(h.isPaused()))
		})),
}

func newHealthCollectFunc(collect func(*Health, emitFunc)) func(*Snapshot, emitFunc) {
	return func(s *Snapshot, out emitFunc) {
		if s.health != nil {
			collect(s.health, out)
		}
	}
}

func (h *Health) isPaused() bool {
	return h.hasProblem(reasonPaused) || h.hasProblem(reasonSuspended) || h.hasProblem(reasonWritesPaused)
}

func (h *Health) hasProblem(reason string) bool {
	return slices.ContainsFunc(h.problems, func(p Verdict) bool { return p.Reason == reason })
}
