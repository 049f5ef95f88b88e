package proxy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// startReloadable starts a proxy without a reachable server from a configuration file. The returned
// function rewrites the file.
func startReloadable(t *testing.T, text string) (p *Proxy, write func(string)) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	write = func(text string) {
		t.Helper()
		pgtest.Must(t, os.WriteFile(file, []byte("nodes: [127.0.0.1:1]\n"+text), 0o600))
	}
	write(text)
	s, err := config.Source{File: file, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "reads.silence=3s"}}.ReadFile()
	pgtest.Must(t, err)
	c := mustLoad(t, s)
	level := new(slog.LevelVar)
	p, err = startProxy(c, config.NewLogger(c.Log, level, io.Discard))
	pgtest.Must(t, err)
	t.Cleanup(func() { p.Close(0) })
	p.enableReload(s, level)
	return p, write
}

// TestReload checks that a reload applies new values, reports and ignores keys that need a restart,
// and changes nothing if the file is invalid.
func TestReload(t *testing.T) {
	p, write := startReloadable(t, "pool: {size: 3}\n")
	reload := func() (int, string) {
		t.Helper()
		answer, err := http.Post("http://"+p.http.Addr().String()+"/reload", "", nil)
		pgtest.Must(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		pgtest.Must(t, err)
		return answer.StatusCode, strings.TrimSpace(string(text))
	}
	want := func(what string, status int, parts ...string) {
		t.Helper()
		got, text := reload()
		for _, part := range parts {
			if got != status || !strings.Contains(text, part) {
				t.Errorf("%s: %d %s, not %d %s", what, got, text, status, part)
			}
		}
	}
	inForce := func(key, value string) {
		t.Helper()
		for _, s := range p.currentConfig().ListSettings("") {
			if s.Key == key && s.Value != value {
				t.Errorf("%s is %q, not %q", key, s.Value, value)
			}
		}
	}
	want("nothing new", 200, "[]")
	write("pool: {size: 5}\nengine: {loops: 7}\nusers: [{name: app, password: new}]\nlog: {level: debug}\n")
	want("new values", 200, `{"key":"pool.size","when":"at once"}`, `{"key":"engine.loops","when":"restart"}`,
		`{"key":"users","when":"new connections"}`, `{"key":"users","when":"at once"}`)
	inForce("pool.size", "5")
	inForce("engine.loops", "0")
	inForce("reads.silence", "3s") // the startup override still applies
	if p.reload.logLevel.Level() != slog.LevelDebug {
		t.Error("the new log level was not applied")
	}
	write("pool: {size: 0}\nreads: {wait: 1s}\n")
	want("a wrong file", 409, "pool.size: must be at least 1, not 0")
	inForce("pool.size", "5")
	inForce("reads.wait", "auto")
	write("pool: {size")
	want("no YAML", 409, "yaml")
	inForce("pool.size", "5")

	if err := p.setConfigKey("Pool.Size", "9"); err != nil {
		t.Error(err)
	}
	inForce("pool.size", "9")
	if err := p.setConfigKey("default_pool_size", "8"); err != nil {
		t.Error(err)
	}
	if err := p.setConfigKey("query_wait_timeout", "7"); err != nil {
		t.Error(err)
	}
	inForce("pool.size", "8")
	inForce("pool.wait", "7s")
	for key, code := range map[string]string{"pool.sise": "42704", "listen": "55P02", "pool.size": "22023", "max_client_conn": "22023"} {
		err := p.setConfigKey(key, "nonsense")
		if refused, ok := err.(*admin.Refusal); !ok || refused.SQLSTATE != code {
			t.Errorf("SET %s: %v, not %s", key, err, code)
		}
	}
	write("pool: {size: 4}\n")
	want("after SET", 200, `{"key":"pool.size","when":"at once"}`, `{"key":"pool.wait","when":"at once"}`)
	inForce("pool.size", "4")
	inForce("pool.wait", "2m0s")
}

// TestReloadCertificates checks that after a reload new clients get the new certificate, whether
// the file names or only the file contents changed.
func TestReloadCertificates(t *testing.T) {
	a, err := pgcluster.NewAuthority("reload")
	pgtest.Must(t, err)
	shown := func(p *Proxy) (name string) {
		t.Helper()
		c, err := pgconn.ParseConfig("postgres://postgres@" + p.clientListener.Addr().String() + "/postgres?sslmode=require")
		pgtest.Must(t, err)
		c.TLSConfig.VerifyConnection = func(s tls.ConnectionState) error {
			name = s.PeerCertificates[0].Subject.CommonName
			return errors.New("that is all")
		}
		if conn, err := pgconn.ConnectConfig(t.Context(), c); err == nil {
			_ = conn.Close(t.Context())
		}
		return name
	}
	p, write := startReloadable(t, "")
	reload := func(ok bool, name string) {
		t.Helper()
		if _, err := p.Reload(); (err == nil) != ok {
			t.Errorf("before %q is shown: %v", name, err)
		}
		if got := shown(p); got != name {
			t.Errorf("%q is shown, not %q", got, name)
		}
	}
	reload(true, "")
	for _, name := range []string{"first", "second"} {
		cert, key := pgtest.Certificate(t, a, name, "127.0.0.1")
		write(fmt.Sprintf("tls: {cert_file: %q, key_file: %q}\n", cert, key))
		reload(true, name)
		if name == "first" {
			continue
		}
		newer, newerKey, err := a.Issue("third", "127.0.0.1")
		pgtest.Must(t, err)
		pgtest.Must(t, os.WriteFile(cert, newer, 0o600))
		reload(false, name) // the key does not match the new certificate yet
		pgtest.Must(t, os.WriteFile(key, newerKey, 0o600))
		reload(true, "third")
	}
	write("tls: {mode: off}\n")
	reload(true, "")
}
