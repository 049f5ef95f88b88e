package admin

import (
	"log/slog"
	"net/http"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// recordPanics counts and logs a panic of the handler, which net/http would recover without counting.
// The response is aborted, because a status of success may have been sent already.
func recordPanics(handler http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			v := recover()
			if v == nil {
				return
			}
			if v != http.ErrAbortHandler {
				log.Error("panic in an HTTP handler", "panic", v, "path", r.URL.Path, "stack", panics.Record(v))
			}
			panic(http.ErrAbortHandler)
		}()
		handler.ServeHTTP(w, r)
	})
}
