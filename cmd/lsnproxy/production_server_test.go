//go:build torture

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// server is one PostgreSQL server of a site.
type server struct {
	site    *site
	name    string // the intended value of cluster_name
	address string // IP address that only this server listens on
	data    string // data directory
	config  string // directory of postgresql.conf
}

func containsServer(all []*server, n *server) bool { return slices.Contains(all, n) }

func serverNames(all []*server) string {
	var text []string
	for _, n := range all {
		text = append(text, n.name)
	}
	return strings.Join(text, ", ")
}

// nodeAddress returns the server's entry in the proxies' nodes.
func (n *server) nodeAddress() string { return n.address + ":5432" }

func (n *server) url(user, database string) string {
	return fmt.Sprintf("postgres://%s:secret@%s/%s?sslmode=disable&connect_timeout=5", user, n.nodeAddress(), database)
}

// serverSettings are appended to the first server's postgresql.conf.
const serverSettings = `listen_addresses = '%[1]s'
cluster_name = '%[2]s'
primary_slot_name = '%[2]s'
unix_socket_directories = ''
wal_log_hints = on
wal_keep_size = 1GB
max_slot_wal_keep_size = 10GB
wal_receiver_timeout = 6s
`

// setupSQL creates the roles and privileges that the manual lists for the proxies and for `lsnproxy
// rejoin`, and an application role with its own database.
var setupSQL = []string{
	"CREATE ROLE lsnproxy LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_monitor",
	"GRANT EXECUTE ON FUNCTION pg_promote, pg_reload_conf, pg_wal_replay_resume TO lsnproxy",
	`GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, recovery_min_apply_delay,
 default_transaction_read_only, synchronous_standby_names TO lsnproxy`,
	"GRANT pg_signal_backend TO lsnproxy",
	"GRANT CREATE ON DATABASE postgres TO lsnproxy",
	"CREATE ROLE rewind LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_monitor, pg_checkpoint",
	`GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
 pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO rewind`,
	"CREATE ROLE app LOGIN PASSWORD 'secret'",
	"CREATE DATABASE app OWNER app",
}

// initLeader creates and starts the first server of a site.
func (n *server) initLeader(ctx context.Context) error {
	password := filepath.Join(n.site.dir, "password")
	if err := os.WriteFile(password, []byte("secret\n"), 0o644); err != nil {
		return err
	}
	if _, err := n.runProgram(ctx, "initdb", "-D", n.data, "-U", "postgres", "-E", "UTF8", "-A", "scram-sha-256", "--pwfile="+password, "--no-sync"); err != nil {
		return err
	}
	err := n.ensureConfigDir(ctx, n.data)
	if err == nil {
		err = appendSettings(n.config, "postgresql.conf", fmt.Sprintf(serverSettings, n.address, n.name))
	}
	if err == nil {
		err = n.start(ctx)
	}
	if err == nil {
		err = n.execSQL(ctx, setupSQL...)
	}
	return err
}

// initFollower rebuilds the server from a base backup of leader, gives it its own name and
// replication slot, and starts it.
func (n *server) initFollower(ctx context.Context, leader *server) error {
	err := n.copyFrom(ctx, leader)
	if err == nil {
		err = leader.execSQL(ctx, fmt.Sprintf(`SELECT pg_create_physical_replication_slot('%[1]s')
 WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '%[1]s')`, n.name))
	}
	if err == nil {
		err = errors.Join(n.setClusterName(n.name), n.setSlotName(n.name))
	}
	if err == nil {
		err = n.start(ctx)
	}
	return err
}

// copyFrom replaces the server's data directory with a base backup of another server. The copy
// keeps the other server's settings, except for the listen address.
func (n *server) copyFrom(ctx context.Context, from *server) error {
	n.kill()
	if err := os.RemoveAll(n.data); err != nil {
		return err
	}
	if _, err := n.runProgram(ctx, "pg_basebackup", "-h", from.address, "-U", "lsnproxy", "-D", n.data, "-R", "-c", "fast", "-X", "stream", "--no-sync"); err != nil {
		return err
	}
	if err := n.ensureConfigDir(ctx, from.config); err != nil {
		return err
	}
	return appendSettings(n.config, "postgresql.conf", "listen_addresses = '"+n.address+"'\n")
}

// ensureConfigDir creates the server's separate configuration directory from the files in from,
// unless the directory exists.
func (n *server) ensureConfigDir(ctx context.Context, from string) error {
	if _, err := os.Stat(n.config); err == nil {
		return nil
	}
	_, err := n.site.runProgram(ctx, "sh", "-ec", `mkdir -p "$1"; cp "$0"/*.conf "$1"; rm -f "$1"/postgresql.auto.conf
[ "$0" != "$2" ] || rm "$2"/postgresql.conf "$2"/pg_hba.conf "$2"/pg_ident.conf`, from, n.config, n.data)
	if err != nil {
		return err
	}
	return appendSettings(n.config, "postgresql.conf", fmt.Sprintf("data_directory = '%s'\nhba_file = '%[2]s/pg_hba.conf'\nident_file = '%[2]s/pg_ident.conf'\n", n.data, n.config))
}

