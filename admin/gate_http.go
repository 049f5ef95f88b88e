package admin

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"
)

// registerGateHandlers answers POST /reload with the changes in JSON, and POST /pause.
func (s *Source) registerGateHandlers(mux *http.ServeMux) {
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
		_ = json.NewEncoder(w).Encode(append([]Change{}, changes...)) // fails if the one who asked is gone
	})
}

// pausePollInterval is how often it is looked whether a pause still lasts.
const pausePollInterval = time.Second

// handlePause pauses all databases for as long as the request stays open: whoever asks for it need not
// live to end it. The answer begins when all is still, and is over before the request if
// somebody else has ended the pause.
func (s *Source) handlePause(w http.ResponseWriter, r *http.Request) {
	switch {
	case s.Gate.Stopping():
		Answer(w, r, errors.New("the proxy is shutting down"))
		return
	case s.Gate.Paused(""):
		Answer(w, r, errors.New("that is paused already"))
		return
	}
	if err := s.Gate.Pause(r.Context(), ""); err != nil {
		Answer(w, r, err)
		return
	}
	_, _ = io.WriteString(w, "paused until you hang up\n") // who is gone already has ended it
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
