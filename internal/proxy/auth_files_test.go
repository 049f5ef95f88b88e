package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTokenRequiredByReload checks that a reload applies http_token_required to the HTTP port at
// once.
func TestTokenRequiredByReload(t *testing.T) {
	p, rewrite := startReloadable(t, "http_token: secret\n")
	rewrite("http_token: secret\nhttp_token_required: true\n")
	t.Setenv("LSNPROXY_HTTP_TOKEN", "")
	for i, step := range []struct {
		token    string
		accepted bool
	}{{"", true}, {"", false}, {"secret", true}} {
		r := adminclient.Client{Address: p.http.Addr().String(), Credentials: adminclient.Credentials{Token: step.token}}
		if err := r.Call(http.MethodPost, "/reload", nil); (err == nil) != step.accepted {
			t.Errorf("%d: %v", i, err)
		}
	}
}

// TestAuthFilesAreWatched checks that changes to the authentication files take effect without a
// reload, and that an invalid file neither replaces the rules nor delays a change of another file.
func TestAuthFilesAreWatched(t *testing.T) {
	t.Parallel()
	c, dir := pgtest.Start(t, pgcluster.Options{}), t.TempDir()
	put := func(name, text string) { pgtest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }
	put("users", `"postgres" "one"`)
	put("banned", "")
	const rules = "host all @banned all reject\nhost all +postgres all scram-sha-256\n"
	put("hba", rules)
	s, err := config.Source{File: proxytest.WriteFile(t, fmt.Sprintf("{nodes: [%q], listen: '127.0.0.1:0', http: '', auth: {file: %s/users, hba_file: %[2]s/hba}}", c.Leader().Addr(), dir))}.ReadFile()
	pgtest.Must(t, err)
	cfg := mustLoad(t, s)
	p, err := startProxy(cfg, slog.New(slog.DiscardHandler))
	pgtest.Must(t, err)
	defer p.Close(0)
	p.enableReload(s, nil)
	await := func(password, code string) {
		t.Helper()
		pgtest.Eventually(t, password+" gives "+code, func() bool {
			conn, err := pgconn.Connect(pgtest.Soon(t), "postgres://postgres:"+password+"@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable")
			if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
				return refused.Code == code
			}
			pgtest.Must(t, err)
			return conn.Close(context.Background()) == nil && code == "00000"
		})
	}
	await("one", "00000")
	pgtest.Must(t, CheckLogin(io.Discard, &cfg, "postgres"))

	put("hba", "host all all all trust\nnonsense\n")
	put("users", `"postgres" "two"`)
	await("one", "28P01")
	await("two", "00000")
	if _, err := p.Reload(); err == nil || p.currentConfig().Monitor.Password != "two" {
		t.Errorf("reload: %v; the monitor's password is %q", err, p.currentConfig().Monitor.Password)
	}
	await("one", "28P01")

	put("hba", rules)
	put("banned", "postgres\n")
	await("two", "28000")
	if CheckLogin(io.Discard, &cfg, "postgres") == nil {
		t.Error("check --user ignores the entry that rejects")
	}
}
