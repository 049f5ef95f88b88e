package admin

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"
)

// registerControlHandlers registers POST /pause, and POST /reload, which returns the changes as JSON.
func (s *Source) registerControlHandlers(mux *http.ServeMux) {
	if s.Gate == nil {
		return
	}
	mux.HandleFunc("POST /pause", s.handlePause)
	mux.HandleFunc("POST /reload", func(w http.ResponseWriter, r *http.Request) {
		changes, err := s.Gate.Reload()
		if err != nil {
			Answer(w, r, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(append([]Change{}, changes...)) // fails only if the client has disconnected
	})
}

// pausePollInterval is how often handlePause checks whether the pause has ended.
const pausePollInterval = time.Second

// handlePause pauses all databases for as long as the request stays open, so that the pause ends
// even if the caller crashes. The response starts when the pause is complete, and ends if another
// command resumes the databases.
func (s *Source) handlePause(w http.ResponseWriter, r *http.Request) {
	switch {
	case s.Gate.Stopping():
		Answer(w, r, errors.New("the proxy is shutting down"))
		return
	case s.Gate.Paused(""):
		Answer(w, r, errors.New("already paused"))
		return
	}
	if err := s.Gate.Pause(r.Context(), ""); err != nil {
		Answer(w, r, err)
		return
	}
	_, _ = io.WriteString(w, "paused until this connection is closed\n") // the loop below notices a disconnect
	_ = http.NewResponseController(w).Flush()
	ticker := time.NewTicker(pausePollInterval)
	defer ticker.Stop()
	for s.Gate.Paused("") {
		select {
		case <-ticker.C:
		case <-r.Context().Done():
			s.Gate.Resume("")
			return
		}
	}
}
