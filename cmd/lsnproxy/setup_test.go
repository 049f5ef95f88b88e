package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// secureCluster is a leader and a follower that require TLS and SCRAM, and whose pg_hba.conf admits
// only the roles postgres and app at first.
type secureCluster struct {
	*pgcluster.Cluster
	t         *testing.T
	superuser *pgx.Conn // connected to the leader
	hba       []string
}

func startSecureCluster(t *testing.T) *secureCluster {
	c := &secureCluster{t: t, Cluster: pgtest.Start(t, pgcluster.Options{Followers: 1, TLS: true, HBA: []string{pgcluster.DemandSCRAM}})}
	var err error
	c.superuser, err = pgx.Connect(pgtest.Soon(t), c.Leader().URL("postgres"))
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = c.superuser.Close(t.Context()) })
	c.apply("hostssl all postgres,app 127.0.0.1/32 scram-sha-256", "hostssl replication postgres 127.0.0.1/32 scram-sha-256",
		"CREATE ROLE app LOGIN PASSWORD 'app';")
	return c
}

// apply runs the lines that end with a semicolon on the leader, and adds the others to pg_hba.conf
// on both servers. It returns when the changes are in effect on both.
func (c *secureCluster) apply(lines ...string) {
	c.t.Helper()
	for _, line := range lines {
		if strings.HasSuffix(line, ";") {
			proxytest.Exec(c.t, c.superuser, line)
		} else {
			c.hba = append(c.hba, line)
		}
	}
	for _, n := range c.Nodes() {
		pgtest.Must(c.t, os.WriteFile(filepath.Join(n.DataDir(), "pg_hba.conf"), []byte("local all all trust\n"+strings.Join(c.hba, "\n")+"\n"), 0o600))
		pgtest.Must(c.t, n.Reload(pgtest.Soon(c.t)))
	}
	pgtest.Must(c.t, c.WaitStreaming(pgtest.Soon(c.t)))
}

// check runs `lsnproxy check` against both servers as the role watch, and verifies the exit status.
// It also verifies that the output says "ok" if and only if it has no error.
func (c *secureCluster) check(status int, args ...string) string {
	c.t.Helper()
	cmd := exec.Command("lsnproxy", append([]string{
		"check", "--node", c.Nodes()[0].Addr(), "--node", c.Nodes()[1].Addr(), "--set", "monitor.timeout=20s",
		"--set", "monitor.user=watch", "--set", "monitor.password=secret", "--set", "servers.ca_file=" + c.CAFile(),
	}, args...)...)
	out, _ := cmd.CombinedOutput() // the exit status is checked below
	text := "\n" + string(out)
	if got := cmd.ProcessState.ExitCode(); got != status {
		c.t.Errorf("check %v: exit status %d, want %d%s", args, got, status, text)
	}
	if failed := status != 0 || strings.Contains(text, "\nerror: "); failed == strings.Contains(text, "\nok: ") {
		c.t.Errorf("check %v: wrong last line%s", args, text)
	}
	return text
}

// suggestedLines returns the SQL statements and pg_hba.conf lines in the output of `lsnproxy check`.
func suggestedLines(output string) (lines []string) {
	for _, m := range regexp.MustCompile(`(?m)^    (\S.*?)(?: -- .*)?$`).FindAllStringSubmatch(output, -1) {
		lines = append(lines, strings.ReplaceAll(m[1], "'...'", "'secret'"))
	}
	return lines
}

func wantText(t *testing.T, text string, parts ...string) string {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
	return text
}

