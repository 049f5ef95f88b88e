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

// find makes sure that the programs to be measured exist.
func (o *Options) find() error {
	for _, s := range o.Systems {
		var err error
		switch s {
		case "direct":
		case "lsnproxy":
			if _, err := os.Stat(o.Proxy); err != nil {
				return fmt.Errorf("no lsnproxy at %s: make build, or give its path, or leave it out of the systems", o.Proxy)
			}
		case "pgbouncer", "pgbouncers":
			o.PgBouncer, err = findPeer(o.PgBouncer, "pgbouncer", "pgbouncer")
		case "pgpool":
			o.Pgpool, err = findPeer(o.Pgpool, "pgpool", "pgpool2")
		case "pgdog":
			o.PgDog, err = findPeer(o.PgDog, "pgdog", "")
		case "odyssey":
			o.Odyssey, err = findPeer(o.Odyssey, "odyssey", "")
		default:
			return fmt.Errorf("system %q: want one of %s", s, strings.Join(Systems, ", "))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Installed are the systems to compare where none are named: lsnproxy, PgBouncer, direct
// connections, and those of the other peers that are there and can do what o asks for.
func (o Options) Installed() []string {
	systems := []string{"lsnproxy", "pgbouncer", "direct"}
	for _, peer := range []struct {
		name, given string
		can         bool
	}{{"pgpool", o.Pgpool, !o.Password}, {"pgdog", o.PgDog, !o.Sockets}, {"odyssey", o.Odyssey, true}} {
		if _, err := findPeer(peer.given, peer.name, ""); peer.can && (err == nil || peer.given != "") {
			systems = append(systems, peer.name)
		}
	}
	return systems
}

// findPeer finds a program at the path given, else on PATH, else where Debian
// keeps it, which is not on everybody's PATH. pack is its package, if there is one.
func findPeer(given, name, pack string) (string, error) {
	places := []string{name, "/usr/sbin/" + name}
	if given != "" {
		places = []string{given}
	}
	for _, place := range places {
		if path, err := exec.LookPath(place); err == nil {
			return path, nil
		}
	}
	if pack == "" {
		return "", fmt.Errorf("no %s: put it on PATH, give its path, or leave it out of the systems", name)
	}
	return "", fmt.Errorf("no %s: apt-get install %s (or dnf install %[2]s), or leave it out of the systems", name, pack)
}

// pgbouncerPair starts PgBouncer in front of the leader, and of a follower if
// that has a part in a workload.
func (l *lineup) pgbouncerPair(ctx context.Context, o Options, leader, follower string) error {
	if err := l.pgbouncers(ctx, o, leader, PgBouncerLeader, always); err != nil {
		return err
	}
	writes := l.systems[len(l.systems)-1].address
	if !slices.ContainsFunc(o.Workloads, func(name string) bool { return workloadOf(name).onFollower() }) {
		return nil
	}
	err := l.pgbouncers(ctx, o, follower, PgBouncerFollower, onFollower)
	for _, s := range l.systems {
		if s.name == PgBouncerFollower {
			s.leader = writes
		}
	}
	return err
}

// pgbouncerFleet starts a PgBouncer for each core, all on one port: each has one
// thread, so that is how it is run where one core is not enough.
func (l *lineup) pgbouncerFleet(ctx context.Context, o Options, leader string) error {
	if o.Sockets {
		return errors.New("pgbouncers: several can share a port, not a Unix socket")
	}
	version, err := pgbouncerVersion(o.PgBouncer)
	if err != nil {
		return err
	}
	each := max(1, o.Pool/cores())
	p := pgbouncer{pooling: "transaction", pool: each, named: carriesNamed(version), fleet: cores()}
	return l.pgbouncer(ctx, o, leader, p, &system{
		name: PgBouncers, note: fmt.Sprintf("%d of them with %d server connections each, by so_reuseport", cores(), each),
		measure: func(c Cell) bool { return c.Mode != "prepared" || p.named },
	})
}

// pgbouncers starts PgBouncer in front of target. One that cannot carry named
// statements in transaction pooling gets a twin in session pooling for them.
func (l *lineup) pgbouncers(ctx context.Context, o Options, target, name string, measure func(Cell) bool) error {
	version, err := pgbouncerVersion(o.PgBouncer)
	if err != nil {
		return err
	}
	named := carriesNamed(version)
	other := func(mode string) bool { return mode != "prepared" }
	if named || slices.ContainsFunc(o.Modes, other) {
		err := l.pgbouncer(ctx, o, target, pgbouncer{pooling: "transaction", pool: o.Pool, named: named}, &system{
			name: name, note: fmt.Sprintf("%d server connections in transaction pooling", o.Pool),
			measure: func(c Cell) bool { return measure(c) && (named || other(c.Mode)) },
		})
		if err != nil {
			return err
		}
	}
	if named || !slices.Contains(o.Modes, "prepared") {
		return nil
	}
	pool := slices.Max(o.Clients)
	return l.pgbouncer(ctx, o, target, pgbouncer{pooling: "session", pool: pool}, &system{
		name: name, variant: "session pooling",
		note:    fmt.Sprintf("%d server connections in session pooling, because %s has no named statements in transaction pooling", pool, version),
		measure: func(c Cell) bool { return measure(c) && !other(c.Mode) },
	})
}

// pgbouncer is what its configuration differs in.
type pgbouncer struct {
	pooling string
	pool    int
	named   bool // set max_prepared_statements
	fleet   int  // how many share the port; 0: one has it for itself

	certificate, key string // files; "": no TLS
	sockets          string // folder; "": none
	users            string // file of passwords; "": nobody proves one
}

// config is the text of pgbouncer.ini. Whoever connects becomes postgres, as
// the cluster trusts whoever connects.
func (p pgbouncer) config(listen, target string) (string, error) {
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
`, toHost, toPort, host, port, p.sockets, p.pooling, p.pool)
	if p.users != "" {
		text += "auth_type = scram-sha-256\nauth_file = " + p.users + "\n"
	} else {
		text += "auth_type = any\n"
	}
	if p.fleet > 0 {
		text += "so_reuseport = 1\n"
	}
	if p.named {
		text += "max_prepared_statements = 100\n"
	}
	if p.certificate != "" {
		text += "client_tls_sslmode = require\nclient_tls_cert_file = " + p.certificate + "\nclient_tls_key_file = " + p.key + "\n"
	}
	return text, nil
}

func (l *lineup) pgbouncer(ctx context.Context, o Options, target string, p pgbouncer, s *system) error {
	as, err := process.Unprivileged() // PgBouncer refuses to run as root
	if err != nil {
		return err
	}
	p.certificate, p.key, p.sockets, p.users = l.certificate, l.key, l.sockets, l.users
	return l.launch(ctx, s, func(listen string) (*process.Process, error) {
		config, err := p.config(listen, target)
		if err != nil {
			return nil, err
		}
		base := filepath.Join(l.dir, fmt.Sprintf("pgbouncer%d", len(l.systems)))
		if err := os.WriteFile(base+".ini", []byte(config), 0o644); err != nil {
			return nil, err
		}
		first, err := process.Start(exec.Command(o.PgBouncer, base+".ini"), as, base+".log")
		for i := 1; i < p.fleet && err == nil; i++ {
			var other *process.Process
			if other, err = process.Start(exec.Command(o.PgBouncer, base+".ini"), as, fmt.Sprintf("%s.%d.log", base, i)); err == nil {
				first.Peers = append(first.Peers, other)
			}
		}
		return first, err
	}, s.reachable)
}

// pgpool starts Pgpool-II in front of all servers. It has a process for each client,
// and each of those keeps a connection to each server.
func (l *lineup) pgpool(ctx context.Context, o Options, c *pgcluster.Cluster) error {
	s := &system{name: Pgpool, measure: always, note: "reads on all servers, statement by statement; a process and a connection to each server for each client"}
	return l.launch(ctx, s, func(listen string) (*process.Process, error) {
		host, port, err := net.SplitHostPort(listen)
		if err != nil {
			return nil, err
		}
		pcp := ports.NextAddress()
		_, pcpPort, _ := net.SplitHostPort(pcp) // made above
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
`, host, port, pcpPort, cmp.Or(l.sockets, l.dir), l.dir, most(o.Clients)+8)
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
	}, s.reachable)
}

// reachable logs in once.
func (s *system) reachable(ctx context.Context) error {
	conn, err := s.connect(ctx, s.address)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// pgbouncerVersion is what pgbouncer calls itself, such as PgBouncer 1.18.0.
func pgbouncerVersion(program string) (string, error) {
	output, err := exec.Command(program, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", program, err)
	}
	first, _, _ := strings.Cut(string(output), "\n")
	return strings.TrimSpace(first), nil
}

// carriesNamed reports whether a version of PgBouncer can map named prepared
// statements in transaction pooling: 1.21 brought max_prepared_statements
// (PgBouncer's changelog).
func carriesNamed(version string) bool {
	match := regexp.MustCompile(`(\d+)\.(\d+)`).FindStringSubmatch(version)
	if match == nil {
		return false
	}
	major, _ := strconv.Atoi(match[1]) // digits by the pattern
	minor, _ := strconv.Atoi(match[2])
	return major > 1 || major == 1 && minor >= 21
}
