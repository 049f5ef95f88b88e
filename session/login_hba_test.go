package session_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// diskFiles implements auth.Files.
type diskFiles struct{}

func (diskFiles) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }
func (diskFiles) ReadDir(string) ([]string, error)     { return nil, errors.ErrUnsupported }

// loginAttempt describes a client. The zero value has the right password and no TLS.
type loginAttempt struct {
	user, database, replication string
	wrongPassword, tls          bool
	certificate                 *tls.Certificate
}

// run returns "in as ROLE", or the SQLSTATE and message of the refusal.
func (a loginAttempt) run(t *testing.T, address string) string {
	t.Helper()
	config, err := pgconn.ParseConfig("postgres://" + address + "/?sslmode=" + map[bool]string{false: "disable", true: "require"}[a.tls])
	pgtest.Must(t, err)
	config.User, config.Database, config.Password = a.user, a.database, map[bool]string{false: "right", true: "wrong"}[a.wrongPassword]
	if a.certificate != nil {
		config.TLSConfig.Certificates = []tls.Certificate{*a.certificate}
	}
	if a.replication != "" {
		config.RuntimeParams["replication"] = a.replication
	}
	conn, err := pgconn.ConnectConfig(pgtest.Soon(t), config)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return refused.Code + " " + refused.Message
	}
	pgtest.Must(t, err)
	defer func() { _ = conn.Close(context.Background()) }()
	results, err := conn.Exec(pgtest.Soon(t), "SHOW session_authorization").ReadAll()
	pgtest.Must(t, err)
	return "in as " + string(results[0].Rows[0][0])
}

// randomHBAEntry returns a line of pg_hba.conf. Regular expressions need PostgreSQL 16.
func randomHBAEntry(r *rand.Rand, patterns bool) string {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	list := func(from []string) string {
		if r.IntN(3) == 0 {
			return pick(from...) + pick(",", ", ", ",\\\n") + pick(from...)
		}
		return pick(from...)
	}
	databases := []string{"all", "all", "all", `"all"`, "postgres", "sameuser", "samerole", "replication", `"replication"`, "staff", `po"st"gres`}
	users := []string{"all", "all", `"all"`, "ann", "+staff", `"+staff"`, "+team", `+"team"`, "+ann", "+nobody", "@names", `"a ""b#"`, "ANN"}
	if patterns {
		databases, users = append(databases, "/^s", `"/f{1,2}$"`), append(users, "/^[ab]", `/^\w+$`, "/(?i)^ROOT", `/\s`, "/^....$")
	}
	kind, method := pick("host", "host", "hostssl", "hostssl", "hostnossl", "hostnogssenc", "hostgssenc"), pick("trust", "reject", "md5", "scram-sha-256", "password")
	if kind == "hostssl" {
		method = pick(method, "cert", "cert map=people", "cert clientname=DN map=people",
			"scram-sha-256 clientcert=verify-ca", "md5 clientcert=verify-full", "trust clientcert=verify-full")
	}
	address := pick("all", "all", "127.0.0.1/32", "127.9.9.9/8", "127.0.0.2/31", "127.0.0.0 255.0.0.0", "127.5.5.1 255.0.0.255", "::/0", "samehost", "samenet")
	return strings.Join([]string{kind, list(databases), list(users), address, method}, pick(" ", "\t", " \\\n ")) + pick("", " # comment", "\r")
}