// TestCheckServers sets up a monitoring role only by pasting what `lsnproxy check` prints, and then
// breaks the setup in several ways.
func TestCheckServers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startSecureCluster(t)
	paste := func(output string, parts ...string) {
		t.Helper()
		c.apply(suggestedLines(wantText(t, output, parts...))...)
	}
	paste(c.check(1), `hostssl "postgres" "watch" 127.0.0.1/32 scram-sha-256`)
	paste(c.check(1), "monitor.password", "CREATE ROLE")
	wantText(t, c.check(0), "pg_hba.conf does not allow its replication connection")

	c.apply("ALTER ROLE watch NOREPLICATION;", "REVOKE pg_monitor FROM watch;")
	wantText(t, c.check(0, "--user", "app"), "app falls back from SCRAM to a cleartext password")
	wantText(t, c.check(0, "--set", "auth.method=scram-sha-256"), "error: the monitoring role cannot read password hashes")
	paste(c.check(1, "--strict"), "GRANT pg_monitor", "ON pg_authid", "REPLICATION;", "hostssl replication")
	wantText(t, c.check(0, "--strict", "--user", "app"), "leader, PostgreSQL", "follower, PostgreSQL", "TLS, certificate verified",
		"works: monitor login, health checks, password hash lookup, WAL stream\n", "by scram-sha-256")

	promote := []string{"--set", "failover.mode=promote", "--set", "cluster.data=" + t.TempDir()}
	paste(c.check(0, promote...), "error: the role \"watch\" lacks privileges for failover.mode promote", "pg_promote")
	nextXID := func() (xid string) {
		pgtest.Must(t, c.superuser.QueryRow(t.Context(), "SELECT pg_snapshot_xmax(pg_current_snapshot())::text").Scan(&xid))
		return xid
	}
	before := nextXID()
	wantText(t, c.check(0, append(promote, "--strict")...), "WAL stream, failover privileges\n")
	if nextXID() != before {
		t.Error("check has written on the leader")
	}
	wantText(t, c.check(0, append(promote, "--set", "failover.user=app")...), "error: the failover login fails", "failover.password")

	wantText(t, c.check(1, "--set", "monitor.password=wrong"), "Set monitor.password")
	wantText(t, c.check(1, "--set", "monitor.database=nowhere", "--set", "monitor.user=app", "--set", "monitor.password=app"), "Set monitor.database")
	wantText(t, c.check(1, "--set", "servers.ca_file=system"), "servers.ca_file")

	// Some managed services refuse this function, which the health check calls.
	c.apply("REVOKE EXECUTE ON FUNCTION pg_stat_get_wal_receiver() FROM PUBLIC;")
	c.check(1, "--user", "app")
	paste(c.check(1), "error: the health check fails", "GRANT EXECUTE ON FUNCTION pg_stat_get_wal_receiver()")

	pgtest.Must(t, c.Nodes()[1].Stop(pgcluster.Immediate))
	wantText(t, c.check(0), "warning: "+c.Nodes()[1].Addr()+" is not available", "1 of 2 servers not checked")
	c.check(1, "--strict")
	pgtest.Must(t, c.Nodes()[0].Stop(pgcluster.Immediate))
	wantText(t, c.check(0), "2 of 2 servers not checked")
}

