//go:build patroni

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// patroniCluster is three servers managed by Patroni, with an etcd.
type patroniCluster struct {
	t     *testing.T
	dir   string
	etcd  string
	nodes []*patroniNode
}

type patroniNode struct {
	name, postgres, rest string // the node's name, PostgreSQL address and REST API address
	config, data         string
	agent                *exec.Cmd
}

// TestPatroni runs a proxy in observe mode while sessions write and read. Patroni performs
// switchovers and then replaces a killed leader. Run the tests in this file with `make patroni`,
// which installs Patroni and etcd.
func TestPatroni(t *testing.T) {
	h := startPatroni(t)
	s := config.Source{Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "leader_wait=30s", "monitor.timeout=1s", "failover.timeout=1s"}}
	for _, n := range h.nodes {
		s.Nodes = append(s.Nodes, n.postgres)
	}
	c := mustLoad(t, s)
	for _, n := range h.nodes {
		c.Failover.Patroni = append(c.Failover.Patroni, config.PatroniAgent{Node: n.postgres, URL: "http://" + n.rest})
	}
	p, err := proxy.Start(c, proxy.Options{Log: config.NewLogger(c.Log, slog.LevelWarn, testWriter{t})})
	pgtest.Must(t, err)
	defer p.Close(5 * time.Second)
	proxytest.WaitReady(t, p.HTTPAddr().String(), 200, "usable followers: 2 of 2")
	r, err := history.Run(t.Context(), history.Options{
		Addresses: []string{p.ClientAddr().String()}, Sessions: 24, Duration: 90 * time.Second, Pause: 5 * time.Millisecond,
		NodeQuery: "SHOW lsnproxy.node", Timeout: 40 * time.Second, EndsSession: []string{"LS001", "LS003"},
		InjectFaults: func(ctx context.Context) error { return h.switchOverAndKill(ctx, p) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%v", r)
	if !r.Satisfies(history.Written, history.Session) {
		t.Errorf("violations: %v", r.Violations)
	}
	for code, n := range r.Errors {
		switch code {
		case "08006", "08007", "57P01", "LS001", "LS003": // connection lost, outcome unknown, or write lost
		default:
			t.Errorf("%d times %s: %s", n, code, r.ErrorExamples[code])
		}
	}
}

// TestPatroniPause checks that no client transaction fails during three runs of `lsnproxy pause --
// patronictl switchover`.
func TestPatroniPause(t *testing.T) {
	h := startPatroni(t)
	args := []string{"serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"}
	for _, n := range h.nodes {
		args = append(args, "--node", n.postgres)
	}
	p := startLsnproxy(t, args...)
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, httpAddr := m[1], m[2]
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 2 of 2")
	bin, err := pgcluster.FindBinaries("")
	pgtest.Must(t, err)
	stop := startPgbenchLoop(t, filepath.Join(bin, "pgbench"), clients, 16)
	for range 3 {
		out, err := exec.Command("lsnproxy", "pause", "--http", httpAddr, "--", "patronictl", "-c", h.nodes[0].config, "switchover", "--force", "lsnproxy").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		t.Logf("%s", out)
		pgtest.Eventually(t, "two replicas follow", h.isHealthy)
	}
	t.Logf("%d transactions", stop())
}

// switchOverAndKill makes Patroni switch over three times, then kills the leader and restarts it.
func (h *patroniCluster) switchOverAndKill(ctx context.Context, p *proxy.Proxy) error {
	sleepContext(ctx, 5*time.Second)
	for range 3 {
		v := p.View()
		if v.Leader < 0 {
			return fmt.Errorf("no leader before a switchover")
		}
		from, to := h.nodes[v.Leader], h.nodes[(v.Leader+1)%3]
		if out, err := h.runPatronictl("switchover", "--leader", from.name, "--candidate", to.name, "--force", "lsnproxy"); err != nil {
			return fmt.Errorf("switchover: %w: %s", err, out)
		}
		h.t.Logf("switched over from %s to %s", from.name, to.name)
		sleepContext(ctx, 10*time.Second)
	}
	v := p.View()
	if v.Leader < 0 {
		return fmt.Errorf("no leader to kill")
	}
	n := h.nodes[v.Leader]
	h.t.Logf("killing %s", n.name)
	_ = n.agent.Process.Kill() // otherwise Patroni would restart the server
	if err := n.killServer(); err != nil {
		return err
	}
	sleepContext(ctx, 20*time.Second)
	h.startProgram(n.name, n.agent.SysProcAttr, "patroni", n.config) // the server comes back as a follower
	sleepContext(ctx, 15*time.Second)
	return nil
}

func (n *patroniNode) killServer() error {
	text, err := os.ReadFile(filepath.Join(n.data, "postmaster.pid"))
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.SplitN(string(text), "\n", 2)[0])
	if err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGKILL)
}

