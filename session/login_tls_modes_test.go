package session_test

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/certs"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// TestTLSModes checks, for each tls.mode, that clients with every sslmode and channel_binding get
// the same result from the proxy as from a server with the equivalent configuration.
func TestTLSModes(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{TLS: true})
	server := c.Leader()
	owner := connectDirect(t, server)
	mustExec(t, owner, "CREATE ROLE app LOGIN PASSWORD 'right'")
	cert, key := pgtest.Certificate(t, c.Authority(), "proxy", "127.0.0.1")
	keeper, err := certs.Open(certs.Options{Pairs: []certs.Pair{{Certificate: cert, Key: key}}})
	pgtest.Must(t, err)

	for _, x := range []struct{ mode, ssl, record string }{
		{"off", "off", "host"},
		{"auto", "on", "host"},
		{"require", "on", "hostssl"},
	} {
		pgtest.Must(t, server.WriteFile("pg_hba.conf", []byte("host all,replication postgres all trust\n"+x.record+" all app all scram-sha-256\n")))
		before := queryString(t, owner, "SELECT pg_conf_load_time()::text")
		mustExec(t, owner, "ALTER SYSTEM SET ssl = "+x.ssl, "SELECT pg_reload_conf()")
		eventually(t, "the server has read that", func() bool { return queryString(t, owner, "SELECT pg_conf_load_time()::text") != before })
		p := startProxy(t, c, func(s *settings) {
			s.session.Monitor.TLS = &backend.TLS{}
			if x.mode != "off" {
				s.session.TLS = session.TLS{Config: keeper.Config, Genuine: true, Require: x.mode == "require"}
			}
		})
		p.awaitFollowers(t, 0)
		outcomes := make(map[string]bool)
		for _, mode := range []string{"disable", "allow", "prefer", "require", "verify-ca", "verify-full"} {
			for _, binding := range []string{"disable", "prefer", "require"} {
				with := "sslmode=" + mode + "&channel_binding=" + binding + "&sslrootcert=" + c.CAFile()
				want, got := loginEncryption(t, server.Addr(), with), loginEncryption(t, p.addr, with)
				if got != want {
					t.Errorf("tls.mode %s, %s: %s, and directly %s", x.mode, with, got, want)
				}
				outcomes[want] = true
			}
		}
		if len(outcomes) < 2 {
			t.Errorf("ssl = %s, %s: always %v", x.ssl, x.record, outcomes)
		}
	}
}

// loginEncryption logs in as app and returns "encrypted", "plain", or the reason why the login failed.
func loginEncryption(t *testing.T, addr, with string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	conn, err := pgconn.Connect(ctx, "postgres://app:right@"+addr+"/postgres?"+with)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return refused.Code + " " + refused.Message
	}
	if ctx.Err() != nil {
		t.Fatal(err)
	}
	if err != nil {
		return "the client gives up"
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, encrypted := conn.Conn().(*tls.Conn); encrypted {
		return "encrypted"
	}
	return "plain"
}
