package admin

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// registerClusterCommandHandlers registers the HTTP routes for the commands that can affect other proxies
// of the cluster. Each route responds with a JSON array that has one result per proxy.
func (s *Source) registerClusterCommandHandlers(mux *http.ServeMux) {
	if s.Operator == nil {
		return
	}
	for path, kind := range map[string]string{"/blocks/{target}": ControlBlock, "/drains/{target...}": ControlDrain, "/write-pause": ControlPauseWrites} {
		set := func(w http.ResponseWriter, r *http.Request) {
			outcomes, err := s.Operator.SetControl(r.Context(), kind, r.PathValue("target"), r.Method == http.MethodPut)
			writeCommandResults(w, outcomes, err)
		}
		mux.HandleFunc("PUT "+path, set)
		mux.HandleFunc("DELETE "+path, set)
	}
	for action, terminate := range map[string]bool{"cancel": false, "disconnect": true} {
		mux.HandleFunc("POST /clients/{id}/"+action, func(w http.ResponseWriter, r *http.Request) {
			outcomes, err := s.Operator.SignalClient(r.Context(), r.PathValue("id"), terminate)
			writeCommandResults(w, outcomes, err)
		})
	}
	// The write pause lasts only while the HTTP request is open, so it ends even if the caller
	// crashes.
	mux.HandleFunc("POST /write-pause", func(w http.ResponseWriter, r *http.Request) {
		err := s.Operator.HoldWritePause(r.Context(), func(outcomes []Outcome) {
			writeCommandResults(w, outcomes, nil)
			// ignore the error: if the client has disconnected, the request's context is canceled
			_ = http.NewResponseController(w).Flush()
		})
		if err != nil {
			writeCommandResults(w, nil, err)
		}
	})
}

func writeCommandResults(w http.ResponseWriter, outcomes []Outcome, err error) {
	if err == nil {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(outcomes) // fails only if the client has disconnected
		return
	}
	text, status := err.Error(), http.StatusConflict
	if refused, ok := errors.AsType[*Refusal](err); ok {
		if refused.Hint != "" {
			text += "\n" + refused.Hint
		}
		if refused.SQLSTATE == sqlstate.InvalidParameterValue {
			status = http.StatusBadRequest
		}
	}
	http.Error(w, text, status)
}
