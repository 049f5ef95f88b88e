package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

func TestWrongAccessSettings(t *testing.T) {
	hba := func(text string) string { return "auth: {hba_file: " + WriteFile(t, text) }
	for text, want := range map[string]string{
		`auth: {rules: [{users: [a, +staff], method: reject}]}`:      `auth.rules[0].users[1]: "+staff" is pg_hba.conf syntax`,
		`auth: {rules: [{users: ["@names"], method: reject}]}`:       `use auth.hba_file`,
		`auth: {rules: [{databases: [/^a], method: reject}]}`:        `use auth.hba_file`,
		`auth: {rules: [{databases: [samerole], method: reject}]}`:   `use auth.hba_file`,
		`auth: {rules: [{method: md5, clientcert: verify-ca}]}`:      `auth.rules[0].clientcert: needs tls.client_ca_file`,
		`auth: {ident_file: x}`:                                      `auth.ident_file: needs auth.hba_file`,
		`tls: {clientcert: "yes"}`:                                   `tls.clientcert: want verify-ca or verify-full`,
		`tls: {crl_file: x}`:                                         `tls.crl_file: needs tls.client_ca_file`,
		`databases: [{name: a, password: b}]`:                        `databases[0].user: must be given`,
		`databases: [{name: a, user: b, password_file: nowhere}]`:    `databases[0].password_file: open nowhere`,
		hba("local all all trust") + `, method: trust}`:              `auth.method: cannot be combined`,
		hba("local all all trust") + `, rules: [{method: trust}]}`:   `auth.rules: cannot be combined`,
		hba("\nhost all all all ldap") + `}`:                         `:2: the authentication method "ldap" is not supported`,
		hba("hostssl all all all cert") + `}`:                        `:1: client certificates need tls.client_ca_file`,
		hba("local all all peer map=m") + `}`:                        `:1: the option map needs auth.ident_file`,
		hba("local all all peer map=m") + `, ident_file: "nowhere"}`: `auth.ident_file: open nowhere`,
	} {
		if _, err := Load(Source{Nodes: []string{"a:1"}, File: WriteFile(t, text)}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}

// TestDatabaseEntries: the entry "*" applies to names without their own, which inherit nothing from it.
func TestDatabaseEntries(t *testing.T) {
	const own = "auth: {listed_databases_only: true}\ndatabases:\n- {name: own, read_only: true, listed_users_only: true}\n"
	const fallback = `- {name: "*", dbname: shop, user: app, password: secret, max_clients: 3}`
	for _, x := range []struct {
		text, database string
		want           session.Policy
	}{
		{own, "other", session.Policy{Unlisted: true}},
		{own + fallback, "other", session.Policy{DBName: "shop", ServerUser: "app", ServerPassword: "secret", OfDatabase: 3}},
		{own + fallback, "own", session.Policy{ReadOnly: true, ListedUsersOnly: new(true)}},
	} {
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: WriteFile(t, x.text)})
		if diff := cmp.Diff(x.want, c.SessionPolicy(x.database, "ann")); diff != "" {
			t.Errorf("%s (-want +got):\n%s", x.database, diff)
		}
	}
}

func TestAccessAdvice(t *testing.T) {
	hba := func(text string) string { return "listen: :6432\nauth: {hba_file: " + WriteFile(t, text) + "}" }
	for _, x := range []struct {
		text, about string
		want        bool
	}{
		{"listen: :6432", "pg_hba.conf", true},
		{hba("host all all all md5"), "pg_hba.conf", false},
		{hba("host all all 10.0.0.0/8 trust"), "without authentication", true},
		{hba("host all all 127.0.0.1/32 trust\nhost all all ::1/128 trust"), "without authentication", false},
		{hba("host all all all password"), "unencrypted", true},
		{hba("hostssl all all all password"), "unencrypted", false},
		{"http_token: secret", "http_token_required", true},
		{"http_token: secret\nhttp_token_required: true", "http_token_required", false},
	} {
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: WriteFile(t, x.text)})
		if said := strings.Join(slices.Concat(c.Warnings(), c.Recommendations()), "\n"); strings.Contains(said, x.about) != x.want {
			t.Errorf("%+v: %s", x, said)
		}
	}
}

// TestTokenRequiredByReload: the setting reaches the HTTP port at once.
func TestTokenRequiredByReload(t *testing.T) {
	p, rewrite := reloadable(t, "http_token: secret\n")
	rewrite("http_token: secret\nhttp_token_required: true\n")
	t.Setenv("LSNPROXY_HTTP_TOKEN", "")
	for i, step := range []struct {
		token    string
		accepted bool
	}{{"", true}, {"", false}, {"secret", true}} {
		r := Client{Address: p.http.Addr().String(), Credentials: Credentials{Token: step.token}}
		if err := r.Call(http.MethodPost, "/reload", nil); (err == nil) != step.accepted {
			t.Errorf("%d: %v", i, err)
		}
	}
}

// TestAuthFilesAreWatched: changes count without a reload, and a broken file neither replaces
// the rules nor delays a change of the other file.
func TestAuthFilesAreWatched(t *testing.T) {
	t.Parallel()
	c, dir := pgtest.Start(t, pgcluster.Options{}), t.TempDir()
	put := func(name, text string) { pgtest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }
	put("users", `"postgres" "one"`)
	put("banned", "")
	const rules = "host all @banned all reject\nhost all +postgres all scram-sha-256\n"
	put("hba", rules)
	s, err := Source{File: WriteFile(t, fmt.Sprintf("{nodes: [%q], listen: '127.0.0.1:0', http: '', auth: {file: %s/users, hba_file: %[2]s/hba}}", c.Leader().Addr(), dir))}.ReadFile()
	pgtest.Must(t, err)
	cfg := mustLoad(t, s)
	p, err := startProxy(cfg, slog.New(slog.DiscardHandler))
	pgtest.Must(t, err)
	defer p.Close(0)
	p.cameFrom(s, nil)
	await := func(password, code string) {
		t.Helper()
		pgtest.Eventually(t, password+" gives "+code, func() bool {
			conn, err := pgconn.Connect(pgtest.Soon(t), "postgres://postgres:"+password+"@"+p.clients.Addr().String()+"/postgres?sslmode=disable")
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
	if _, err := p.Reload(); err == nil || p.present().Monitor.Password != "two" {
		t.Errorf("reload: %v; the monitor's password is %q", err, p.present().Monitor.Password)
	}
	await("one", "28P01")

	put("hba", rules)
	put("banned", "postgres\n")
	await("two", "28000")
	if CheckLogin(io.Discard, &cfg, "postgres") == nil {
		t.Error("check --user ignores the entry that rejects")
	}
}
