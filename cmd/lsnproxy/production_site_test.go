//go:build torture

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// site is a production-like installation, set up with PostgreSQL's own programs as the manual
// describes. Every server and proxy has its own IP address, the default ports and its own
// configuration file.
type site struct {
	dir            string
	bin            string              // directory of PostgreSQL's programs
	program        string              // path of a copy of lsnproxy that the servers' user can run
	network        string              // address prefix of the form 127.x.y
	separateConfig bool                // configuration files are outside the data directory, as on Debian
	account        *syscall.Credential // the user that runs the servers; nil means the current user
	servers        []*server
	proxies        *demo.Fleet
	cleanup        func()
}

const (
	siteServers = 4
	siteProxies = 3
)

// failoverSettings are the values of failover.mode and failover.durability.
type failoverSettings struct{ mode, durability string }

// startSite creates and starts the servers and proxies of a site.
func startSite(t *testing.T, o failoverSettings, separateConfig bool) *site {
	t.Helper()
	s := &site{separateConfig: separateConfig}
	var err error
	s.bin, err = pgcluster.FindBinaries("")
	pgtest.Must(t, err)
	s.dir, err = os.MkdirTemp("", "lsnproxy-production-")
	pgtest.Must(t, err)
	s.startCleanupProcess(t)
	pgtest.Must(t, errors.Join(s.findAccount(), s.chown(s.dir), os.Chmod(s.dir, 0o755), s.findNetwork(), s.installBinary()))
	for i := range siteServers {
		name := fmt.Sprintf("n%d", i+1)
		n := &server{site: s, name: name, address: fmt.Sprintf("%s.%d", s.network, i+1), data: filepath.Join(s.dir, name)}
		n.config = n.data
		if s.separateConfig {
			n.config = filepath.Join(s.dir, "etc", name)
		}
		s.servers = append(s.servers, n)
	}
	ctx := t.Context()
	first := s.servers[0]
	pgtest.Must(t, first.initLeader(ctx))
	for _, n := range s.servers[1:] {
		pgtest.Must(t, n.initFollower(ctx, first))
	}
	pgtest.Must(t, s.startProxies(ctx, o))
	pgtest.Must(t, s.awaitHealthy(ctx))
	return s
}

// awaitHealthy waits until every proxy has a write lease and finds every follower usable.
func (s *site) awaitHealthy(ctx context.Context) error {
	return retryUntil(ctx, 2**stepTimeout, func(ctx context.Context) error { return s.proxies.CheckReady(ctx, len(s.servers)-1) })
}

// startCleanupProcess starts a shell that kills all processes in the site's directory and removes
// the directory, when close is called or the test process dies.
func (s *site) startCleanupProcess(t *testing.T) {
	r, w, err := os.Pipe()
	pgtest.Must(t, err)
	defer r.Close()
	guard := exec.Command("/bin/sh", "-c", `trap '' HUP INT TERM; read -r word
left() { ls -l /proc/[0-9]*/cwd 2>/dev/null | sed -n "s|.*/proc/\([0-9]*\)/cwd -> $1/.*|\1|p"; }
signal=QUIT; try=0
while pids=$(left "$1"); [ "$pids" ]; do
	kill -$signal $pids; kill -CONT $pids
	try=$((try + 1)); [ $try -gt 50 ] && signal=KILL
	sleep 0.2
done 2>/dev/null
for lock in "$1"/*/postmaster.pid; do
	segment=$(sed -n '7s/^ *[0-9]* *\([0-9]*\) *$/\1/p' "$lock" 2>/dev/null)
	[ "$segment" ] && ipcrm -m "$segment" 2>/dev/null # shared memory of a killed server
done
rm -rf -- "$1"`, "guard", s.dir)
	guard.Stdin, guard.Dir, guard.SysProcAttr = r, "/", &syscall.SysProcAttr{Setsid: true}
	pgtest.Must(t, guard.Start())
	s.cleanup = func() {
		s.cleanup = func() {}
		_ = w.Close()
		_ = guard.Wait()
	}
	t.Cleanup(s.close)
}

// close stops all processes of the site and removes its files.
func (s *site) close() { s.cleanup() }

// findAccount selects the user that runs the servers, because PostgreSQL refuses to run as root.
func (s *site) findAccount() error {
	if os.Geteuid() != 0 {
		return nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return err
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	s.account = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return errors.Join(err1, err2)
}

func (s *site) chown(path string) error {
	if s.account == nil {
		return nil
	}
	return os.Chown(path, int(s.account.Uid), int(s.account.Gid))
}

// findNetwork picks a range of loopback addresses that is not in use.
func (s *site) findNetwork() error {
	for range 100 {
		s.network = fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), rand.IntN(256))
		l, err := net.Listen("tcp", s.network+".1:5432")
		if err == nil {
			return l.Close()
		}
	}
	return errors.New("no address is free")
}

