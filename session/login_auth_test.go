package session_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// remoteClientAddr is a client address on another host. Nothing is ever sent to it.
var remoteClientAddr = &net.TCPAddr{IP: net.IPv4(203, 0, 113, 9), Port: 1}

// loginAs logs in with a role and password. It returns the connection, or the SQLSTATE of the
// refusal.
func (p *proxy) loginAs(t testing.TB, user, password, extra string) (conn *pgx.Conn, code string) {
	t.Helper()
	config, err := pgx.ParseConfig(p.url(extra))
	if err != nil {
		t.Fatal(err)
	}
	config.User, config.Password = user, password
	conn, err = pgx.ConnectConfig(t.Context(), config)
	if err == nil {
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		return conn, ""
	}
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		t.Fatalf("%s with %q: %v", user, password, err)
	}
	if want := `password authentication failed for user "` + user + `"`; refused.Code == "28P01" && refused.Message != want {
		t.Errorf("%s is told: %s", user, refused.Message)
	}
	return nil, refused.Code
}

// TestRemoteClientAuthentication checks that the proxy authenticates remote clients for several kinds of role, although
// the servers trust the proxy's host.
func TestRemoteClientAuthentication(t *testing.T) {
	t.Parallel()
	owner := connectDirect(t, sharedCluster(t).Leader())
	mustExec(t, owner, "SET password_encryption = 'scram-sha-256'",
		"CREATE ROLE proof_scram LOGIN PASSWORD 'right'", "CREATE ROLE proof_none LOGIN",
		"CREATE ROLE proof_group PASSWORD 'right'", "CREATE ROLE proof_expired LOGIN PASSWORD 'right' VALID UNTIL '2001-01-01'",
		"SET password_encryption = 'md5'", "CREATE ROLE proof_md5 LOGIN PASSWORD 'right'")
	t.Cleanup(func() {
		if _, err := owner.Exec(context.Background(), "DROP ROLE proof_scram, proof_none, proof_group, proof_expired, proof_md5"); err != nil {
			t.Error(err)
		}
	})
	for _, method := range []auth.Method{auth.Auto, auth.SCRAM, auth.MD5} {
		t.Run(string(method), func(t *testing.T) {
			p := startProxy(t, sharedCluster(t), func(s *settings) { s.session.Auth.Method = method })
			p.server.OverrideClientAddr(remoteClientAddr)
			for _, c := range []struct{ user, password, code string }{
				{"proof_scram", "right", ""},
				{"proof_scram", "wrong", "28P01"}, // with a warm pool
				{"proof_scram", "right", ""},
				{"proof_md5", "right", map[bool]string{true: "28P01"}[method == auth.SCRAM]},
				{"proof_md5", "wrong", "28P01"},
				{"proof_none", "right", "28P01"},
				{"proof_group", "right", "28000"}, // NOLOGIN is revealed only to a client with the right password
				{"proof_group", "wrong", "28P01"},
				{"proof_expired", "right", "28P01"},
				{"nobody", "right", "28P01"},
				{"nobody'\"\\", "right", "28P01"},
			} {
				conn, code := p.loginAs(t, c.user, c.password, "")
				if code != c.code {
					t.Errorf("%s with %s password: %q, want %q", c.user, c.password, code, c.code)
				}
				if conn != nil {
					if got := queryString(t, conn, "select current_user"); got != c.user {
						t.Errorf("%s is %s", c.user, got)
					}
				}
			}
		})
	}
}
