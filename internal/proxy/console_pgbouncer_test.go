package proxy

import (
	"context"
	"fmt"
	"io"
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
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// consoleResult is the result of a console command.
type consoleResult struct {
	types map[string]uint32 // type OID by column name
	rows  []map[string]string
}

func queryConsole(t *testing.T, c *pgconn.PgConn, command string) consoleResult {
	t.Helper()
	all := consoleResult{types: make(map[string]uint32)}
	answers := c.Exec(t.Context(), command)
	for answers.NextResult() {
		reader := answers.ResultReader()
		for _, f := range reader.FieldDescriptions() {
			all.types[f.Name] = f.DataTypeOID
		}
		for reader.NextRow() {
			row := make(map[string]string)
			for i, f := range reader.FieldDescriptions() {
				row[f.Name] = string(reader.Values()[i])
			}
			all.rows = append(all.rows, row)
		}
	}
	if err := answers.Close(); err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return all
}

// startPgBouncer runs PgBouncer in front of one server.
func startPgBouncer(t *testing.T, server string) (address string) {
	t.Helper()
	program := proxytest.FindPgBouncer(t)
	address = ports.NextAddress()
	_, port, _ := net.SplitHostPort(address)
	host, serverPort, _ := net.SplitHostPort(server)
	dir, err := os.MkdirTemp("", "lsnproxy-bouncer-")
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	pgtest.Must(t, os.Chmod(dir, 0o755))
	file := filepath.Join(dir, "pgbouncer.ini")
	text := fmt.Sprintf("[databases]\npostgres = host=%s port=%s user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = %s\n"+
		"unix_socket_dir =\nauth_type = any\nadmin_users = postgres\n", host, serverPort, port)
	pgtest.Must(t, os.WriteFile(file, []byte(text), 0o644))
	cmd := exec.Command(program, "-q", file)
	if os.Getuid() == 0 { // PgBouncer refuses to run as root
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	pgtest.Must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return address
}

// TestPgBouncerTables checks that every column of PgBouncer's console exists with the same type,
// and that the columns which exporters read have real values.
func TestPgBouncerTables(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	p := startWithPgBouncerConsole(t, cluster)
	ours := proxytest.DialConsole(t, p.clientListener.Addr().String(), "postgres")
	client, err := pgconn.Connect(t.Context(), "postgres://postgres@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable&application_name=shop")
	pgtest.Must(t, err)
	defer client.Close(t.Context())
	_, err = client.Exec(t.Context(), "select pg_sleep(0.01); begin").ReadAll()
	pgtest.Must(t, err)

	only := func(table, column, value string) map[string]string {
		t.Helper()
		for _, row := range queryConsole(t, ours, "SHOW "+table).rows {
			if row[column] == value {
				return row
			}
		}
		t.Errorf("SHOW %s: no %s in column %s", table, value, column)
		return nil
	}
	for _, want := range []struct{ table, column, value, figure, is string }{
		{"STATS", "database", "postgres", "total_query_count", "1"},
		{"STATS", "database", "postgres", "total_requests", "1"},
		{"STATS_TOTALS", "database", "postgres", "client_login_count", "1"},
		{"POOLS", "database", "postgres", "sv_active", "1"},
		{"POOLS", "database", "postgres", "cl_active", "1"},
		{"DATABASES", "name", "postgres", "pool_size", "20"},
		{"DATABASES", "name", "postgres", "current_connections", "1"},
		{"CLIENTS", "database", "postgres", "application_name", "shop"},
		{"SERVERS", "database", "postgres", "state", "active"},
		{"USERS", "name", "postgres", "pool_mode", "transaction"},
		{"LISTS", "list", "used_clients", "items", "2"},
		{"CONFIG", "key", "default_pool_size", "value", "20"},
		{"STATE", "key", "active", "value", "yes"},
		{"FDS", "database", "postgres", "task", "client"},
	} {
		if got := only(want.table, want.column, want.value)[want.figure]; got != want.is {
			t.Errorf("SHOW %s: %s is %q, not %q", want.table, want.figure, got, want.is)
		}
	}
	if row := only("STATS", "database", "postgres"); len(row["total_query_time"]) < 5 || row["total_received"] == "0" || row["total_sent"] == "0" {
		t.Errorf("figures: %v", row)
	}

	theirs := proxytest.DialConsole(t, startPgBouncer(t, cluster.Leader().Addr()), "postgres")
	for table := range strings.FieldsSeq("STATS STATS_TOTALS STATS_AVERAGES TOTALS POOLS DATABASES USERS LISTS CLIENTS SERVERS SOCKETS" +
		" ACTIVE_SOCKETS FDS CONFIG MEM VERSION DNS_HOSTS DNS_ZONES") {
		want, got := queryConsole(t, theirs, "SHOW "+table), queryConsole(t, ours, "SHOW "+table)
		for column, oid := range want.types {
			if got.types[column] != oid && column != "reserve_pool_size" { // lsnproxy keeps the older column name reserve_pool
				t.Errorf("SHOW %s: column %s has type %d, with PgBouncer %d", table, column, got.types[column], oid)
			}
		}
		if table == "LISTS" {
			for _, row := range want.rows {
				only(table, "list", row["list"])
			}
		}
	}
}

func startWithPgBouncerConsole(t *testing.T, cluster *pgcluster.Cluster) *Proxy {
	t.Helper()
	s := config.Source{Overrides: []string{"listen=127.0.0.1:0", "http=", "console.database=pgbouncer"}}
	for _, n := range cluster.Nodes() {
		s.Nodes = append(s.Nodes, n.Addr())
	}
	c := mustLoad(t, s)
	c.Console.Users, c.Console.Watchers = []string{"postgres"}, []string{"watcher"}
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	t.Cleanup(func() { p.Close(time.Second) })
	return p
}

// TestPgBouncerCommands checks that pgbench sees no error across PAUSE, a server restart and
// RESUME. It then checks the other PgBouncer commands.
func TestPgBouncerCommands(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	p := startWithPgBouncerConsole(t, cluster)
	console := proxytest.DialConsole(t, p.clientListener.Addr().String(), "postgres")
	run := func(c *pgconn.PgConn, command, code string) {
		t.Helper()
		_, err := c.Exec(t.Context(), command).ReadAll()
		told := ""
		if e, ok := err.(*pgconn.PgError); ok {
			told = e.Code
		}
		if told != code || err != nil && code == "" {
			t.Errorf("%s: %v, not %q", command, err, code)
		}
	}
	host, port, _ := net.SplitHostPort(p.clientListener.Addr().String())
	bench := func(args ...string) *exec.Cmd {
		return exec.Command(cluster.Program("pgbench"), append(args, "-h", host, "-p", port, "-U", "postgres", "postgres")...)
	}
	if out, err := bench("-i", "-q").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	load := bench("-n", "-c", "4", "-t", "400")
	var out strings.Builder
	load.Stdout, load.Stderr = &out, &out
	pgtest.Must(t, load.Start())
	time.Sleep(100 * time.Millisecond) // let pgbench get into its transactions
	run(console, "PAUSE", "")
	run(console, "PAUSE", "55000")
	pgtest.Must(t, cluster.Leader().Restart(t.Context()))
	run(console, "RESUME", "")
	run(console, "RESUME", "55000")
	if err := load.Wait(); err != nil || !strings.Contains(out.String(), "1600/1600") {
		t.Errorf("pgbench: %v\n%s", err, out.String())
	}

	create, err := pgconn.Connect(t.Context(), cluster.Leader().URL("postgres"))
	pgtest.Must(t, err)
	run(create, "create role watcher login", "")
	pgtest.Must(t, create.Close(t.Context()))
	watcher := proxytest.DialConsole(t, p.clientListener.Addr().String(), "watcher")
	run(watcher, "SHOW STATS", "")
	run(watcher, "PAUSE", "42501")
	run(watcher, "KILL_CLIENT 1", "42501")
	run(console, "DISABLE", "42601")
	run(console, "PAUSE pgbouncer", "0A000")

	url := "postgres://postgres@" + p.clientListener.Addr().String() + "/postgres?sslmode=disable"
	client, err := pgconn.Connect(t.Context(), url)
	pgtest.Must(t, err)
	run(client, "select 1", "")
	old := queryConsole(t, console, "SHOW SERVERS").rows
	run(console, "RECONNECT; WAIT_CLOSE postgres", "")
	run(client, "select 1", "")
	for _, now := range queryConsole(t, console, "SHOW SERVERS").rows {
		for _, old := range old {
			if now["remote_pid"] == old["remote_pid"] {
				t.Errorf("after RECONNECT there is an old connection: %v", now)
			}
		}
	}
	run(console, "DISABLE postgres", "")
	if _, err := pgconn.Connect(t.Context(), url); err == nil || !strings.Contains(err.Error(), "55000") {
		t.Errorf("a new client of a disabled database: %v", err)
	}
	run(client, "select 1", "")
	run(console, "ENABLE postgres", "")

	run(client, "begin; select 1", "")
	impatient := proxytest.DialConsole(t, p.clientListener.Addr().String(), "postgres")
	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := impatient.Exec(short, "PAUSE").ReadAll(); err == nil {
		t.Error("PAUSE did not wait for a transaction")
	}
	for end := time.Now().Add(time.Minute); queryConsole(t, console, "SHOW STATE").rows[0]["value"] != "yes"; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the pause continues after its console session disconnected")
		}
	}
	run(client, "commit", "")

	id := ""
	for _, row := range queryConsole(t, console, "SHOW CLIENTS").rows {
		if row["database"] == "postgres" {
			id = row["id"]
		}
	}
	run(console, "KILL_CLIENT "+id, "")
	run(console, "KILL_CLIENT "+id+"0", "22023")
	run(client, "select 1", "57P01")
	client, err = pgconn.Connect(t.Context(), url)
	pgtest.Must(t, err)
	run(console, "KILL postgres", "")
	run(client, "select 1", "57P01")
	run(console, "RESUME postgres", "")
	client, err = pgconn.Connect(t.Context(), url)
	pgtest.Must(t, err)
	run(client, "select 1", "")
	pgtest.Must(t, client.Close(t.Context()))
}