// TestHBAMatchesPostgreSQL gives random files to a server and to a proxy in front of another
// server. Every client must get the same result from both, with the same message.
func TestHBAMatchesPostgreSQL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	control, trusting := pgtest.Start(t, pgcluster.Options{TLS: true}), pgtest.Start(t, pgcluster.Options{TLS: true})
	for _, c := range []*pgcluster.Cluster{control, trusting} {
		mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE staff", "CREATE ROLE team NOINHERIT IN ROLE staff", "CREATE DATABASE staff", "CREATE DATABASE ann",
			"CREATE ROLE ann LOGIN REPLICATION PASSWORD 'right' IN ROLE team", "CREATE ROLE bob LOGIN REPLICATION PASSWORD 'right' IN ROLE staff",
			"CREATE ROLE root LOGIN SUPERUSER PASSWORD 'right'", `CREATE ROLE "a ""b#" LOGIN REPLICATION PASSWORD 'right'`,
			`CREATE ROLE "+staff" LOGIN REPLICATION PASSWORD 'right'`)
	}
	server := control.Leader()
	patterns := queryString(t, connectDirect(t, server), "SELECT (current_setting('server_version_num')::int >= 160000)::text") == "true"
	pgtest.Must(t, server.WriteFile("names", []byte("root, # comment\n+team\n")))
	pgtest.Must(t, server.WriteFile("pg_ident.conf", []byte("people /^(.*)@example$ \\1\npeople CN=ann bob\npeople ann root\n")))
	userMaps, err := auth.ParseUserMaps(filepath.Join(server.DataDir(), "pg_ident.conf"), diskFiles{})
	pgtest.Must(t, err)
	certificates := []*tls.Certificate{nil, new(issueCert(t, control.Authority(), "ann", time.Hour)), new(issueCert(t, control.Authority(), "bob@example", time.Hour))}
	users := []string{"ann", "bob", "root", `a "b#`, "+staff"}
	p := startProxy(t, trusting, func(s *settings) {
		enableCertAuth(t, control, s)
		s.session.Monitor.TLS, s.watch.ServerTLS, s.session.Auth = nil, nil, session.Auth{UserMaps: userMaps}
		s.session.Passwords = make(map[string]string)
		for _, user := range users {
			s.session.Passwords[user] = "right"
		}
		s.pool.Limits.Size, s.session.Replications = 2, 100
	})

	r, outcomes := rand.New(rand.NewPCG(1, 2)), make(map[string]int)
	for range 15 {
		text := "host all postgres all trust\n"
		for range 5 {
			text += randomHBAEntry(r, patterns) + "\n"
		}
		pgtest.Must(t, server.WriteFile("pg_hba.conf", []byte(text)))
		pgtest.Must(t, server.Reload(pgtest.Soon(t)))
		o := p.options
		o.Auth.HBA, err = auth.ParseHBA(filepath.Join(server.DataDir(), "pg_hba.conf"), diskFiles{})
		pgtest.Must(t, err)
		p.server.Configure(o)
		for range 16 {
			a := loginAttempt{
				user: users[r.IntN(len(users))], database: []string{"postgres", "staff", "ann"}[r.IntN(3)],
				replication: []string{"", "", "", "", "true", "database"}[r.IntN(6)], wrongPassword: r.IntN(4) == 0, tls: r.IntN(3) > 0,
			}
			if a.tls {
				a.certificate = certificates[r.IntN(len(certificates))]
			}
			want, got := a.run(t, server.Addr()), a.run(t, p.addr)
			if got != want {
				a.certificate = nil
				t.Fatalf("%s\n%+v\nPostgreSQL: %s\nproxy:      %s", text, a, want, got)
			}
			outcomes[strings.Join(strings.Fields(want)[:2], " ")]++
		}
	}
	for _, kind := range []string{"in as", "28P01 password", "28000 no", "28000 pg_hba.conf", "28000 connection", "28000 certificate"} {
		if outcomes[kind] == 0 {
			t.Errorf("no client got %q: %v", kind, outcomes)
		}
	}
}

func parseHBA(t *testing.T, text string) *auth.HBA {
	t.Helper()
	file := filepath.Join(t.TempDir(), "hba.conf")
	pgtest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	hba, err := auth.ParseHBA(file, diskFiles{})
	pgtest.Must(t, err)
	return hba
}

func wantLogin(t *testing.T, p *proxy, a loginAttempt, want string) {
	t.Helper()
	if got := a.run(t, p.addr); !strings.HasPrefix(got, want) {
		t.Errorf("%+v: %s, want %s", a, got, want)
	}
}

// TestHBAMembershipIsCurrent: GRANT and REVOKE count at the next login although the pool is warm,
// and an entry that cannot be evaluated does not fall through to the next one.
func TestHBAMembershipIsCurrent(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE banned", "CREATE ROLE team", "CREATE ROLE ann LOGIN IN ROLE team", "CREATE ROLE monitor LOGIN IN ROLE pg_monitor")
	p := startProxy(t, c, func(s *settings) {
		s.session.Monitor.User, s.watch.User = "monitor", "monitor"
		s.session.Auth.HBA = parseHBA(t, "host all +banned all reject\nhost all all all trust\n")
	})
	ann := loginAttempt{user: "ann", database: "postgres"}
	for range 3 {
		wantLogin(t, p, ann, "in as ann")
		mustExec(t, owner, "GRANT banned TO team")
		wantLogin(t, p, ann, "28000 pg_hba.conf rejects")
		mustExec(t, owner, "REVOKE banned FROM team")
	}
	var logins groups.WaitGroup // parallel subtests would queue behind the whole package, while this cluster runs
	for i := range 12 {
		logins.Go(func() {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				wantLogin(t, p, loginAttempt{user: []string{"ann", "banned", "x'\xff"}[i%3], database: "postgres"}, []string{"in as", "28000 pg_hba", "28000 role"}[i%3])
			})
		})
	}
	logins.Wait()
	mustExec(t, owner, "REVOKE SELECT ON pg_auth_members FROM PUBLIC")
	wantLogin(t, p, ann, "57P03")
}

