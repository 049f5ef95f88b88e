package session_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// tryLogin logs in and returns "in" on success, or the error text.
func tryLogin(t *testing.T, addr, user, password, with string) string {
	t.Helper()
	config, err := pgconn.ParseConfig("postgres://" + addr + "/postgres?" + with)
	pgtest.Must(t, err)
	config.User, config.Password = user, password
	return tryLoginWithConfig(t, config)
}

func tryLoginWithConfig(t *testing.T, config *pgconn.Config) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	conn, err := pgconn.ConnectConfig(ctx, config)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return refused.Code + " " + refused.Message
	}
	if err != nil {
		return err.Error()
	}
	defer func() { _ = conn.Close(context.Background()) }()
	rows := conn.ExecParams(ctx, "SELECT current_user = $1::name", [][]byte{[]byte(config.User)}, nil, nil, nil).Read()
	if rows.Err != nil || string(rows.Rows[0][0]) != "t" {
		return fmt.Sprint("in, but not as itself: ", rows.Err)
	}
	return "in"
}

// matrixRoles are the roles that the matrix logs in as. Every password is "right".
var matrixRoles = []struct{ role, create string }{
	{"by scram", "LOGIN PASSWORD 'right'"},
	{"by md5", "LOGIN PASSWORD 'right'"}, // created with password_encryption = md5
	{"without a password", "LOGIN"},
	{"not to log in", "NOLOGIN PASSWORD 'right'"},
	{"not to connect", "LOGIN PASSWORD 'right'"}, // the only role without the CONNECT privilege
	{"at its limit", "LOGIN PASSWORD 'right' CONNECTION LIMIT 0"},
	{"expired", "LOGIN PASSWORD 'right' VALID UNTIL '2001-01-01'"},
	{"not yet expired", "LOGIN PASSWORD 'right' VALID UNTIL '2999-01-01'"},
	{`o'dd "name", c=\ü`, "LOGIN PASSWORD 'right'"},
	{strings.Repeat("long", 17), "LOGIN PASSWORD 'right'"}, // truncated to 63 bytes by the server
	{"unknown", ""},
}

// hbaLines lists the servers' authentication methods in pg_hba.conf syntax, each with the client's
// connection options. With hostssl the proxy uses TLS on both sides.
var hbaLines = []struct{ hba, with string }{
	{"host trust", "sslmode=disable"},
	{"host password", "sslmode=disable"},
	{"host md5", "sslmode=disable"},
	{"host scram-sha-256", "sslmode=disable"},
	{"host reject", "sslmode=disable"},
	{"hostssl password", "sslmode=require"},
	{"hostssl scram-sha-256", "sslmode=require&channel_binding=require"},
}

// lookupConfigs lists the ways in which a proxy can be configured to obtain password hashes.
var lookupConfigs = map[string]func(s *settings, secrets map[string]string){
	"superuser": func(*settings, map[string]string) {},
	"grant":     func(s *settings, _ map[string]string) { s.session.Monitor.User, s.watch.User = "monitor", "monitor" },
	"function":  func(s *settings, _ map[string]string) { s.session.Monitor.User, s.watch.User = "looker", "looker" },
	"query": func(s *settings, _ map[string]string) {
		s.session.Auth.Lookup = "SELECT usename, passwd FROM pg_shadow WHERE usename = $1" // PgBouncer's auth_query
	},
	"file": func(s *settings, secrets map[string]string) {
		s.session.Auth.Lookup, s.session.Auth.Secrets = "off", secrets
	},
	"off": func(s *settings, _ map[string]string) { s.session.Auth.Lookup = "off" },
}

// allowedAuthDifferences lists the cases in which the proxy is allowed to differ from the server, each with its
// reason. An empty field matches anything, and hba matches as a suffix.
var allowedAuthDifferences = []struct{ hba, lookup, role, password, reason string }{
	{"password", "superuser", "", "right", "a SCRAM or MD5 exchange does not reveal the cleartext password that the server wants: auth.method must be password"},
	{"password", "grant", "", "right", "likewise"},
	{"password", "function", "", "right", "likewise"},
	{"password", "query", "", "right", "likewise"},
	{"password", "file", "", "right", "likewise"},
	{"", "function", "not to log in", "right", "pg_shadow, which PgBouncer's function and query read, has no roles that may not log in"},
	{"", "query", "not to log in", "right", "likewise"},
	{"hostssl scram-sha-256", "", "by md5", "", "a client that requires channel binding aborts when asked for MD5; the server refuses it too"},
	{"hostssl scram-sha-256", "off", "", "", "a client that requires channel binding aborts when asked for a cleartext password"},
	{"hostssl scram-sha-256", "file", "without a password", "", "the role is not in the file, so the proxy asks for a cleartext password"},
	{"hostssl scram-sha-256", "file", "unknown", "", "likewise"},
}

