package adminclient

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestToken checks that the client sends the token from each source, also after a redirect, and
// refuses a redirect from HTTPS to HTTP.
func TestToken(t *testing.T) {
	authority, err := pgcluster.NewAuthority("test")
	pgtest.Must(t, err)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	pgtest.Must(t, os.WriteFile(ca, authority.PEM(), 0o600))
	cert, key := pgtest.Certificate(t, authority, "proxy", "127.0.0.1")

	coordinator := listenGuarded(t, "127.0.0.1:0", cert, key, nil)
	proxy := listenGuarded(t, "127.0.0.1:0", cert, key, &coordinator)
	plain := listenGuarded(t, "127.0.0.1:0", "", "", nil)
	careless := listenGuarded(t, "127.0.0.1:0", cert, key, &plain)
	t.Setenv("LSNPROXY_HTTP_TOKEN", "")
	for _, c := range []struct {
		to      string
		with    Credentials
		trouble string
	}{
		{coordinator, Credentials{Token: "secret", CAFile: ca}, ""},
		{coordinator, Credentials{TokenFile: proxytest.WriteFile(t, "secret\n"), CAFile: ca}, ""},
		{proxy, Credentials{Token: "secret", CAFile: ca}, ""},
		{plain, Credentials{Token: "secret"}, ""},
		{proxy, Credentials{Token: "other", CAFile: ca}, "--http-token-file"},
		{proxy, Credentials{CAFile: ca}, "--http-token-file"},
		{proxy, Credentials{Token: "secret"}, "certificate"},
		{careless, Credentials{Token: "secret", CAFile: ca}, "not encrypted"},
	} {
		r := Client{Address: c.to, Credentials: c.with}
		err := r.Call("POST", "/switchover", nil)
		if c.trouble == "" && err != nil || c.trouble != "" && (err == nil || !strings.Contains(err.Error(), c.trouble)) {
			t.Errorf("%s with %+v: %v, want %s", c.to, c.with, err, c.trouble)
		}
	}
}

// listenGuarded starts an HTTP server that treats every request as remote and requires the token
// "secret". If elsewhere is not nil, the server redirects switchovers to that address.
func listenGuarded(t *testing.T, address, cert, key string, elsewhere *string) string {
	t.Helper()
	c := config.Config{HTTPTLS: cert != "", TLS: config.TLS{CertFile: cert, KeyFile: key}}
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

// TestBaseURL checks the accepted forms of an HTTP address.
func TestBaseURL(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1:80": "http://127.0.0.1:80", "http://127.0.0.1:9432/": "http://127.0.0.1:9432", "https://p1": "https://p1",
		"p1": "http://p1:9432", "::1": "http://[::1]:9432", "[::1]": "http://[::1]:9432", "[::1]:80": "http://[::1]:80",
	} {
		if got := baseURL(address); got != want {
			t.Errorf("%s: %s, want %s", address, got, want)
		}
	}
}

func TestErrorNamesTheCoordinatorThatStopped(t *testing.T) {
	stops := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer stops.Close()
	coordinator := stops.Listener.Addr().String()
	r := Client{Address: listenGuarded(t, "127.0.0.1:0", "", "", &coordinator), Credentials: Credentials{Token: "secret"}}
	if err := r.Call("POST", "/switchover", nil); err == nil || !strings.HasPrefix(err.Error(), coordinator+" has stopped") || !strings.Contains(err.Error(), "may still be in progress") {
		t.Errorf("got %v", err)
	}
}
