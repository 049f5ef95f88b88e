package admin

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestGuard checks that only commands from other hosts need the token.
func TestGuard(t *testing.T) {
	const local, remote = "127.0.0.1:4000", "192.0.2.7:4000"
	for _, c := range []struct {
		token, method, from, header, value string
		status                             int
		body                               string
	}{
		{"", "GET", remote, "", "", 204, ""},
		{"", "HEAD", remote, "", "", 204, ""},
		{"", "POST", local, "", "", 204, ""},
		{"", "POST", "[::1]:4000", "", "", 204, ""},
		{"", "POST", "[::ffff:127.0.0.1]:4000", "", "", 204, ""},
		{"", "POST", remote, "", "", 401, "set http_token"},
		{"", "POST", remote, "Authorization", "Bearer ", 401, "set http_token"},
		{"", "POST", "@", "", "", 401, ""},
		{"secret", "GET", remote, "", "", 204, ""},
		{"secret", "POST", local, "", "", 204, ""},
		{"secret", "POST", local, "X-Forwarded-For", "192.0.2.7", 401, ""},
		{"secret", "POST", "127.0.0.6:4000", "", "", 401, ""}, // Istio's sidecar address
		{"secret", "POST", local, "Forwarded", "for=192.0.2.7", 401, ""},
		{"secret", "POST", remote, "", "", 401, "LSNPROXY_HTTP_TOKEN"},
		{"secret", "PUT", remote, "", "", 401, "LSNPROXY_HTTP_TOKEN"},
		{"secret", "DELETE", remote, "Authorization", "Bearer secre", 401, ""},
		{"secret", "DELETE", remote, "Authorization", "Basic secret", 401, ""},
		{"secret", "DELETE", remote, "Authorization", "Bearer secret", 204, ""},
		{"secret", "POST", remote, "Authorization", "bearer secret", 204, ""},
		{"secret", "POST", local, "Sec-Fetch-Site", "cross-site", 403, ""},
	} {
		served := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })
		r := httptest.NewRequest(c.method, "/switchover", nil)
		r.RemoteAddr = c.from
		if c.header != "" {
			r.Header.Set(c.header, c.value)
		}
		w := httptest.NewRecorder()
		Guard(served, c.token).ServeHTTP(w, r)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.body) {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
		if challenge := w.Header().Get("WWW-Authenticate"); (challenge != "") != (c.status == 401) {
			t.Errorf("%+v: WWW-Authenticate %q", c, challenge)
		}
	}
}

// TestRequireToken checks that commands from loopback need the token too, and that GET requests do
// not.
func TestRequireToken(t *testing.T) {
	for _, c := range []struct {
		token, method, authorization string
		status                       int
	}{
		{"secret", "GET", "", 204},
		{"secret", "POST", "", 401},
		{"secret", "POST", "Bearer other", 401},
		{"secret", "POST", "Bearer secret", 204},
		{"", "GET", "", 204},
		{"", "POST", "", 401},
		{"", "POST", "Bearer ", 401},
	} {
		served := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })
		r := httptest.NewRequest(c.method, "/reload", nil)
		r.RemoteAddr = "127.0.0.1:4000"
		r.Header.Set("Authorization", c.authorization)
		w := httptest.NewRecorder()
		if RequireToken(served, c.token).ServeHTTP(w, r); w.Code != c.status {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
	}
}

// TestListenTLS checks that the port serves HTTPS and rejects cleartext requests.
func TestListenTLS(t *testing.T) {
	example := httptest.NewTLSServer(nil) // used only for its certificate, which is valid for 127.0.0.1
	defer example.Close()
	s, err := ListenTLS("127.0.0.1:0", &tls.Config{Certificates: example.TLS.Certificates, MinVersion: tls.VersionTLS12},
		http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "in secret") }), discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	roots := x509.NewCertPool()
	roots.AddCert(example.Certificate())
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	defer client.CloseIdleConnections()
	for address, want := range map[string]string{"https://" + s.Addr().String(): "in secret", s.Addr().String(): "HTTPS server"} {
		response, err := client.Get(BaseURL(address))
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: %q, %v", address, text, err)
		}
	}
}