// appendSettings appends lines to a configuration file, where they override earlier settings.
func appendSettings(dir, file, lines string) error {
	f, err := os.OpenFile(filepath.Join(dir, file), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(lines)
	return errors.Join(err, f.Close())
}

// setClusterName sets cluster_name, which takes effect at the next start.
func (n *server) setClusterName(name string) error {
	return appendSettings(n.data, "postgresql.auto.conf", "cluster_name = '"+name+"'\n")
}

// setSlotName sets primary_slot_name, which takes effect at the next start.
func (n *server) setSlotName(slot string) error {
	return appendSettings(n.data, "postgresql.auto.conf", "primary_slot_name = '"+slot+"'\n")
}

func (n *server) runProgram(ctx context.Context, program string, args ...string) (string, error) {
	out, err := n.site.runProgram(ctx, filepath.Join(n.site.bin, program), args...)
	if err != nil {
		err = fmt.Errorf("%s: %w", n.name, err)
	}
	return out, err
}

func (n *server) start(ctx context.Context) error {
	if len(n.processes()) > 0 {
		return nil
	}
	_, err := n.runProgram(ctx, "pg_ctl", "start", "-D", n.config, "-l", n.logFile(), "-w", "-t", "120")
	return err
}

func (n *server) logFile() string { return filepath.Join(n.site.dir, n.name+".log") }

// logTail returns the last lines of the server's log. The log is in one of two files, depending on
// whether pg_ctl or `lsnproxy rejoin` started the server last.
func (n *server) logTail() string {
	out, _ := exec.Command("sh", "-c", `tail -n 12 "$(ls -t "$@" 2>/dev/null | head -n 1)"`, "sh", n.logFile(), filepath.Join(n.data, "rejoin.log")).CombinedOutput()
	return string(out)
}

// stop stops the server with a pg_ctl shutdown mode. It waits for the shutdown except in smart
// mode, which lasts until all clients have disconnected.
func (n *server) stop(ctx context.Context, mode string) error {
	wait := "-w"
	if mode == "smart" {
		wait = "-W"
	}
	_, err := n.runProgram(ctx, "pg_ctl", "stop", "-D", n.data, "-m", mode, wait, "-t", "120")
	return err
}

func (n *server) restart(ctx context.Context) error {
	return errors.Join(n.stop(ctx, "fast"), n.start(ctx))
}

// processes returns the PIDs of all processes that run in the data directory, the postmaster first.
func (n *server) processes() (all []int) {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd") // the pattern is valid
	for _, link := range links {
		if dir, err := os.Readlink(link); err == nil && strings.TrimSuffix(dir, " (deleted)") == n.data {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(link)))
			all = append(all, pid)
		}
	}
	lock, _ := os.ReadFile(filepath.Join(n.data, "postmaster.pid"))
	first, _, _ := strings.Cut(string(lock), "\n")
	slices.SortFunc(all, func(a, b int) int {
		switch first {
		case strconv.Itoa(a):
			return -1
		case strconv.Itoa(b):
			return 1
		}
		return a - b
	})
	return all
}

func (n *server) signal(s syscall.Signal) {
	for _, pid := range n.processes() {
		_ = syscall.Kill(pid, s) // the process may already have exited
	}
}

// kill kills all of the server's processes, to simulate the loss of its host.
func (n *server) kill() {
	for len(n.processes()) > 0 {
		n.signal(syscall.SIGKILL)
		time.Sleep(10 * time.Millisecond)
	}
}

func (n *server) freeze() { n.signal(syscall.SIGSTOP) }
func (n *server) thaw()   { n.signal(syscall.SIGCONT) }

// withConn calls f with a superuser connection, which also works when the ordinary connection slots
// are exhausted.
func (n *server) withConn(ctx context.Context, f func(*pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, n.url("postgres", "postgres"))
	if err == nil {
		defer conn.Close(context.WithoutCancel(ctx))
		err = f(conn)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", n.name, err)
	}
	return nil
}

// execSQL runs each statement separately.
func (n *server) execSQL(ctx context.Context, all ...string) error {
	return n.withConn(ctx, func(conn *pgx.Conn) error {
		for _, sql := range all {
			if _, err := conn.Exec(ctx, sql); err != nil {
				return fmt.Errorf("%s: %w", sql, err)
			}
		}
		return nil
	})
}

// queryText returns the single value of a query as text.
func (n *server) queryText(ctx context.Context, sql string) (text string, err error) {
	err = n.withConn(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, sql, pgx.QueryExecModeSimpleProtocol).Scan(&text)
	})
	return text, err
}

// stallReceiver stops a follower's WAL receiver. release terminates the receiver, so that WAL still
// in transit is lost if the leader is gone by then.
func (n *server) stallReceiver(ctx context.Context) (release func(), err error) {
	text, err := n.queryText(ctx, "SELECT pid::text FROM pg_stat_wal_receiver")
	if err != nil {
		return nil, err
	}
	pid, err := strconv.Atoi(text)
	if err != nil {
		return nil, err
	}
	return func() {
		_ = syscall.Kill(pid, syscall.SIGTERM) // the receiver may already have exited
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}, syscall.Kill(pid, syscall.SIGSTOP)
}

// exhaustConnections takes all of the server's ordinary connection slots, including those that
// become free later, until stop is called.
func (n *server) exhaustConnections(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	full, ended := make(chan struct{}, 1), make(chan struct{})
	// stop ends this goroutine and waits for it.
	go func() {
		defer close(ended)
		var taken []*pgx.Conn
		for ctx.Err() == nil {
			conn, err := pgx.Connect(ctx, n.url("app", "app"))
			var refusal *pgconn.PgError
			if err == nil {
				taken = append(taken, conn)
			} else if errors.As(err, &refusal) && refusal.Code == "53300" {
				select {
				case full <- struct{}{}:
				default:
				}
				time.Sleep(5 * time.Millisecond)
			}
		}
		for _, conn := range taken {
			_ = conn.Close(context.WithoutCancel(ctx))
		}
	}()
	select {
	case <-full:
	case <-time.After(time.Minute): // continue even if the server never refused a connection
	}
	return func() { cancel(); <-ended }
}
