package convert

import (
	"context"
	"crypto/md5"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var otherConverter = flag.String("converter", "", "another lsnproxy binary whose convert command is compared with PgBouncer")

// TestConvertAdmitsSameClients compares PgBouncer with the converted configuration.
func TestConvertAdmitsSameClients(t *testing.T) {
	t.Parallel()
	compareConversions(t, 0, pgtest.Size(3, 16))
}

// bouncerFixture is a cluster for generated configurations. The password of NAME is NAME-pw.
// The servers trust the role trusted, and ghost is not a role. The forced users have md5 hashes:
// with SCRAM, PgBouncer 1.18 would try a client's keys for them.
type bouncerFixture struct {
	dir              string // readable by the user that runs PgBouncer
	leader, follower string
	secrets          map[string]string // as the servers store them
	certificates     map[string]tls.Certificate
}

var fixtureUsers = []string{"app", "app", "legacy", "trusted", "ghost", "root", "owner"}

func md5Secret(user string) string { return fmt.Sprintf("md5%x", md5.Sum([]byte(user+"-pw"+user))) }

func startBouncerFixture(t *testing.T) *bouncerFixture {
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1, TLS: true, HBA: []string{"host all trusted all trust", "host all,replication all all md5"}})
	dir, err := os.MkdirTemp("", "lsnproxy-convert-")
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	pgtest.Must(t, os.Chmod(dir, 0o755))
	f := &bouncerFixture{
		dir: dir, leader: cluster.Leader().Addr(), follower: cluster.Followers()[0].Addr(),
		secrets: map[string]string{"legacy": md5Secret("legacy")}, certificates: make(map[string]tls.Certificate),
	}
	query := func(node *pgcluster.Node, database, sql string) [][][]byte {
		conn, err := pgconn.Connect(t.Context(), node.URL(database))
		pgtest.Must(t, err)
		defer conn.Close(t.Context())
		results, err := conn.Exec(t.Context(), sql).ReadAll()
		pgtest.Must(t, err)
		return results[len(results)-1].Rows
	}
	f.secrets["app"] = string(query(cluster.Leader(), "postgres", `SET password_encryption = 'scram-sha-256';
		CREATE ROLE app LOGIN PASSWORD 'app-pw'; CREATE ROLE root LOGIN SUPERUSER PASSWORD 'root-pw';
		CREATE ROLE asker LOGIN SUPERUSER PASSWORD '`+md5Secret("asker")+`'; CREATE ROLE owner LOGIN PASSWORD '`+md5Secret("owner")+`';
		CREATE ROLE legacy LOGIN PASSWORD '`+md5Secret("legacy")+`'; CREATE ROLE trusted LOGIN PASSWORD 'trusted-pw';
		GRANT trusted TO app, owner, legacy; SELECT passwd FROM pg_shadow WHERE usename = 'app'`)[0][0])
	for _, database := range []string{"shop", "payroll"} {
		query(cluster.Leader(), "postgres", "CREATE DATABASE "+database)
		query(cluster.Leader(), database, `CREATE TABLE t (n int); GRANT ALL ON t TO PUBLIC;
			CREATE FUNCTION find_user(u text) RETURNS TABLE (usename name, passwd text) LANGUAGE sql
			AS 'SELECT usename, passwd FROM pg_shadow WHERE usename = u AND u <> ''owner'''`)
	}
	written := string(query(cluster.Leader(), "postgres", "SELECT pg_current_wal_lsn()")[0][0])
	pgtest.Eventually(t, "the follower has replayed the setup", func() bool {
		return string(query(cluster.Followers()[0], "postgres", "SELECT pg_last_wal_replay_lsn() >= '"+written+"'")[0][0]) == "t"
	})

	ca, err := pgcluster.NewAuthority("clients")
	pgtest.Must(t, err)
	cert, key, err := ca.Issue("proxy", "127.0.0.1")
	pgtest.Must(t, err)
	writeReadable(t, dir, map[string]string{"ca.crt": string(ca.PEM()), "proxy.crt": string(cert), "proxy.key": string(key), "asker.password": "asker-pw"})
	for _, user := range fixtureUsers {
		cert, key, err := ca.Issue(user)
		pgtest.Must(t, err)
		f.certificates[user], err = tls.X509KeyPair(cert, key)
		pgtest.Must(t, err)
	}
	return f
}

