package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/session"
)

func TestWrongAccessSettings(t *testing.T) {
	hba := func(text string) string { return "auth: {hba_file: " + proxytest.WriteFile(t, text) }
	for text, want := range map[string]string{
		`auth: {rules: [{users: [a, +staff], method: reject}]}`:      `auth.rules[0].users[1]: "+staff" is pg_hba.conf syntax`,
		`auth: {rules: [{users: ["@names"], method: reject}]}`:       `use auth.hba_file`,
		`auth: {rules: [{databases: [/^a], method: reject}]}`:        `use auth.hba_file`,
		`auth: {rules: [{databases: [samerole], method: reject}]}`:   `use auth.hba_file`,
		`auth: {rules: [{method: md5, clientcert: verify-ca}]}`:      `auth.rules[0].clientcert: needs tls.client_ca_file`,
		`auth: {ident_file: x}`:                                      `auth.ident_file: needs auth.hba_file`,
		`tls: {clientcert: "yes"}`:                                   `tls.clientcert: want verify-ca or verify-full`,
		`tls: {crl_file: x}`:                                         `tls.crl_file: needs tls.client_ca_file`,
		`databases: [{name: a, password: b}]`:                        `databases[0].user: must be set`,
		`databases: [{name: a, user: b, password_file: nowhere}]`:    `databases[0].password_file: open nowhere`,
		hba("local all all trust") + `, method: trust}`:              `auth.method: cannot be combined`,
		hba("local all all trust") + `, rules: [{method: trust}]}`:   `auth.rules: cannot be combined`,
		hba("\nhost all all all ldap") + `}`:                         `:2: the authentication method "ldap" is not supported`,
		hba("hostssl all all all cert") + `}`:                        `:1: client certificates need tls.client_ca_file`,
		hba("local all all peer map=m") + `}`:                        `:1: the option map needs auth.ident_file`,
		hba("local all all peer map=m") + `, ident_file: "nowhere"}`: `auth.ident_file: open nowhere`,
	} {
		if _, err := Load(Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, text)}); err == nil || !strings.Contains(err.Error(), want) {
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
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, x.text)})
		if diff := cmp.Diff(x.want, c.SessionPolicy(x.database, "ann")); diff != "" {
			t.Errorf("%s (-want +got):\n%s", x.database, diff)
		}
	}
}

func TestAccessAdvice(t *testing.T) {
	hba := func(text string) string {
		return "listen: :6432\nauth: {hba_file: " + proxytest.WriteFile(t, text) + "}"
	}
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
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, x.text)})
		if said := strings.Join(slices.Concat(c.Warnings(), c.Recommendations()), "\n"); strings.Contains(said, x.about) != x.want {
			t.Errorf("%+v: %s", x, said)
		}
	}
}