// TestAuthMatrix logs in with every combination of role, server authentication method and password
// lookup. Each result must equal that of a direct connection from the same host, unless the case is
// a listed exception. The wrong password is tried after the right one, when the pool is warm.
func TestAuthMatrix(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{TLS: true})
	server := c.Leader()
	secrets := createMatrixRoles(t, c)
	ran, all, used := 0, 0, make([]bool, len(allowedAuthDifferences))
	for _, d := range hbaLines {
		record, method, _ := strings.Cut(d.hba, " ")
		pgtest.Must(t, server.WriteFile("pg_hba.conf", []byte("host all,replication postgres,monitor,looker all trust\n"+record+" all all all "+method+"\n")))
		pgtest.Must(t, server.Reload(pgtest.Soon(t)))
		for lookup, change := range lookupConfigs {
			if lookup != "off" && (method == "trust" || method == "reject") {
				continue // these methods need no password, so the lookup makes no difference
			}
			all++
			t.Run(d.hba+"/"+lookup, func(t *testing.T) {
				ran++
				p := startProxy(t, c, func(s *settings) {
					change(s, secrets)
					if record == "hostssl" {
						enableTLSOnBothSides(t, c, s)
					}
				})
				p.awaitFollowers(t, 0)
				for _, x := range compareLogins(t, server.Addr(), p.addr, d.with) {
					if !matchAllowedDifference(used, d.hba, lookup, x.role, x.password) {
						t.Errorf("%s, %s password:\ndirectly: %s\nproxy:    %s", x.role, x.password, x.directly, x.proxied)
					}
				}
			})
		}
	}
	for i, was := range used {
		if !was && ran == all {
			t.Errorf("allowed difference did not occur: %+v", allowedAuthDifferences[i])
		}
	}
}

// createMatrixRoles creates the roles of the matrix and the roles that proxies use for lookups. It returns
// the password hashes by role name.
func createMatrixRoles(t *testing.T, c *pgcluster.Cluster) (secrets map[string]string) {
	t.Helper()
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE monitor LOGIN IN ROLE pg_monitor", "CREATE ROLE looker LOGIN IN ROLE pg_monitor",
		"GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO monitor",
		"CREATE SCHEMA pgbouncer", "GRANT USAGE ON SCHEMA pgbouncer TO looker",
		"CREATE FUNCTION pgbouncer.get_auth(text) RETURNS TABLE(name name, secret text) LANGUAGE sql SECURITY DEFINER AS"+
			" $$SELECT usename, passwd FROM pg_catalog.pg_shadow WHERE usename = $1$$",
		"REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "GRANT CONNECT ON DATABASE postgres TO pg_monitor")
	for _, a := range matrixRoles {
		if a.create == "" {
			continue
		}
		name := `"` + strings.ReplaceAll(a.role, `"`, `""`) + `"`
		mustExec(t, owner, "SET password_encryption = "+map[bool]string{true: "md5", false: "'scram-sha-256'"}[a.role == "by md5"], "CREATE ROLE "+name+" "+a.create)
		if a.role != "not to connect" {
			mustExec(t, owner, "GRANT CONNECT ON DATABASE postgres TO "+name)
		}
	}
	secrets = make(map[string]string)
	rows, err := owner.Query(t.Context(), "SELECT rolname::text, rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL")
	pgtest.Must(t, err)
	for rows.Next() {
		var name, secret string
		pgtest.Must(t, rows.Scan(&name, &secret))
		secrets[name] = secret
	}
	pgtest.Must(t, rows.Err())
	return secrets
}

// enableTLSOnBothSides configures the proxy to use TLS with clients and with the cluster's servers.
func enableTLSOnBothSides(t *testing.T, c *pgcluster.Cluster, s *settings) {
	t.Helper()
	change, _, _ := newTLSSettings(t)
	change(s)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.Authority().PEM())
	s.session.Monitor.TLS = &backend.TLS{Roots: roots}
	s.watch.ServerTLS = s.session.Monitor.TLS
}

// loginDifference is a login whose result through the proxy differs from the direct result.
type loginDifference struct{ role, password, directly, proxied string }

// compareLogins logs in concurrently as every role, first with the right password and then with a
// wrong one, and returns the results that differ between server and proxy.
func compareLogins(t *testing.T, server, proxy, with string) (found []loginDifference) {
	t.Helper()
	var all groups.WaitGroup
	each := make([][]loginDifference, len(matrixRoles))
	for i, a := range matrixRoles {
		all.Go(func() {
			for _, password := range []string{"right", "wrong"} {
				x := loginDifference{a.role, password, tryLogin(t, server, a.role, password, with), tryLogin(t, proxy, a.role, password, with)}
				if x.directly != x.proxied {
					each[i] = append(each[i], x)
				}
			}
		})
	}
	all.Wait()
	return slices.Concat(each...)
}

// matchAllowedDifference reports whether a difference is a listed exception, and marks that exception in used.
func matchAllowedDifference(used []bool, hba, lookup, role, password string) bool {
	fits := func(pattern, text string) bool { return pattern == "" || pattern == text }
	for i, e := range allowedAuthDifferences {
		if strings.HasSuffix(hba, e.hba) && fits(e.lookup, lookup) && fits(e.role, role) && fits(e.password, password) {
			used[i] = true
			return true
		}
	}
	return false
}