// TestListedOnly: no method admits a user or a database that is not listed.
func TestListedOnly(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE listed LOGIN REPLICATION PASSWORD 'right'", "CREATE ROLE other LOGIN REPLICATION PASSWORD 'right'")
	p := startProxy(t, c, func(s *settings) {
		s.session.Auth = session.Auth{ListedUsersOnly: true, Secrets: map[string]string{"listed": "right"}}
		s.session.PolicyOf = func(database, _ string) session.Policy {
			return map[string]session.Policy{
				"open": {DBName: "postgres", ListedUsersOnly: new(false)}, "template1": {Unlisted: true}, "replica": {DBName: "postgres", ReadOnly: true},
			}[database]
		}
	})
	for method, refusal := range map[auth.Method]string{auth.Trust: "28000", auth.Auto: "28P01", auth.SCRAM: "28P01", auth.MD5: "28P01", auth.Password: "28P01"} {
		o := p.options
		o.Auth.Method = method
		p.server.Configure(o)
		for _, replication := range []string{"", "database", "true"} {
			wantLogin(t, p, loginAttempt{user: "listed", database: "postgres", replication: replication}, "in as listed")
			wantLogin(t, p, loginAttempt{user: "other", database: "postgres", replication: replication}, refusal)
			wantLogin(t, p, loginAttempt{user: "listed", database: "template1", replication: replication}, "3D000")
		}
		wantLogin(t, p, loginAttempt{user: "listed", database: "replica", replication: "database"}, "28000 replication")
		if method != auth.Password { // this method needs a server that requests the password
			wantLogin(t, p, loginAttempt{user: "other", database: "open"}, "in as other")
		}
	}
}

// TestClientCertWithPassword checks that a client needs both a certificate and a password if
// ClientCert is set.
func TestClientCertWithPassword(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{TLS: true})
	mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE ann LOGIN PASSWORD 'right'")
	p := startProxy(t, c, func(s *settings) { enableCertAuth(t, c, s) })
	own, others := issueCert(t, c.Authority(), "ann", time.Hour), issueCert(t, c.Authority(), "bob", time.Hour)
	for _, x := range []struct {
		auth       session.Auth
		withOthers string
	}{
		{session.Auth{Method: auth.SCRAM, ClientCert: auth.VerifyCA}, "in as"},
		{session.Auth{Method: auth.SCRAM, ClientCert: auth.VerifyFull}, "28P01"},
		{session.Auth{Rules: []auth.Rule{{Method: auth.SCRAM, ClientCert: auth.VerifyFull}}, ClientCert: auth.VerifyCA}, "28P01"},
		{session.Auth{Rules: []auth.Rule{{Method: auth.SCRAM, ClientCert: auth.VerifyCA}}}, "in as"},
	} {
		o := p.options
		o.Auth = x.auth
		p.server.Configure(o)
		a := loginAttempt{user: "ann", database: "postgres"}
		wantLogin(t, p, a, "28000 connection requires")
		a.tls = true
		wantLogin(t, p, a, "28000 connection requires")
		a.certificate = &others
		wantLogin(t, p, a, x.withOthers)
		a.certificate = &own
		wantLogin(t, p, a, "in as ann")
		a.wrongPassword = true
		wantLogin(t, p, a, "28P01")
	}
}

// TestPasswordWithoutTLS checks that a remote client is asked for a cleartext password without TLS
// only if PasswordWithoutTLS is set.
func TestPasswordWithoutTLS(t *testing.T) {
	t.Parallel()
	for allowed, want := range map[bool]string{false: "28000", true: "in as postgres"} {
		p := startProxy(t, sharedCluster(t), func(s *settings) {
			s.session.Auth = session.Auth{Method: auth.Password, PasswordWithoutTLS: allowed, Secrets: map[string]string{"postgres": "right"}}
		})
		p.server.OverrideClientAddr(remoteClientAddr)
		wantLogin(t, p, loginAttempt{user: "postgres", database: "postgres"}, want)
	}
}
