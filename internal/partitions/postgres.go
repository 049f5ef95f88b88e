package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// password is the password of every role. Nothing outside a lab can reach its servers over TCP.
const password = "secret"

// schema has the roles of docs/privileges.md, and the roles and tables of the lab. The roles direct
// and observer get many expected errors, which would bury the rest of the servers' logs.
const schema = `
CREATE ROLE lsnproxy LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_monitor, pg_signal_backend;
GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO lsnproxy;
GRANT EXECUTE ON FUNCTION pg_promote, pg_reload_conf, pg_wal_replay_resume TO lsnproxy;
GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, default_transaction_read_only, synchronous_standby_names TO lsnproxy;
GRANT CREATE ON DATABASE postgres TO lsnproxy;
CREATE ROLE rewind LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_monitor, pg_checkpoint;
GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text),
	pg_read_binary_file(text, bigint, bigint, boolean), pg_hba_file_rules() TO rewind;

CREATE ROLE app LOGIN PASSWORD 'secret';
CREATE ROLE direct LOGIN;
CREATE ROLE observer LOGIN IN ROLE pg_monitor;
ALTER ROLE direct SET log_min_messages = panic;
ALTER ROLE observer SET log_min_messages = panic;
CREATE TABLE writes (who text, n int);
CREATE INDEX ON writes (who, n);
CREATE TABLE scratch (note text);
GRANT ALL ON writes, scratch TO app, direct;`

// serverSettings are those of docs/failover.md, and small buffers.
const serverSettings = `
listen_addresses = '*'
wal_log_hints = on
wal_keep_size = 1GB
max_slot_wal_keep_size = 10GB
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
logging_collector = on
log_file_mode = 0644
log_rotation_size = 0
`

// createServers creates a leader on the first host and followers on the others.
func (l *lab) createServers() {
	first := l.h1
	first.mustRun(l.owner, append([]string{
		l.pgProgram("initdb"), "-D", first.path("data"), "-U", "postgres", "--no-sync", "--no-locale", "-E", "UTF8",
		"--wal-segsize=1", "--auth-local=trust", "--auth-host=scram-sha-256",
	}, first.walDirOption()...)...)
	first.appendToFile("postgresql.conf", serverSettings)
	if l.scene.archives {
		l.makeDir(l.path("archive"))
		first.appendToFile("postgresql.conf", l.archiveSettings())
	}
	first.appendToFile("pg_hba.conf", "host all all samenet scram-sha-256\nhost replication replicator,rewind,lsnproxy samenet scram-sha-256\n")
	first.configureAndStartServer()
	first.mustQuery("CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'secret';" + schema)
	for _, h := range first.others() {
		h.mustRun(l.owner, append([]string{
			l.pgProgram("pg_basebackup"), "-D", h.path("data"), "-d", "user=replicator host=" + first.Address,
			"-R", "-C", "-S", h.serverName(), "-c", "fast", "--no-sync",
		}, h.walDirOption()...)...)
		h.configureAndStartServer()
	}
	if l.scene.upgrade {
		first.mustQuery("GRANT ALTER SYSTEM ON PARAMETER recovery_min_apply_delay TO lsnproxy") // the previous release needs it
	}
	if l.Durability == "sync" {
		first.mustQuery("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (db2, db3)'")
		first.mustQuery("SELECT pg_reload_conf()")
	}
}

func (l *lab) pgProgram(name string) string { return filepath.Join(l.PGBin, name) }

func (h *host) serverName() string { return fmt.Sprint("db", h.id) }

// walDirOption puts the WAL on its own disk, if the scene has mounted one.
func (h *host) walDirOption() []string {
	if _, err := os.Stat(h.path("wal")); err != nil {
		return nil
	}
	return []string{"--waldir", h.path("wal")}
}

func (h *host) appendToFile(name, text string) {
	path := h.path("data", name)
	h.lab.writeFile(path, h.lab.readFile(path)+text, 0o600)
}

func (h *host) configureAndStartServer() {
	logDir, logFile := filepath.Split(h.logPath("postgres"))
	h.appendToFile("postgresql.conf", fmt.Sprintf(
		"cluster_name = '%s'\nprimary_slot_name = '%[1]s'\nport = %d\nunix_socket_directories = '%s'\nlog_directory = '%s'\nlog_filename = '%s'\n",
		h.serverName(), serverPort, h.path(), logDir, logFile))
	h.lab.must(h.startServer())
}

func (h *host) startServer() error {
	_, err := h.run(h.lab.owner, h.lab.pgProgram("pg_ctl"), "start", "-D", h.path("data"), "-l", h.logPath("postgres"), "-t", "30")
	return err
}

// session is a client connection that is opened on demand. One goroutine at a time may use it.
type session struct {
	conninfo string
	timeout  time.Duration // for one call of query
	conn     *pgconn.PgConn
	connects int // how many connections it has opened
}

// serverSession connects to the host's server through its Unix socket, so no network fault applies.
func (h *host) serverSession(role string, timeout time.Duration) *session {
	return &session{conninfo: fmt.Sprintf("host=%s port=%d user=%s dbname=postgres", h.path(), serverPort, role), timeout: timeout}
}

// proxySession connects from the client host to the host's proxy.
func (h *host) proxySession(timeout time.Duration) *session {
	return &session{
		conninfo: fmt.Sprintf("host=%s port=%d user=app password=%s dbname=postgres sslmode=disable", h.Address, clientPort, password),
		timeout:  timeout,
	}
}

// query runs statements and returns the rows of all of them.
func (s *session) query(ctx context.Context, sql string) (rows [][]string, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	if !s.connected() {
		if s.conn, err = pgconn.Connect(ctx, s.conninfo); err != nil {
			return nil, err
		}
		s.connects++
	}
	results, err := s.conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	for _, r := range results {
		for _, values := range r.Rows {
			row := make([]string, len(values))
			for i, v := range values {
				row[i] = string(v)
			}
			rows = append(rows, row)
		}
	}
	return rows, nil
}

func (s *session) connected() bool { return s.conn != nil && !s.conn.IsClosed() }

func (s *session) close() {
	if s.connected() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = s.conn.Close(ctx) // the socket is closed in any case
	}
}

// query runs statements on the host's server as the superuser.
func (h *host) query(sql string) ([][]string, error) {
	s := h.serverSession("postgres", 15*time.Second)
	defer s.close()
	return s.query(context.Background(), sql)
}

func (h *host) mustQuery(sql string) [][]string {
	rows, err := h.query(sql)
	h.lab.must(err)
	return rows
}
