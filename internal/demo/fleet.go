package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Fleet is a cluster of proxies that run as separate processes and elect a coordinator.
type Fleet struct {
	Program string // path of the lsnproxy executable
	Dir     string // holds the proxies' files and is their working directory
	Members []*Member
}

// Member is one proxy process of a Fleet.
type Member struct {
	ID, ClientAddr, HTTPAddr string
	LogFile                  string          // path of the proxy's log
	Host                     *pgcluster.Host // simulated host of the process; nil means the local host
	Args                     []string
	Cmd                      *exec.Cmd
	Exited                   chan struct{}
}

// StartFleet starts n proxies in front of c.Nodes. The first listens on the addresses in c, and the
// others on free ports. If hosts is not nil, each proxy runs on its own host instead. dir is
// emptied first and holds the proxies' files.
func StartFleet(program, dir string, c config.Config, set []string, n int, hosts []*pgcluster.Host) (f *Fleet, err error) {
	f = &Fleet{Program: program, Dir: dir}
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.Stop()
		}
	}()
	gossip := make([]string, n)
	ids := make([]string, n)
	for i := range n {
		ids[i] = fmt.Sprintf("proxy%d", i+1)
		if hosts != nil {
			gossip[i] = net.JoinHostPort(hosts[i].Address, "7946")
		} else {
			gossip[i] = ports.NextAddress()
		}
	}
	for i := range n {
		m := &Member{ID: ids[i], ClientAddr: c.Listen, HTTPAddr: c.HTTP}
		if hosts != nil {
			m.Host = hosts[i]
			m.ClientAddr, m.HTTPAddr = net.JoinHostPort(m.Host.Address, "6432"), net.JoinHostPort(m.Host.Address, "9432")
		}
		for _, address := range []*string{&m.ClientAddr, &m.HTTPAddr} {
			if hosts == nil && i > 0 || strings.HasSuffix(*address, ":0") || *address == "" {
				*address = ports.NextAddress()
			}
		}
		m.Args = serveArgs(m, dir, set)
		if err = f.writeConfig(m, map[string]any{
			"nodes": c.Nodes, "listen": m.ClientAddr, "http": m.HTTPAddr, "console": map[string]any{"users": append([]string{}, c.Console.Users...)},
			"cluster": map[string]any{"id": m.ID, "bind": gossip[i], "join": gossip, "voters": ids, "data": filepath.Join(f.Dir, m.ID)},
		}); err != nil {
			return f, err
		}
		if err = f.StartMember(m); err != nil {
			return f, err
		}
		f.Members = append(f.Members, m)
	}
	return f, nil
}

// serveArgs returns the command-line arguments of one proxy.
func serveArgs(m *Member, dir string, set []string) []string {
	args := []string{"serve", "--config", filepath.Join(dir, m.ID+".yaml")}
	for _, s := range set {
		// Skip the keys listen and http, which differ per proxy and are already in each proxy's
		// configuration file.
		if key, _, _ := strings.Cut(s, "="); key != "listen" && key != "http" {
			args = append(args, "--set", s)
		}
	}
	return args
}

// writeConfig writes one proxy's configuration file as JSON, which is valid YAML.
func (f *Fleet) writeConfig(m *Member, configuration map[string]any) error {
	m.LogFile = filepath.Join(f.Dir, m.ID+".log")
	text, err := json.Marshal(configuration)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(f.Dir, m.ID+".yaml"), text, 0o600)
}

// StartMember starts one proxy.
func (f *Fleet) StartMember(m *Member) error {
	log, err := os.OpenFile(m.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	m.Exited = make(chan struct{})
	m.Cmd = exec.Command(f.Program, m.Args...)
	m.Cmd.Dir = f.Dir
	m.Cmd.Stdout, m.Cmd.Stderr = log, log
	// The proxy gets its own session, so that Ctrl-C in the terminal reaches only this process, and
	// is killed if this process dies. Pdeathsig fires when the starting thread exits, but the Go
	// runtime keeps its threads.
	m.Cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	start := m.Cmd.Start
	if m.Host != nil {
		start = func() error { return m.Host.Start(m.Cmd) }
	}
	if err := start(); err != nil {
		return err
	}
	// The goroutine ends when the process exits. Stop waits for that.
	go func(cmd *exec.Cmd, ended chan struct{}) {
		_ = cmd.Wait() // the proxy's log shows why it exited
		close(ended)
	}(m.Cmd, m.Exited)
	return nil
}

// Stop stops the proxies and removes their files.
func (f *Fleet) Stop() {
	for _, m := range f.Members {
		_ = m.Cmd.Process.Signal(syscall.SIGTERM) // the process may have exited already
	}
	deadline := time.After(3 * time.Second)
	for _, m := range f.Members {
		select {
		case <-m.Exited:
		case <-deadline:
			_ = m.Cmd.Process.Kill()
			<-m.Exited
		}
	}
	_ = os.RemoveAll(f.Dir) // leftover files are harmless
}

// Status fetches the proxy's status over HTTP.
func (m *Member) Status(ctx context.Context) (s admin.Status, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.HTTPAddr+"/status", nil)
	if err != nil {
		return s, err
	}
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return s, err
	}
	defer response.Body.Close()
	return s, json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(&s)
}

// Status returns the status of the first proxy that responds and has a quorum.
func (f *Fleet) Status(ctx context.Context) (admin.Status, error) {
	for _, m := range f.Members {
		s, err := m.Status(ctx)
		if err == nil && s.Cluster != nil && s.Cluster.Quorum {
			return s, nil
		}
	}
	return admin.Status{}, errors.New("no proxy can reach a coordinator")
}

// CheckReady returns nil if every proxy holds a write lease, has the given number of usable
// followers and is no longer connecting its WAL stream.
func (f *Fleet) CheckReady(ctx context.Context, followers int) error {
	for _, m := range f.Members {
		select {
		case <-m.Exited:
			log, _ := os.ReadFile(m.LogFile)
			return &fatalError{fmt.Errorf("%s has exited:\n%s", m.ID, log)}
		default:
		}
		s, err := m.Status(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", m.ID, err)
		}
		usable := 0
		for _, n := range s.Nodes {
			if !n.Leader && n.State == "usable" {
				usable++
			}
		}
		if s.Cluster == nil || s.Cluster.Lease.Seconds == 0 || usable < followers {
			return fmt.Errorf("%s: %d of %d followers usable, %+v", m.ID, usable, followers, s.Cluster)
		}
		if s.Reads != nil && s.Reads.Stream.State == string(walstream.Connecting) {
			return fmt.Errorf("%s: the WAL stream is not connected: %s", m.ID, s.Reads.Stream.Why)
		}
	}
	return nil
}

// fatalError is an error that makes further waiting pointless.
type fatalError struct{ error }
