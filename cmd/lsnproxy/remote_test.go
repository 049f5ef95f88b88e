package main

import (
	"context"
	"log/slog"
	"net/http"
	"testing"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// listenGuarded opens an HTTP port that wants the token "secret" for commands as if all came
// from another host. What it is asked for is elsewhere's to do, if that is given.
func listenGuarded(t *testing.T, address, cert, key string, elsewhere *string) string {
	t.Helper()
	c := Config{HTTPTLS: cert != "", TLS: TLS{CertFile: cert, KeyFile: key}}
	log := slog.New(slog.DiscardHandler)
	source := admin.Source{Switchover: func(context.Context, string) error {
		if elsewhere != nil {
			return &admin.Elsewhere{Coordinator: "other", HTTP: *elsewhere}
		}
		return nil
	}}
	guarded := admin.Guard(admin.Handler(source, "", log), "secret")
	port, err := admin.ListenTLS(address, c.HTTPTLSConfig(), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.RemoteAddr = "192.0.2.7:4000"
		guarded.ServeHTTP(w, r)
	}), log)
	pgtest.Must(t, err)
	t.Cleanup(port.Close)
	if c.HTTPTLS {
		return "https://" + port.Addr().String()
	}
	return port.Addr().String()
}