// TestMinimalConfig follows the instructions in configs/minimal.yaml on servers that require TLS
// and passwords.
func TestMinimalConfig(t *testing.T) {
	t.Parallel()
	c := startSecureCluster(t)
	raw, err := os.ReadFile("../../configs/minimal.yaml")
	pgtest.Must(t, err)
	cert, key := pgtest.Certificate(t, c.Authority(), "proxy", "127.0.0.1")
	text := strings.NewReplacer("10.0.0.1:5432", c.Nodes()[0].Addr(), "10.0.0.2:5432", c.Nodes()[1].Addr(), "  - 10.0.0.3:5432\n", "",
		"10.0.0.10/32", "127.0.0.1/32", "'...'", "'secret'", `password: ""`, "password: secret", "[postgres]", "[app]",
		"/etc/lsnproxy/proxy.crt", cert, "/etc/lsnproxy/proxy.key", key, "/etc/lsnproxy/db-ca.crt", c.CAFile()).Replace(string(raw))
	var steps []string
	for _, m := range regexp.MustCompile(`(?m)^#   ((?:CREATE|GRANT|host) .*)$`).FindAllStringSubmatch(text, -1) {
		steps = append(steps, m[1])
	}
	c.apply(append(steps, "CREATE TABLE notes (note text);", "GRANT ALL ON notes TO app;")...)
	runToExit(t, true, "check", "--strict", "--user", "app", "--set", "monitor.timeout=20s", proxytest.WriteFile(t, text))
	file := proxytest.WriteFile(t, regexp.MustCompile(`(?m)^#(\w|  \w)`).ReplaceAllString(text, "$1")) // with all optional keys

	serve := func(args ...string) (p *process, clients, httpAddr string) {
		p = startLsnproxy(t, slices.Concat([]string{"serve", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"}, args)...)
		m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
		return p, m[1], m[2]
	}
	p, _, httpAddr := serve("--set", "monitor.password=wrong")
	p.awaitLine(`password authentication failed.*monitor\.password`)
	if out := wantText(t, runToExit(t, false, "status", "--http", httpAddr), "is running but refuses the login"); strings.Contains(out, "start the") {
		t.Errorf("status advises to start a running server:\n%s", out)
	}
	pgtest.Must(t, p.cmd.Process.Kill())

	_, clients, httpAddr := serve()
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 1 of 1")
	host, port, _ := net.SplitHostPort(clients)
	psql := func(database string, args ...string) string {
		target := fmt.Sprintf("host=%s port=%s user=app password=app dbname=%s sslmode=verify-full sslrootcert=%s", host, port, database, c.CAFile())
		out, err := exec.Command("psql", append([]string{"-XAt", target}, args...)...).CombinedOutput()
		if err != nil {
			t.Errorf("psql %v: %v\n%s", args, err, out)
		}
		return string(out)
	}
	wantText(t, psql("postgres", "-c", "INSERT INTO notes VALUES ('hello')", "-c", "TABLE notes"), "hello")
	wantText(t, psql("lsnproxy", "-c", "SHOW NODES"), c.Nodes()[1].Addr())
}

func TestCheckNamesSlotsThatALeaderChangeWouldLose(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"wal_level": "logical"}})
	conn, err := pgx.Connect(pgtest.Soon(t), c.Leader().URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	proxytest.Exec(t, conn, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput'), pg_create_logical_replication_slot('brief', 'pgoutput', true)")
	check := func(mode string) string {
		return runToExit(t, true, "check", "--node", c.Nodes()[0].Addr(), "--node", c.Nodes()[1].Addr(), "--set", "monitor.timeout=20s",
			"--set", "failover.mode="+mode, "--set", "cluster.data="+t.TempDir())
	}
	wantText(t, check("promote"), "a leader change to "+c.Nodes()[1].Addr()+" would lose these logical replication slots: cdc\n")
	if out := check("observe"); strings.Contains(out, "cdc") {
		t.Errorf("a proxy that changes no leader warns:\n%s", out)
	}
}

func TestCheckNamesSubscriptionsThatAFailoverCanLose(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	conn, err := pgx.Connect(pgtest.Soon(t), c.Leader().URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	proxytest.Exec(t, conn, `CREATE SUBSCRIPTION "Orders" CONNECTION 'dbname=none' PUBLICATION p WITH (connect = false)`)
	proxytest.Exec(t, conn, "CREATE ROLE watcher LOGIN REPLICATION IN ROLE pg_monitor")
	pgtest.Must(t, c.WaitStreaming(pgtest.Soon(t)))
	check := func(durability string) string {
		out := runToExit(t, true, "check", "--node", c.Nodes()[0].Addr(), "--node", c.Nodes()[1].Addr(), "--set", "monitor.timeout=20s",
			"--set", "monitor.user=watcher", "--set", "failover.user=postgres", "--set", "failover.mode=promote",
			"--set", "failover.durability="+durability, "--set", "cluster.data="+t.TempDir())
		wantText(t, out, "health checks")
		return out
	}
	const fix = `ALTER SUBSCRIPTION "Orders" SET (synchronous_commit = on);`
	wantText(t, check("sync"), fix)
	if out := check("async"); strings.Contains(out, "subscription") {
		t.Errorf("a warning without sync:\n%s", out)
	}
	proxytest.Exec(t, conn, fix)
	if out := check("sync"); strings.Contains(out, "subscription") {
		t.Errorf("a warning after the fix:\n%s", out)
	}
}
