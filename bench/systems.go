package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/bench/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Systems lists the valid values of Options.Systems.
var Systems = []string{"lsnproxy", "pgbouncer", "pgbouncers", "pgpool", "pgdog", "odyssey", "direct"}

// Display names of the systems. The report gives ratios to the first two.
const (
	DirectLeader      = "direct to the leader"
	PgBouncerLeader   = "PgBouncer to the leader"
	Proxy             = "lsnproxy"
	Baseline          = "lsnproxy, baseline"
	DirectFollower    = "direct to a follower"
	PgBouncerFollower = "PgBouncer to a follower"
	PgBouncers        = "a PgBouncer for each core, to the leader"
	Pgpool            = "Pgpool-II"
	PgDog             = "PgDog"
	Odyssey           = "Odyssey to the leader"
)

// system is a benchmark target: a proxy, or a server reached directly.
type system struct {
	name         string
	variant      string // a configuration used only in some benchmark cases, such as "session pooling"
	note         string // description of the setup, for the report
	level        string // lsnproxy's default level, as last reported
	address      string // host:port; the host may be a Unix socket directory
	writeAddress string // where clients send writes; if empty, they use the address field

	options   string           // the clients' PGOPTIONS
	tls       bool             // clients use TLS
	password  string           // the clients' password; "" without authentication
	server    *process.Process // nil for a direct connection
	proxy     *proxy.Proxy     // nil unless the system is lsnproxy
	dataDirs  []string         // data directories of all servers, if their CPU time is reported
	appliesTo func(Cell) bool
}

func allCells(Cell) bool         { return true }
func isFollowerCell(c Cell) bool { return findWorkload(c.Workload).usesFollower() }

// password is the password of the role postgres when Options.Password is set.
const password = "bench"

// systemSet holds the running systems of a comparison and their temporary files.
type systemSet struct {
	systems  []*system
	dir      string
	clusters clusters

	certificate, key string // file paths; "" without TLS
	socketDir        string // "" unless clients use Unix sockets
	authFile         string // "" unless clients use passwords
}

// startSystems starts the systems selected in o, with their files in a temporary directory. Each
// cluster needs at least one follower. The caller must call stop.
func startSystems(ctx context.Context, o Options, cs clusters) (*systemSet, error) {
	dir, err := os.MkdirTemp("", "lsnproxy-bench-")
	if err != nil {
		return nil, err
	}
	l := &systemSet{dir: dir, clusters: cs}
	if err := l.start(ctx, o, cs); err != nil {
		l.stop()
		return nil, err
	}
	return l, nil
}

func (l *systemSet) start(ctx context.Context, o Options, cs clusters) error {
	// PgBouncer reads its configuration as another user.
	if err := os.Chmod(l.dir, 0o755); err != nil {
		return err
	}
	if o.TLS {
		if err := l.createCertificate(); err != nil {
			return err
		}
	}
	if o.Sockets {
		l.socketDir = filepath.Join(l.dir, "sockets")
		if err := errors.Join(os.Mkdir(l.socketDir, 0o777), os.Chmod(l.socketDir, 0o777)); err != nil {
			return err
		}
	}
	if o.Password {
		l.authFile = filepath.Join(l.dir, "users.txt")
		if err := os.WriteFile(l.authFile, []byte(`"postgres" "`+password+`"`+"\n"), 0o644); err != nil {
			return err
		}
	}
	c := cs.shared
	leader, follower := c.Leader().ServerAddr(), c.Followers()[0].ServerAddr()
	for _, name := range Systems {
		if !slices.Contains(o.Systems, name) {
			continue
		}
		var err error
		switch name {
		case "direct":
			l.systems = append(l.systems,
				&system{name: DirectLeader, address: leader, appliesTo: allCells},
				&system{name: DirectFollower, address: follower, writeAddress: leader, appliesTo: isFollowerCell})
		case "pgbouncer":
			err = l.startPgBouncerPair(ctx, o, leader, follower)
		case "pgbouncers":
			err = l.startPgBouncerPerCore(ctx, o, leader)
		case "pgpool":
			err = l.startPgpool(ctx, o, c)
		case "pgdog":
			err = l.startPgDog(ctx, o, c)
		case "odyssey":
			err = l.startOdyssey(ctx, o, leader)
		case "lsnproxy":
			if err = l.startLsnproxy(ctx, o, cs.proxy, Proxy, o.Proxy); err == nil && o.Baseline != "" {
				err = l.startLsnproxy(ctx, o, cs.baseline, Baseline, o.Baseline)
			}
		}
		if err != nil {
			return err
		}
	}
	if o.Vary.Setting != "" {
		for _, n := range cs.proxy.Nodes() {
			l.systems[len(l.systems)-1].dataDirs = append(l.systems[len(l.systems)-1].dataDirs, n.DataDir())
		}
		l.systems = o.Vary.systemPerSettingValue(l.systems[len(l.systems)-1])
	}
	return nil
}

