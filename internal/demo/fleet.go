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

// Fleet is several proxies, each a process of its own, that elect a coordinator.
type Fleet struct {
	Program string // what they run
	Dir     string // of their files; their working folder, too
	Members []*Member
}

type Member struct {
	ID, ClientAddr, HTTPAddr string
	LogFile                  string          // file
	Host                     *pgcluster.Host // where it runs; nil: here
	Args                     []string
	Cmd                      *exec.Cmd
	Exited                   chan struct{}
}

// StartFleet starts n proxies in front of c.Nodes. The first one listens where c says,
// the others on ports that are free now; or each on a host of its own, if hosts are given.
// Their files are in a folder of their own, which is made anew.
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

// serveArgs are those of one proxy's command.
func serveArgs(m *Member, dir string, set []string) []string {
	args := []string{"serve", "--config", filepath.Join(dir, m.ID+".yaml")}
	for _, s := range set {
		// They have been heeded already, where each proxy has its own.
		if key, _, _ := strings.Cut(s, "="); key != "listen" && key != "http" {
			args = append(args, "--set", s)
		}
	}
	return args
}

// writeConfig writes one proxy's configuration. JSON is YAML, too.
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
	// In a session of its own, so that an interrupt from the terminal does not reach it
	// before us, and killed if we are. The signal comes when the thread that started it
	// ends; the runtime keeps its threads.
	m.Cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	start := m.Cmd.Start
	if m.Host != nil {
		start = func() error { return m.Host.Start(m.Cmd) }
	}
	if err := start(); err != nil {
		return err
	}
	// Ends with the process, which stop ends and waits for.
	go func(cmd *exec.Cmd, ended chan struct{}) {
		_ = cmd.Wait() // how it ended is in its log
		close(ended)
	}(m.Cmd, m.Exited)
	return nil
}

// Stop ends the proxies and removes their files.
func (f *Fleet) Stop() {
	for _, m := range f.Members {
		_ = m.Cmd.Process.Signal(syscall.SIGTERM) // it may have ended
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
	_ = os.RemoveAll(f.Dir) // whose parent is removed next, or kept
}

// Status asks one proxy.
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

// Status is what the first proxy that answers and has a coordinator knows.
func (f *Fleet) Status(ctx context.Context) (admin.Status, error) {
	for _, m := range f.Members {
		s, err := m.Status(ctx)
		if err == nil && s.Cluster != nil && s.Cluster.Quorum {
			return s, nil
		}
	}
	return admin.Status{}, errors.New("no proxy is in touch with a coordinator")
}

// CheckReady reports whether every proxy may write and sees all the followers.
func (f *Fleet) CheckReady(ctx context.Context, followers int) error {
	for _, m := range f.Members {
		select {
		case <-m.Exited:
			log, _ := os.ReadFile(m.LogFile)
			return &fatalError{fmt.Errorf("%s has ended:\n%s", m.ID, log)}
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

// fatalError is an error that waiting does not mend.
type fatalError struct{ error }
