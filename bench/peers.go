package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// findPrograms checks that the programs of the selected systems exist, and stores their paths in o.
func (o *Options) findPrograms() error {
	for _, s := range o.Systems {
		var err error
		switch s {
		case "direct":
		case "lsnproxy":
			if _, err := os.Stat(o.Proxy); err != nil {
				return fmt.Errorf("lsnproxy not found at %s: run make build, pass its path, or omit it from -systems", o.Proxy)
			}
		case "pgbouncer", "pgbouncers":
			o.PgBouncer, err = findProgram(o.PgBouncer, "pgbouncer", "pgbouncer")
		case "pgpool":
			o.Pgpool, err = findProgram(o.Pgpool, "pgpool", "pgpool2")
		case "pgdog":
			o.PgDog, err = findProgram(o.PgDog, "pgdog", "")
		case "odyssey":
			o.Odyssey, err = findProgram(o.Odyssey, "odyssey", "")
		default:
			return fmt.Errorf("system %q: want one of %s", s, strings.Join(Systems, ", "))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Installed returns the default list of systems: lsnproxy, PgBouncer, direct connections, and every
// other pooler that is installed and supports the options in o.
func (o Options) Installed() []string {
	systems := []string{"lsnproxy", "pgbouncer", "direct"}
	for _, peer := range []struct {
		name, given string
		can         bool
	}{{"pgpool", o.Pgpool, !o.Password}, {"pgdog", o.PgDog, !o.Sockets}, {"odyssey", o.Odyssey, true}} {
		if _, err := findProgram(peer.given, peer.name, ""); peer.can && (err == nil || peer.given != "") {
			systems = append(systems, peer.name)
		}
	}
	return systems
}

// findProgram returns the path of a program. If a path is given, it uses that. Otherwise it
// searches PATH and then /usr/sbin, where Debian installs poolers. packageName, if not empty, is
// suggested in the error.
func findProgram(given, name, packageName string) (string, error) {
	places := []string{name, "/usr/sbin/" + name}
	if given != "" {
		places = []string{given}
	}
	for _, place := range places {
		if path, err := exec.LookPath(place); err == nil {
			return path, nil
		}
	}
	if packageName == "" {
		return "", fmt.Errorf("%s not found: put it on PATH, pass its path, or omit it from -systems", name)
	}
	return "", fmt.Errorf("%s not found: run apt-get install %s (or dnf install %[2]s), or omit it from -systems", name, packageName)
}

// startPgBouncerPair starts PgBouncer in front of the leader, and a second PgBouncer in front of a
// follower if a workload uses one.
func (l *systemSet) startPgBouncerPair(ctx context.Context, o Options, leader, follower string) error {
	if err := l.startPgBouncerVariants(ctx, o, leader, PgBouncerLeader, allCells); err != nil {
		return err
	}
	writes := l.systems[len(l.systems)-1].address
	if !slices.ContainsFunc(o.Workloads, func(name string) bool { return findWorkload(name).usesFollower() }) {
		return nil
	}
	err := l.startPgBouncerVariants(ctx, o, follower, PgBouncerFollower, isFollowerCell)
	for _, s := range l.systems {
		if s.name == PgBouncerFollower {
			s.writeAddress = writes
		}
	}
	return err
}

// startPgBouncerPerCore starts one PgBouncer per core, all on the same port. PgBouncer is
// single-threaded, so this is the usual way to scale it.
func (l *systemSet) startPgBouncerPerCore(ctx context.Context, o Options, leader string) error {
	if o.Sockets {
		return errors.New("pgbouncers: several processes cannot share a Unix socket")
	}
	version, err := pgbouncerVersion(o.PgBouncer)
	if err != nil {
		return err
	}
	each := max(1, o.Pool/numCPU())
	p := pgbouncerConfig{poolMode: "transaction", poolSize: each, namedStatements: supportsNamedStatements(version), processes: numCPU()}
	return l.startPgBouncer(ctx, o, leader, p, &system{
		name: PgBouncers, note: fmt.Sprintf("%d processes with %d server connections each, using so_reuseport", numCPU(), each),
		appliesTo: func(c Cell) bool { return c.Mode != "prepared" || p.namedStatements },
	})
}

// startPgBouncerVariants starts PgBouncer in front of the target server. If this version does not
// support named prepared statements in transaction pooling, the benchmark cases with prepared
// statements use a separate instance in session pooling.
func (l *systemSet) startPgBouncerVariants(ctx context.Context, o Options, target, name string, appliesTo func(Cell) bool) error {
	version, err := pgbouncerVersion(o.PgBouncer)
	if err != nil {
		return err
	}
	named := supportsNamedStatements(version)
	other := func(mode string) bool { return mode != "prepared" }
	if named || slices.ContainsFunc(o.Modes, other) {
		err := l.startPgBouncer(ctx, o, target, pgbouncerConfig{poolMode: "transaction", poolSize: o.Pool, namedStatements: named}, &system{
			name: name, note: fmt.Sprintf("%d server connections in transaction pooling", o.Pool),
			appliesTo: func(c Cell) bool { return appliesTo(c) && (named || other(c.Mode)) },
		})
		if err != nil {
			return err
		}
	}
	if named || !slices.Contains(o.Modes, "prepared") {
		return nil
	}
	pool := slices.Max(o.Clients)
	return l.startPgBouncer(ctx, o, target, pgbouncerConfig{poolMode: "session", poolSize: pool}, &system{
		name: name, variant: "session pooling",
		note:      fmt.Sprintf("%d server connections in session pooling, because %s has no named statements in transaction pooling", pool, version),
		appliesTo: func(c Cell) bool { return appliesTo(c) && !other(c.Mode) },
	})
}

// pgbouncerConfig holds the PgBouncer settings that vary between instances.
type pgbouncerConfig struct {
	poolMode        string
	poolSize        int
	namedStatements bool // set max_prepared_statements
	processes       int  // number of processes sharing the port; 0 means one, without so_reuseport

	certificate, key string // file paths; "" disables TLS
	socketDir        string // "" disables the Unix socket
	authFile         string // "" disables authentication
}

// render returns the text of pgbouncer.ini. All clients are mapped to the role postgres, which the
// cluster accepts without a password.
func (p pgbouncerConfig) render(listen, target string) (string, error) {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return "", err
	}
	toHost, toPort, err := net.SplitHostPort(target)
	if err != nil {
		return "", err
	}
	text := fmt.Sprintf(`[databases]
postgres = host=%s port=%s dbname=postgres user=postgres
[pgbouncer]
listen_addr = %s
listen_port = %s
unix_socket_dir = %s
pool_mode = %s
default_pool_size = %d
max_client_conn = 20000
log_connections = 0
log_disconnections = 0
`, toHost, toPort, host, port, p.socketDir, p.poolMode, p.poolSize)
	if p.authFile != "" {
		text += "auth_type = scram-sha-256\nauth_file = " + p.authFile + "\n"
	} else {
		text += "auth_type = any\n"
	}
	if p.processes > 0 {
		text += "so_reuseport = 1\n"
	}
	if p.namedStatements {
		text += "max_prepared_statements = 100\n"
	}
	if p.certificate != "" {
		text += "client_tls_sslmode = require\nclient_tls_cert_file = " + p.certificate + "\nclient_tls_key_file = " + p.key + "\n"
	}
	return text, nil
}

func (l *systemSet) startPgBouncer(ctx context.Context, o Options, target string, p pgbouncerConfig, s *system) error {
	as, err := process.Unprivileged() // PgBouncer refuses to run as root
	if err != nil {
		return err
	}
	p.certificate, p.key, p.socketDir, p.authFile = l.certificate, l.key, l.socketDir, l.authFile
	return l.startSystem(ctx, s, func(listen string) (*process.Process, error) {
		config, err := p.render(listen, target)
		if err != nil {
			return nil, err
		}
		base := filepath.Join(l.dir, fmt.Sprintf("pgbouncer%d", len(l.systems)))
		if err := os.WriteFile(base+".ini", []byte(config), 0o644); err != nil {
			return nil, err
		}
		first, err := process.Start(exec.Command(o.PgBouncer, base+".ini"), as, base+".log")
		for i := 1; i < p.processes && err == nil; i++ {
			var other *process.Process
			if other, err = process.Start(exec.Command(o.PgBouncer, base+".ini"), as, fmt.Sprintf("%s.%d.log", base, i)); err == nil {
				first.Peers = append(first.Peers, other)
			}
		}
		return first, err
	}, s.checkLogin)
}

// startPgpool starts Pgpool-II in front of all servers. Pgpool-II uses one process per client, and
// each process keeps a connection to every server.
func (l *systemSet) startPgpool(ctx context.Context, o Options, c *pgcluster.Cluster) error {
	s := &system{name: Pgpool, appliesTo: allCells, note: "statement-level load balancing over all servers; each client has a process and a connection to each server"}
	return l.startSystem(ctx, s, func(listen string) (*process.Process, error) {
		host, port, err := net.SplitHostPort(listen)
		if err != nil {
			return nil, err
		}
		pcp := ports.NextAddress()
		_, pcpPort, _ := net.SplitHostPort(pcp) // a generated address is valid
		text := fmt.Sprintf(`listen_addresses = '%s'
port = %s
pcp_listen_addresses = '127.0.0.1'
pcp_port = %s
unix_socket_directories = '%s'
socket_dir = '%[4]s' # its name before 4.4
pcp_socket_dir = '%[5]s'
pid_file_name = '%[5]s/pgpool.pid'
logdir = '%[5]s'
backend_clustering_mode = 'streaming_replication'
load_balance_mode = on
statement_level_load_balance = on
sr_check_user = 'postgres'
sr_check_database = 'postgres'
num_init_children = %[6]d
max_pool = 1
child_life_time = 0
`, host, port, pcpPort, cmp.Or(l.socketDir, l.dir), l.dir, maxOrZero(o.Clients)+8)
		for i, n := range c.Nodes() {
			host, port, err := net.SplitHostPort(n.ServerAddr())
			if err != nil {
				return nil, err
			}
			text += fmt.Sprintf("backend_hostname%d = '%s'\nbackend_port%[1]d = %[3]s\nbackend_weight%[1]d = 1\n", i, host, port)
		}
		if l.certificate != "" {
			text += "ssl = on\nssl_cert = '" + l.certificate + "'\nssl_key = '" + l.key + "'\n"
		}
		base := filepath.Join(l.dir, "pgpool")
		err = errors.Join(os.WriteFile(base+".conf", []byte(text), 0o600), os.WriteFile(base+".pcp", nil, 0o600), os.WriteFile(base+".hba", nil, 0o600))
		if err != nil {
			return nil, err
		}
		return process.Start(exec.Command(o.Pgpool, "-n", "-f", base+".conf", "-F", base+".pcp", "-a", base+".hba"), nil, base+".log")
	}, s.checkLogin)
}

// checkLogin opens and closes one connection to s.
func (s *system) checkLogin(ctx context.Context) error {
	conn, err := s.connect(ctx, s.address)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// pgbouncerVersion returns the first line of pgbouncer --version, such as "PgBouncer 1.18.0".
func pgbouncerVersion(program string) (string, error) {
	output, err := exec.Command(program, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", program, err)
	}
	first, _, _ := strings.Cut(string(output), "\n")
	return strings.TrimSpace(first), nil
}

// supportsNamedStatements reports whether a PgBouncer version supports named prepared statements in
// transaction pooling. Version 1.21 added max_prepared_statements (see PgBouncer's changelog).
func supportsNamedStatements(version string) bool {
	match := regexp.MustCompile(`(\d+)\.(\d+)`).FindStringSubmatch(version)
	if match == nil {
		return false
	}
	major, _ := strconv.Atoi(match[1]) // the pattern matches only digits
	minor, _ := strconv.Atoi(match[2])
	return major > 1 || major == 1 && minor >= 21
}
