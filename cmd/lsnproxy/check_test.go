package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestCheckUser checks that the prediction of `check --user` matches the outcome of a real login.
func TestCheckUser(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{TLS: true, HBA: []string{
		"hostssl all opened 127.0.0.1/32 cert", "hostssl all told 127.0.0.1/32 password", pgcluster.DemandSCRAM,
	}})
	owner, err := pgconn.Connect(pgtest.Soon(t), c.Leader().URL("postgres"))
	pgtest.Must(t, err)
	defer func() { _ = owner.Close(context.Background()) }()
	_, err = owner.Exec(pgtest.Soon(t), `
CREATE ROLE blind LOGIN PASSWORD 'right' IN ROLE pg_monitor;
CREATE ROLE app LOGIN PASSWORD 'right';
CREATE ROLE opened LOGIN PASSWORD 'right';
CREATE ROLE told LOGIN PASSWORD 'right';
CREATE ROLE "o""dd" LOGIN PASSWORD 'right';
CREATE ROLE without LOGIN;
CREATE ROLE expired LOGIN PASSWORD 'right' VALID UNTIL '2001-01-01';
CREATE ROLE idle NOLOGIN PASSWORD 'right';
CREATE ROLE listed LOGIN PASSWORD 'right';
SET password_encryption = 'md5';
CREATE ROLE hashed LOGIN PASSWORD 'right'`).ReadAll()
	pgtest.Must(t, err)
	users := []string{"app", "opened", "told", `o"dd`, "without", "expired", "idle", "listed", "hashed", "unknown"}

	cert, key := pgtest.Certificate(t, c.Authority(), "proxy", "127.0.0.1")
	own, ownKey := pgtest.Certificate(t, c.Authority(), "opened")
	common := fmt.Sprintf("listen: 127.0.0.1:0\nhttp: \"\"\nnodes: [%q]\ntls: {cert_file: %q, key_file: %q, client_ca_file: %q}\n",
		c.Leader().Addr(), cert, key, c.CAFile())
	const superuser, blind = "monitor: {password: postgres}\n", "monitor: {user: blind, password: right}\n"
	servers := fmt.Sprintf("servers: {ca_file: %q}\n", c.CAFile())
	serversWithCert := fmt.Sprintf("servers: {ca_file: %q, cert_file: %q, key_file: %q}\n", c.CAFile(), own, ownKey)
	file := proxytest.WriteFile(t, `"listed" "right"`+"\n"+`"expired" "right"`+"\n")
	for _, x := range []struct{ cfg, admitted string }{
		{superuser + servers, `app o"dd listed`},
		{superuser + servers + "auth: {method: scram-sha-256}", `app o"dd listed`},
		{superuser + servers + "auth: {method: password}", `app told o"dd listed`},
		{blind + servers, `app told o"dd listed`},
		{blind + servers + "auth: {method: scram-sha-256}", ""},
		{blind + servers + fmt.Sprintf("auth: {method: scram-sha-256, file: %q}", file), "listed"},
		{superuser + servers + "auth: {method: trust}\nusers: [{name: app, password: right}]", "app"},
		{superuser + serversWithCert + "auth: {method: cert}", "opened"},
		{superuser + servers + "auth: {rules: [{users: [app], method: reject}]}", `o"dd listed`},
	} {
		t.Run(x.cfg, func(t *testing.T) {
			t.Parallel() // the subtests mostly wait
			text := common + x.cfg
			cfg := mustLoad(t, config.Source{File: proxytest.WriteFile(t, text)})
			address := startLsnproxy(t, "serve", "--config", proxytest.WriteFile(t, text)).awaitLine(`msg=serving .*clients=(\S+)`)[1]
			var admitted []string
			for _, user := range users {
				predicted := proxy.CheckLogin(io.Discard, &cfg, user)
				login, err := pgconn.ParseConfig("postgres://" + address + "/postgres?sslmode=verify-full&sslrootcert=" + c.CAFile())
				pgtest.Must(t, err)
				login.User, login.Password = user, "right"
				cert, key := pgtest.Certificate(t, c.Authority(), user)
				pair, err := config.KeyPair{CertFile: cert, KeyFile: key}.Load()
				pgtest.Must(t, err)
				login.TLSConfig.Certificates = []tls.Certificate{*pair}
				conn, actual := pgconn.ConnectConfig(pgtest.Soon(t), login)
				if actual == nil {
					_ = conn.Close(t.Context())
					admitted = append(admitted, user)
				}
				if strings.HasPrefix(x.cfg, blind) && (user == "hashed" || user == "without") {
					continue // the monitor role cannot read how these passwords are stored
				}
				if (predicted == nil) != (actual == nil) {
					t.Errorf("%s\n%s: predicted: %v\nactual: %v", x.cfg, user, predicted, actual)
				}
			}
			if got := strings.Join(admitted, " "); got != x.admitted {
				t.Errorf("%s\nlets in %s, want %s", x.cfg, got, x.admitted)
			}
		})
	}
}

// TestUnreachableAddress checks that with failover.mode promote a loopback address among remote
// nodes fails `check` and causes a warning at startup.
func TestUnreachableAddress(t *testing.T) {
	for _, c := range []struct {
		nodes []string
		mode  string
		wrong bool
	}{
		{[]string{"127.0.0.1:5432", "10.0.0.2:5432"}, "promote", true},
		{[]string{"10.0.0.2:5432", "localhost:5432"}, "promote", true},
		{[]string{"127.0.0.1:5432", "10.0.0.2:5432"}, "observe", false},
		{[]string{"127.0.0.1:5432", "127.0.0.1:5433"}, "promote", false},
		{[]string{"10.0.0.1:5432", "10.0.0.2:5432"}, "promote", false},
	} {
		args := []string{"check", "--offline", "--set", "failover.mode=" + c.mode}
		for _, n := range c.nodes {
			args = append(args, "--node", n)
		}
		checked := newRootCommand()
		checked.SetArgs(args)
		checked.SetOut(io.Discard)
		checked.SetErr(io.Discard)
		err := checked.Execute()
		if wrong := err != nil && strings.Contains(err.Error(), "use an address at which they can reach this server"); wrong != c.wrong {
			t.Errorf("%v, %s: %v", c.nodes, c.mode, err)
		}
		cfg := mustLoad(t, config.Source{Nodes: c.nodes, Overrides: args[3:4]}) // the configuration still loads
		var log bytes.Buffer
		cfg.LogWarnings(slog.New(slog.NewTextHandler(&log, nil)))
		if warned := strings.Contains(log.String(), "use an address at which they can reach this server"); warned != c.wrong {
			t.Errorf("%v, %s: the log has %q", c.nodes, c.mode, log.String())
		}
	}
}
