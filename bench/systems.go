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

// Systems are what a comparison may name.
var Systems = []string{"lsnproxy", "pgbouncer", "pgbouncers", "pgpool", "pgdog", "odyssey", "direct"}

// The names of the systems compared. Ratios in the report are to the first two.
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

// system is something pgbench can be pointed at.
type system struct {
	name    string
	variant string // what sets it apart from the system of that name in other cells
	note    string // how it is set up
	level   string // lsnproxy's default level, as last reported
	address string // host:port; the host may be the folder of a Unix socket
	leader  string // where its clients write, if not at the same address

	options  string           // what its clients come with, as in PGOPTIONS
	tls      bool             // they encrypt
	password string           // they prove; "" if nobody asks
	server   *process.Process // nil for a direct connection
	proxy    *proxy.Proxy     // nil unless the system is lsnproxy
	data     []string         // data directories of all servers, if their CPU time is reported
	measure  func(Cell) bool
}

func always(Cell) bool       { return true }
func onFollower(c Cell) bool { return workloadOf(c.Workload).onFollower() }

// password is that of postgres, where clients prove one.
const password = "bench"

// lineup is the systems under comparison, started.
type lineup struct {
	systems  []*system
	dir      string
	clusters clusters

	certificate, key string // files, if clients encrypt
	sockets          string // folder of the Unix sockets, if clients use them
	users            string // file of passwords, if clients prove them
}

// startLineup starts the systems that o asks for, in a temporary directory. Each
// cluster needs at least one follower. stop ends the systems.
func startLineup(ctx context.Context, o Options, cs clusters) (*lineup, error) {
	dir, err := os.MkdirTemp("", "lsnproxy-bench-")
	if err != nil {
		return nil, err
	}
	l := &lineup{dir: dir, clusters: cs}
	if err := l.start(ctx, o, cs); err != nil {
		l.stop()
		return nil, err
	}
	return l, nil
}

func (l *lineup) start(ctx context.Context, o Options, cs clusters) error {
	// PgBouncer reads its configuration as another user.
	if err := os.Chmod(l.dir, 0o755); err != nil {
		return err
	}
	if o.TLS {
		if err := l.certify(); err != nil {
			return err
		}
	}
	if o.Sockets {
		l.sockets = filepath.Join(l.dir, "sockets")
		if err := errors.Join(os.Mkdir(l.sockets, 0o777), os.Chmod(l.sockets, 0o777)); err != nil {
			return err
		}
	}
	if o.Password {
		l.users = filepath.Join(l.dir, "users.txt")
		if err := os.WriteFile(l.users, []byte(`"postgres" "`+password+`"`+"\n"), 0o644); err != nil {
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
				&system{name: DirectLeader, address: leader, measure: always},
				&system{name: DirectFollower, address: follower, leader: leader, measure: onFollower})
		case "pgbouncer":
			err = l.pgbouncerPair(ctx, o, leader, follower)
		case "pgbouncers":
			err = l.pgbouncerFleet(ctx, o, leader)
		case "pgpool":
			err = l.pgpool(ctx, o, c)
		case "pgdog":
			err = l.pgdog(ctx, o, c)
		case "odyssey":
			err = l.odyssey(ctx, o, leader)
		case "lsnproxy":
			if err = l.lsnproxy(ctx, o, cs.proxy, Proxy, o.Proxy); err == nil && o.Baseline != "" {
				err = l.lsnproxy(ctx, o, cs.baseline, Baseline, o.Baseline)
			}
		}
		if err != nil {
			return err
		}
	}
	if o.Vary.Setting != "" {
		for _, n := range cs.proxy.Nodes() {
			l.systems[len(l.systems)-1].data = append(l.systems[len(l.systems)-1].data, n.DataDir())
		}
		l.systems = o.Vary.systems(l.systems[len(l.systems)-1])
	}
	return nil
}

// certify makes the certificate that all proxies show.
func (l *lineup) certify() error {
	authority, err := pgcluster.NewAuthority("bench")
	if err != nil {
		return err
	}
	certificate, key, err := authority.Issue("bench", "127.0.0.1")
	if err != nil {
		return err
	}
	l.certificate, l.key = filepath.Join(l.dir, "bench.crt"), filepath.Join(l.dir, "bench.key")
	// PgBouncer reads them as another user; they are good for nothing else.
	return errors.Join(os.WriteFile(l.certificate, certificate, 0o644), os.WriteFile(l.key, key, 0o644))
}

func (l *lineup) stop() {
	for _, s := range l.systems {
		if s.server != nil {
			s.server.Stop() // once more does no harm where several share it
		}
	}
	os.RemoveAll(l.dir)
}

// poolOfEach is how many connections to each server a proxy has that reads on followers. They are as
// many in use as PgBouncer has: they compete for the same cores, so a second set would be measured as the proxy's cost.
func (o Options) poolOfEach(c *pgcluster.Cluster) (each int, note string) {
	if slices.ContainsFunc(o.Workloads, func(name string) bool { return workloadOf(name).writes }) {
		return o.Pool, fmt.Sprintf("%d server connections to the leader", o.Pool)
	}
	followers := len(c.Followers())
	each = max(1, o.Pool/followers)
	return each, fmt.Sprintf("reads on %d followers, %d server connections to each", followers, each)
}

// workers is how many threads a peer serves with: as many as lsnproxy has loops.
func workers() int { return max(1, cores()/2) }

func (l *lineup) lsnproxy(ctx context.Context, o Options, c *pgcluster.Cluster, name, program string) error {
	each, note := o.poolOfEach(c)
	args := []string{"--set", fmt.Sprintf("pool.size=%d", each)}
	if o.TLS {
		args = append(args, "--set", "tls.mode=require", "--set", "tls.cert_file="+l.certificate, "--set", "tls.key_file="+l.key)
	}
	if o.Sockets {
		args = append(args, "--set", "unix_socket.dir="+l.sockets)
	}
	if o.Password {
		args = append(args, "--set", "auth.method=scram-sha-256", "--set", "auth.file="+l.users)
	}
	p, err := proxy.Start(ctx, c, filepath.Join(l.dir, name+".log"), program, append(args, o.ProxyArgs...)...)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	s := &system{name: name, measure: always, note: note, server: p.Process, proxy: p}
	l.setAddress(s, p.Address)
	l.systems = append(l.systems, s)
	p.URL, err = s.connString(s.address)
	return err
}

// awaitAlone waits until lsnproxy reports that no other proxy uses its cluster, and
// records its level. It does nothing for other systems.
func (s *system) awaitAlone(ctx context.Context) error {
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
func (l *lineup) setAddress(s *system, address string) {
	s.address, s.tls = address, l.certificate != ""
	if l.sockets != "" {
		_, port, _ := net.SplitHostPort(address) // from ports.NextAddress
		s.address = l.sockets + ":" + port
	}
	if l.users != "" {
		s.password = password
	}
}

// launch starts s on a free port and waits until it is ready, at most 10
// seconds.
func (l *lineup) launch(ctx context.Context, s *system, start func(listen string) (*process.Process, error), ready func(context.Context) error) error {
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
			return fmt.Errorf("%s is not ready: %w; it said:\n%s", s.name, err, s.server.LogTail())
		}
		time.Sleep(50 * time.Millisecond)
	}
}