// installBinary puts lsnproxy and a password file where the servers' user can read them.
func (s *site) installBinary() error {
	found, err := exec.LookPath("lsnproxy")
	if err != nil {
		return err
	}
	binary, err := os.ReadFile(found)
	if err != nil {
		return err
	}
	s.program = filepath.Join(s.dir, "bin", "lsnproxy")
	passwords := filepath.Join(s.dir, ".pgpass") // s.dir is that user's HOME
	return errors.Join(os.Mkdir(filepath.Dir(s.program), 0o755), os.WriteFile(s.program, binary, 0o755),
		os.WriteFile(passwords, []byte("*:*:*:*:secret\n"), 0o600), s.chown(passwords))
}

// runProgram runs a program as the servers' user and returns its output.
func (s *site) runProgram(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + s.bin + ":/usr/bin:/bin", "LC_ALL=C", "HOME=" + s.dir}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.account}
	// Write the output to a file. A server that the program starts would keep a pipe open forever.
	file, err := os.CreateTemp(s.dir, "said-")
	if err != nil {
		return "", err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	cmd.Stdout, cmd.Stderr = file, file
	err = cmd.Run()
	output, _ := os.ReadFile(file.Name())
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", filepath.Base(program), err, strings.TrimSpace(string(output)))
	}
	return string(output), err
}

// proxyConfigTemplate is each proxy's configuration file, with only the settings that the manual
// requires.
const proxyConfigTemplate = `nodes: [%[1]s]
listen: %[2]s:6432
http: %[2]s:9432
monitor: {user: lsnproxy, password: secret}
users:
  - {name: app, password: secret}
cluster:
  id: %[3]s
  bind: %[2]s:7946
  join: [%[4]s]
  voters: [%[5]s]
  key_file: %[6]s/cluster.key
  data: %[6]s/%[3]s
failover:
  mode: %[7]s
  durability: %[8]s
  limit: {count: 0} # the test fails over many times in a row
`

func (s *site) startProxies(ctx context.Context, o failoverSettings) error {
	var nodes, ids, gossip []string
	for _, n := range s.servers {
		nodes = append(nodes, n.nodeAddress())
	}
	s.proxies = &demo.Fleet{Program: s.program, Dir: filepath.Join(s.dir, "proxies")}
	for i := range siteProxies {
		address := fmt.Sprintf("%s.%d", s.network, 11+i)
		m := &demo.Member{ID: fmt.Sprintf("p%d", i+1), ClientAddr: address + ":6432", HTTPAddr: address + ":9432"}
		m.LogFile = filepath.Join(s.proxies.Dir, m.ID+".log")
		m.Args = []string{"serve", "--config", filepath.Join(s.proxies.Dir, m.ID+".yaml")}
		s.proxies.Members = append(s.proxies.Members, m)
		ids, gossip = append(ids, m.ID), append(gossip, address+":7946")
	}
	err := os.Mkdir(s.proxies.Dir, 0o755)
	if err == nil {
		err = exec.CommandContext(ctx, "sh", "-c", `head -c 32 /dev/urandom | base64 >"$0"`, filepath.Join(s.proxies.Dir, "cluster.key")).Run()
	}
	for _, m := range s.proxies.Members {
		host, _, _ := net.SplitHostPort(m.ClientAddr)
		text := fmt.Sprintf(proxyConfigTemplate, strings.Join(nodes, ", "), host, m.ID, strings.Join(gossip, ", "), strings.Join(ids, ", "), s.proxies.Dir, o.mode, o.durability)
		err = errors.Join(err, os.Mkdir(filepath.Join(s.proxies.Dir, m.ID), 0o755), os.WriteFile(m.Args[2], []byte(text), 0o600))
		if err == nil {
			err = s.proxies.StartMember(m)
		}
	}
	return err
}

// serverAt returns the server with this node address, or nil.
func (s *site) serverAt(node string) *server {
	for _, n := range s.servers {
		if n.nodeAddress() == node {
			return n
		}
	}
	return nil
}

// serversExcept returns all servers that are not in except.
func (s *site) serversExcept(except ...*server) (all []*server) {
	for _, n := range s.servers {
		if !containsServer(except, n) {
			all = append(all, n)
		}
	}
	return all
}

// retryUntil calls f until it succeeds or limit has passed, and returns the last error.
func retryUntil(ctx context.Context, limit time.Duration, f func(context.Context) error) error {
	for end := time.Now().Add(limit); ; time.Sleep(100 * time.Millisecond) {
		try, cancel := context.WithTimeout(ctx, 20*time.Second)
		err := f(try)
		cancel()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
	}
}