func (h *patroniCluster) runPatronictl(args ...string) (string, error) {
	out, err := exec.Command("patronictl", append([]string{"-c", h.nodes[0].config}, args...)...).CombinedOutput()
	return string(out), err
}

// startPatroni starts etcd and three nodes as an unprivileged user, and waits until there is a
// leader with two followers.
func startPatroni(t *testing.T) *patroniCluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "lsnproxy-patroni-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	h := &patroniCluster{t: t, dir: dir, etcd: ports.NextAddress()}
	who, err := user.Lookup("postgres")
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(who.Uid)
	gid, _ := strconv.Atoi(who.Gid)
	if err := os.Chown(dir, uid, gid); err != nil {
		t.Fatal(err)
	}
	as := &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, Setpgid: true}
	peer := ports.NextAddress()
	h.startProgram("etcd", as, "etcd", "--data-dir", filepath.Join(dir, "etcd"), "--enable-v2",
		"--listen-client-urls", "http://"+h.etcd, "--advertise-client-urls", "http://"+h.etcd,
		"--listen-peer-urls", "http://"+peer, "--initial-advertise-peer-urls", "http://"+peer,
		"--initial-cluster", "default=http://"+peer)
	bin, err := pgcluster.FindBinaries("")
	pgtest.Must(t, err)
	for i := range 3 {
		n := &patroniNode{name: fmt.Sprintf("n%d", i), postgres: ports.NextAddress(), rest: ports.NextAddress()}
		n.config, n.data = filepath.Join(dir, n.name+".json"), filepath.Join(dir, n.name)
		text, err := json.Marshal(h.nodeConfig(n, bin))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(n.config, text, 0o644); err != nil { // YAML is a superset of JSON
			t.Fatal(err)
		}
		n.agent = h.startProgram(n.name, as, "patroni", n.config)
		h.nodes = append(h.nodes, n)
	}
	for end := time.Now().Add(90 * time.Second); !h.isHealthy(); sleepContext(t.Context(), 100*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("there is no leader with two streaming replicas")
		}
	}
	return h
}

// isHealthy reports whether Patroni lists one leader and two followers.
func (h *patroniCluster) isHealthy() bool {
	out, _ := h.runPatronictl("list", "-f", "json", "lsnproxy")
	var members []struct{ Role, State string }
	_ = json.Unmarshal([]byte(out), &members)
	leads, follows := 0, 0
	for _, m := range members {
		switch {
		case m.Role == "Leader" && m.State == "running":
			leads++
		case m.Role == "Replica" && (m.State == "running" || m.State == "streaming"):
			follows++
		}
	}
	return leads == 1 && follows == 2
}

// sleepContext waits for d or until ctx ends.
func sleepContext(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// testWriter sends log output to the test's log.
type testWriter struct{ t *testing.T }

func (w testWriter) Write(text []byte) (int, error) {
	w.t.Log(strings.TrimSpace(string(text)))
	return len(text), nil
}

func (h *patroniCluster) nodeConfig(n *patroniNode, bin string) any {
	type object = map[string]any
	login := object{"username": "postgres"}
	return object{
		"scope": "lsnproxy", "name": n.name,
		"restapi": object{"listen": n.rest, "connect_address": n.rest},
		"etcd3":   object{"host": h.etcd},
		"bootstrap": object{
			"dcs": object{
				"ttl": 10, "loop_wait": 1, "retry_timeout": 3, "maximum_lag_on_failover": 1 << 20,
				"postgresql": object{"use_pg_rewind": true, "use_slots": true},
			},
			"initdb": []any{"data-checksums", object{"auth": "trust"}, object{"encoding": "UTF8"}},
		},
		"postgresql": object{
			"listen": n.postgres, "connect_address": n.postgres, "data_dir": n.data, "bin_dir": bin,
			"authentication": object{"superuser": login, "replication": login, "rewind": login},
			"pg_hba":         []string{"local all all trust", "host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"},
			"parameters":     object{"unix_socket_directories": h.dir, "fsync": "off", "max_connections": 200},
		},
	}
}

// startProgram starts a program that runs until the test ends. Its output is logged if the test
// fails.
func (h *patroniCluster) startProgram(name string, as *syscall.SysProcAttr, program string, args ...string) *exec.Cmd {
	h.t.Helper()
	cmd := exec.Command(program, args...)
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr, cmd.Dir = &log, &log, as, h.dir
	cmd.Env = append(os.Environ(), "HOME="+h.dir)
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGCONT)
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		time.AfterFunc(10*time.Second, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
		_ = cmd.Wait()
		if h.t.Failed() {
			text := log.Bytes()
			h.t.Logf("%s:\n%s", name, text[max(0, len(text)-1500):])
		}
	})
	return cmd
}
