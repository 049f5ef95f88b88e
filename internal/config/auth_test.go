package config

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestWrongAuth checks that every error in the authentication and TLS settings is reported with its
// key.
func TestWrongAuth(t *testing.T) {
	authority, err := pgcluster.NewAuthority("test")
	pgtest.Must(t, err)
	cert, key := pgtest.Certificate(t, authority, "proxy", "localhost")
	_, other := pgtest.Certificate(t, authority, "proxy", "localhost")
	const secret = "SCRAM-SHA-256$4096:cGVwcGVyYW5kc2FsdDEyMw==$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
	for text, want := range map[string]string{
		`auth: {method: scram}`:                                        `auth.method: want auto, scram-sha-256, md5, password, cert, trust or reject, not "scram"`,
		`auth: {metod: trust}`:                                         `auth.metod: unknown key; did you mean auth.method?`,
		`auth: {rules: [{method: trust}, {users: [a]}]}`:               `auth.rules[1].method: want auto`,
		`auth: {rules: [{method: trust, user: [a]}]}`:                  `auth.rules[0].user: unknown key; did you mean auth.rules[0].users?`,
		`auth: {rules: [{method: trust, users: {a: b}}]}`:              `auth.rules[0].users[0]: want a string`,
		`auth: {rules: [{method: trust, tls: maybe}]}`:                 `auth.rules[0].tls: want true or false`,
		`auth: {rules: [{method: trust, addresses: [10.0.0.0/8, x]}]}`: `auth.rules[0].addresses[1]: want an address or a network, like 10.0.0.0/8, or local, not "x"`,
		`auth: {rules: [{method: peer}]}`:                              `auth.rules[0].addresses: peer is for Unix sockets only`,
		`auth: {method: peer}`:                                         `auth.method: want auto`,
		`auth: {lookup: SELECT 1}`:                                     `auth.lookup: want auto, off, or a query in which $1 is the user`,
		`auth: {file: nowhere}`:                                        `auth.file: open nowhere: no such file`,
		`auth: {recheck: 0}`:                                           `auth.recheck: must be greater than 0`,
		`auth: {max_unproven: -1}`:                                     `auth.max_unproven: must be at least 0`,
		`monitor: {password: "` + secret + `"}`:                        `monitor.password: this is a password hash`,
		`users: [{name: a, password: "` + secret + `"}]`:               `users[0].password: this is a password hash`,
		`http_token: a` + "\n" + `http_token_file: b`:                  `http_token_file: cannot be combined with http_token`,
		`http_tls: true`:                                               `http_tls: needs tls.cert_file and tls.key_file`,
		`tls: {mode: on}`:                                              `tls.mode: want auto, off or require, not "on"`,
		`tls: {cert_file: ` + cert + `}`:                               `tls.key_file: must be set together with cert_file`,
		`tls: {key_file: ` + key + `}`:                                 `tls.cert_file: must be set together with key_file`,
		`tls: {cert_file: ` + cert + `, key_file: ` + other + `}`:      `tls.cert_file: tls: private key does not match public key`,
		`tls: {certificates: [{}]}`:                                    `tls.certificates[0].cert_file: must not be empty`,
		`tls: {client_ca_file: ` + key + `}`:                           `tls.client_ca_file: ` + key + ` contains no PEM certificate`,
		`servers: {tls: disable}`:                                      `servers.tls: want off, prefer, require, verify-ca or verify-full, not "disable"`,
		`servers: {tls: off, ca_file: system}`:                         `servers.ca_file: cannot be used while servers.tls is off`,
		`servers: {ca_file: nowhere}`:                                  `servers.ca_file: open nowhere: no such file`,
	} {
		_, err := Load(Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, text)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
		if err != nil && strings.Contains(err.Error(), secret) {
			t.Errorf("%s: the error contains the secret: %v", text, err)
		}
	}
}

// TestRules checks the conversion of auth.rules to auth.Rule values.
func TestRules(t *testing.T) {
	c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, `
auth:
  rules:
    - {databases: [d], users: [u, v], addresses: [10.0.0.0/8, "::1"], tls: true, method: cert}
    - {method: reject}
`)})
	want := []auth.Rule{{
		Databases: []string{"d"}, Users: []string{"u", "v"}, TLS: new(true), Method: auth.Cert,
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("::1/128")},
	}, {Method: auth.Reject}}
	same := cmp.Comparer(func(a, b netip.Prefix) bool { return a == b })
	if diff := cmp.Diff(want, c.Auth.ParsedRules(), same); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