func writeReadable(t *testing.T, dir string, files map[string]string) {
	for name, text := range files {
		pgtest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
}

// loginAttempt describes how one client connects.
type loginAttempt struct {
	user, database, password string
	transport                string // unix, tcp or tls
	certificate              string // common name of the client certificate, if any
}

func (g bouncerGenerator) attempt() loginAttempt {
	a := loginAttempt{
		user: g.pick(fixtureUsers...), database: g.pick("shop", "shop", "alias", "shop_ro", "payroll", config.PgBouncerConsole),
		transport: g.pick("unix", "tcp", "tls", "tls"),
	}
	a.password = g.pick(a.user+"-pw", a.user+"-pw", a.user+"-pw", a.user+"-pw", "owner-pw", "wrong", "")
	if a.transport == "tls" {
		a.certificate = g.pick("", a.user, a.user, "app")
	}
	return a
}

const (
	loginRefused  = "refused"
	loginTimedOut = "no answer"
)

// tryLogin connects and returns the outcome: loginRefused, or the session's role, its database and
// whether it can write. dir is the Unix socket directory.
func (f *bouncerFixture) tryLogin(t *testing.T, a loginAttempt, dir, port string, timeout time.Duration) (outcome string, err error) {
	t.Helper()
	host := "127.0.0.1"
	if a.transport == "unix" {
		host = dir
	}
	connConfig, err := pgconn.ParseConfig(fmt.Sprintf("host=%s port=%s user=%s dbname=%s sslmode=disable", host, port, a.user, a.database))
	pgtest.Must(t, err)
	connConfig.Password = a.password
	if a.transport == "tls" {
		connConfig.TLSConfig = &tls.Config{InsecureSkipVerify: true}
		if a.certificate != "" {
			connConfig.TLSConfig.Certificates = []tls.Certificate{f.certificates[a.certificate]}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	defer func() {
		if err != nil && ctx.Err() != nil {
			outcome = loginTimedOut
		}
	}()
	conn, err := pgconn.ConnectConfig(ctx, connConfig)
	if err != nil {
		return loginRefused, err
	}
	defer conn.Close(ctx)
	if a.database == config.PgBouncerConsole {
		if _, err := conn.Exec(ctx, "SHOW VERSION").ReadAll(); err != nil {
			return "console without SHOW", err
		}
		_, err := conn.Exec(ctx, "ENABLE shop").ReadAll() // changes nothing, but only administrators may run it
		return fmt.Sprintf("console, administrator: %t", err == nil), err
	}
	results, err := conn.Exec(ctx, "SELECT current_user || ' in ' || current_database()").ReadAll()
	if err != nil {
		return loginRefused, err
	}
	outcome = string(results[0].Rows[0][0])
	_, err = conn.Exec(ctx, "DELETE FROM t").ReadAll()
	if failure, ok := errors.AsType[*pgconn.PgError](err); ok && failure.Code == "25006" {
		return outcome + ", read-only", err
	}
	return fmt.Sprintf("%s, writes: %t", outcome, err == nil), err
}

// isNotedDifference reports whether a difference comes from one of two defects of PgBouncer that
// the converted file mentions in its notes.
func isNotedDifference(a loginAttempt, got string, bouncerErr error, converted string) bool {
	if got == loginRefused { // PgBouncer's SCRAM accepts an empty password
		return a.password == "" && strings.Contains(converted, "the password of "+a.user+" is empty")
	}
	// PgBouncer has accepted a clear-text password and cannot use it for SCRAM with the server.
	return a.password == a.user+"-pw" && strings.Contains(fmt.Sprint(bouncerErr), "server login failed: wrong password type") &&
		strings.Contains(converted, "users with a SCRAM secret")
}

// stallsBouncer reports whether PgBouncer 1.18 can leave a client waiting that it will never admit.
func stallsBouncer(a loginAttempt, files map[string]string) bool {
	if a.database == config.PgBouncerConsole { // PgBouncer sends auth_query to its own console
		return strings.Contains(files["auth.ini"], "auth_user") && !strings.Contains(files["userlist.txt"], `"`+a.user+`"`)
	}
	for line := range strings.Lines(files["pgbouncer.ini"]) { // PgBouncer retries the login of a role that does not exist
		if strings.HasPrefix(line, a.database+" =") || strings.HasPrefix(line, "* =") {
			return a.user == "ghost" && !strings.Contains(line, " user=")
		}
	}
	return false
}

// runBouncer starts PgBouncer with dir/pgbouncer.ini and waits for its Unix socket.
func runBouncer(t *testing.T, dir, port string) (stop func()) {
	cmd := exec.Command(proxytest.FindPgBouncer(t), filepath.Join(dir, "pgbouncer.ini"))
	if os.Getuid() == 0 { // PgBouncer refuses to run as root
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	pgtest.Must(t, cmd.Start())
	stop = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	t.Cleanup(stop)
	pgtest.Eventually(t, "PgBouncer listens", func() bool {
		conn, err := net.Dial("unix", filepath.Join(dir, config.SocketFilePrefix+port))
		return err == nil && conn.Close() == nil
	})
	return stop
}

// compareConversions compares count generated configurations, starting at the seed first.
func compareConversions(t *testing.T, first uint64, count int) {
	f := startBouncerFixture(t)
	var ran, converted, admitted int
	for seed := first; seed < first+uint64(count); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			ran++
			if n, ok := f.compare(t, seed); ok {
				converted, admitted = converted+1, admitted+n
			}
		})
	}
	t.Logf("%d of %d configurations converted; they admitted %d clients", converted, ran, admitted)
	if !t.Failed() && ran == count && (converted < count*2/3 || admitted < 5*converted) {
		t.Error("too few conversions or logins for the comparison to mean anything")
	}
}

func (f *bouncerFixture) compare(t *testing.T, seed uint64) (admitted int, converted bool) {
	g := bouncerGenerator{rand.New(rand.NewPCG(seed, 0)), f}
	dir := filepath.Join(f.dir, fmt.Sprint(seed))
	pgtest.Must(t, errors.Join(os.Mkdir(dir, 0o777), os.Chmod(dir, 0o777)))
	_, port, _ := net.SplitHostPort(ports.NextAddress())
	files := g.generate([]string{"", "trust", "any", "plain", "md5", "scram-sha-256", "cert", "hba"}[seed%8], dir, port)
	writeReadable(t, dir, files)

	var output strings.Builder
	var err error
	if ini := filepath.Join(dir, "pgbouncer.ini"); *otherConverter != "" {
		cmd := exec.Command(*otherConverter, "convert", ini)
		cmd.Stdout = &output
		err = cmd.Run()
	} else {
		o := Options{File: ini, Leader: []string{f.leader}}
		if Run(io.Discard, io.Discard, o) != nil { // the files may contain no plain password
			o.MonitorUser, o.MonitorPasswordFile = "asker", filepath.Join(f.dir, "asker.password")
		}
		err = Run(&output, io.Discard, o)
	}
	if err != nil {
		t.Logf("%v\n%s", err, &output)
		return 0, false
	}
	defer func() {
		if t.Failed() {
			t.Logf("%s%s\n%s\n%s\n%s", files["pgbouncer.ini"], files["auth.ini"], files["userlist.txt"], files["hba.conf"], &output)
		}
	}()

	attempts, want := make([]loginAttempt, 100), make([]string, 100)
	reasons := make([]error, len(attempts))
	stop := runBouncer(t, dir, port)
	for i := range attempts {
		attempts[i] = g.attempt()
		if want[i] = loginRefused; stallsBouncer(attempts[i], files) {
			continue
		}
		// PgBouncer 1.18 sometimes leaves a client unanswered and answers the next attempt.
		for _, timeout := range []time.Duration{time.Second, 3 * time.Second, 30 * time.Second} {
			if want[i], reasons[i] = f.tryLogin(t, attempts[i], dir, port, timeout); want[i] != loginTimedOut {
				break
			}
		}
	}
	stop()

	c := mustLoad(t, config.Source{File: "converted.yaml", Text: []byte(output.String()), Overrides: []string{"http="}})
	p, err := proxy.Start(c, proxy.Options{Log: config.NewLogger(c.Log, c.Log.Level, io.Discard)})
	pgtest.Must(t, err)
	defer p.Close(time.Second)
	for i, a := range attempts {
		got, err := f.tryLogin(t, a, dir, port, 30*time.Second)
		if got == loginTimedOut || got != want[i] && !isNotedDifference(a, got, reasons[i], output.String()) {
			t.Errorf("%+v\n  PgBouncer: %s (%v)\n  converted: %s (%v)", a, want[i], reasons[i], got, err)
		}
		if got != loginRefused {
			admitted++
		}
	}
	return admitted, true
}