// createCertificate creates the TLS certificate that all proxies present.
func (l *systemSet) createCertificate() error {
	authority, err := pgcluster.NewAuthority("bench")
	if err != nil {
		return err
	}
	certificate, key, err := authority.Issue("bench", "127.0.0.1")
	if err != nil {
		return err
	}
	l.certificate, l.key = filepath.Join(l.dir, "bench.crt"), filepath.Join(l.dir, "bench.key")
	// The key is world-readable because PgBouncer runs as another user. It is used only for this
	// benchmark.
	return errors.Join(os.WriteFile(l.certificate, certificate, 0o644), os.WriteFile(l.key, key, 0o644))
}

func (l *systemSet) stop() {
	for _, s := range l.systems {
		if s.server != nil {
			s.server.Stop() // safe to repeat for systems that share a process
		}
	}
	os.RemoveAll(l.dir)
}

// poolSizePerServer returns the pool size for a proxy that reads from followers, and a note for the
// report. The size keeps the number of active server connections equal to PgBouncer's. Backends
// compete for the same cores, so extra backends would be measured as a cost of the proxy.
func (o Options) poolSizePerServer(c *pgcluster.Cluster) (each int, note string) {
	if slices.ContainsFunc(o.Workloads, func(name string) bool { return findWorkload(name).writes }) {
		return o.Pool, fmt.Sprintf("%d server connections to the leader", o.Pool)
	}
	followers := len(c.Followers())
	each = max(1, o.Pool/followers)
	return each, fmt.Sprintf("reads on %d followers, %d server connections to each", followers, each)
}

// peerThreads returns the number of worker threads for PgDog and Odyssey. It equals lsnproxy's
// default number of event loops.
func peerThreads() int { return max(1, numCPU()/2) }

func (l *systemSet) startLsnproxy(ctx context.Context, o Options, c *pgcluster.Cluster, name, program string) error {
	each, note := o.poolSizePerServer(c)
	args := []string{"--set", fmt.Sprintf("pool.size=%d", each)}
	if o.TLS {
		args = append(args, "--set", "tls.mode=require", "--set", "tls.cert_file="+l.certificate, "--set", "tls.key_file="+l.key)
	}
	if o.Sockets {
		args = append(args, "--set", "unix_socket.dir="+l.socketDir)
	}
	if o.Password {
		args = append(args, "--set", "auth.method=scram-sha-256", "--set", "auth.file="+l.authFile)
	}
	p, err := proxy.Start(ctx, c, filepath.Join(l.dir, name+".log"), program, append(args, o.ProxyArgs...)...)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	s := &system{name: name, appliesTo: allCells, note: note, server: p.Process, proxy: p}
	l.setAddress(s, p.Address)
	l.systems = append(l.systems, s)
	p.URL, err = s.connString(s.address)
	return err
}

// awaitSoleProxy waits until lsnproxy reports that no other proxy uses its cluster, and
// records its level. It does nothing for other systems.
func (s *system) awaitSoleProxy(ctx context.Context) error {
	if s.proxy == nil {
		return nil
	}
	var err error
	if s.level, err = s.proxy.AwaitMode(ctx, true); err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	return nil
}

// setAddress sets how clients reach and log in to s, which listens on a TCP address.
func (l *systemSet) setAddress(s *system, address string) {
	s.address, s.tls = address, l.certificate != ""
	if l.socketDir != "" {
		_, port, _ := net.SplitHostPort(address) // a generated address is valid
		s.address = l.socketDir + ":" + port
	}
	if l.authFile != "" {
		s.password = password
	}
}

// startSystem starts the system s on a free port, and waits up to 10 seconds for the ready function to
// succeed.
func (l *systemSet) startSystem(ctx context.Context, s *system, start func(listen string) (*process.Process, error), ready func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	address := ports.NextAddress()
	l.setAddress(s, address)
	var err error
	if s.server, err = start(address); err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	l.systems = append(l.systems, s)
	for {
		if err = ready(ctx); err == nil {
			return nil
		}
		if !s.server.Running() || ctx.Err() != nil {
			return fmt.Errorf("%s is not ready: %w; its output:\n%s", s.name, err, s.server.LogTail())
		}
		time.Sleep(50 * time.Millisecond)
	}
}
