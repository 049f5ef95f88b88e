// Package proxy runs lsnproxy processes for a benchmark, and reads their state.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Proxy is a running lsnproxy.
type Proxy struct {
	*process.Process
	Address string // where clients connect
	HTTP    string // where the metrics are

	// URL is the connection string that AwaitMode uses. Change it if the proxy
	// requires TLS or a password.
	URL string
}

// Start runs the given lsnproxy program in front of all servers of the cluster, with the default
// configuration plus args. It returns when the proxy can use every server.
func Start(ctx context.Context, c *pgcluster.Cluster, log, program string, args ...string) (*Proxy, error) {
	p := &Proxy{Address: ports.NextAddress(), HTTP: ports.NextAddress()}
	p.URL = "postgres://postgres@" + p.Address + "/postgres?sslmode=disable"
	all := []string{"serve", "--listen", p.Address, "--http", p.HTTP}
	for _, n := range c.Nodes() {
		all = append(all, "--node", n.ServerAddr())
	}
	cmd := exec.Command(program, append(all, args...)...)
	// LSNPROXY_* variables would change the configuration.
	for _, variable := range cmd.Environ() {
		if !strings.HasPrefix(variable, "LSNPROXY_") || strings.HasPrefix(variable, "LSNPROXY_PANIC_FILE=") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	var err error
	if p.Process, err = process.Start(cmd, nil, log); err != nil {
		return nil, err
	}
	if err := p.retry(ctx, func(ctx context.Context) error { return p.checkServers(ctx, len(c.Nodes())) }); err != nil {
		p.Stop()
		return nil, fmt.Errorf("lsnproxy is not ready: %w", err)
	}
	return p, nil
}

// retry calls check until it succeeds, the proxy ends or a timeout passes.
func (p *Proxy) retry(ctx context.Context, check func(context.Context) error) error {
	deadline := time.Now().Add(30 * time.Second)
	ctx, cancel := context.WithDeadline(ctx, deadline.Add(5*time.Second))
	defer cancel()
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if !p.Running() || ctx.Err() != nil || time.Now().After(deadline) {
			return fmt.Errorf("%w; its log ends with:\n%s", err, p.LogTail())
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (p *Proxy) checkServers(ctx context.Context, want int) error {
	states, err := p.ReadMetric(ctx, "lsnproxy_node_state")
	if err != nil {
		return err
	}
	usable := 0
	for _, s := range states {
		if s.Labels["state"] == "usable" && s.Value == 1 {
			usable++
		}
	}
	if usable != want {
		return fmt.Errorf("%d of %d servers are usable", usable, want)
	}
	return nil
}

// AwaitMode waits until a proxy at level auto reports the expected mode: the only proxy of its
// cluster if alone is true, otherwise one of several. The two modes have different costs, and a
// proxy needs a few seconds to detect that it is alone. At any other level AwaitMode returns at
// once. It returns the level as SHOW lsnproxy.route describes it.
func (p *Proxy) AwaitMode(ctx context.Context, alone bool) (level string, err error) {
	err = p.retry(ctx, func(ctx context.Context) error {
		var err error
		if level, err = p.readLevel(ctx); err != nil {
			return err
		}
		return checkMode(level, alone)
	})
	return level, err
}

func checkMode(level string, wantAlone bool) error {
	want := "a new sample of the leader"
	if wantAlone {
		want = "this proxy is alone"
	}
	if strings.HasPrefix(level, "auto") && !strings.HasSuffix(level, want) {
		return fmt.Errorf("the proxy reports level %q, want one that ends with %q", level, want)
	}
	return nil
}

func (p *Proxy) readLevel(ctx context.Context) (string, error) {
	conn, err := pgconn.Connect(ctx, p.URL)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	if err := conn.Exec(ctx, "SELECT 1 + 1").Close(); err != nil {
		return "", err
	}
	results, err := conn.Exec(ctx, "SHOW lsnproxy.route").ReadAll()
	if err != nil {
		return "", err
	}
	for _, row := range results[0].Rows {
		for line := range strings.Lines(string(row[0])) {
			if level, found := strings.CutPrefix(line, "level: "); found {
				return strings.TrimSpace(level), nil
			}
		}
	}
	return "", errors.New("SHOW lsnproxy.route reports no level")
}

// Sample is one value of a metric.
type Sample struct {
	Labels map[string]string
	Value  float64
}

// ReadMetric returns the samples of a metric that has labels.
func (p *Proxy) ReadMetric(ctx context.Context, name string) ([]Sample, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.HTTP+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, errors.New("/metrics: " + response.Status)
	}
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	return parseMetric(string(text), name)
}

var labelPattern = regexp.MustCompile(`(\w+)="((?:[^"\\]|\\.)*)"`)

func parseMetric(text, name string) ([]Sample, error) {
	var samples []Sample
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, name+"{") {
			continue
		}
		value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, '}')+1:]), 64)
		if err != nil {
			return nil, fmt.Errorf("/metrics: %q: %w", line, err)
		}
		s := Sample{Labels: make(map[string]string), Value: value}
		for _, match := range labelPattern.FindAllStringSubmatch(line, -1) {
			s.Labels[match[1]] = match[2]
		}
		samples = append(samples, s)
	}
	return samples, nil
}

// Group is all the proxies of one cluster. They are not configured to know each other.
type Group []*Proxy

// StartGroup starts n proxies with their logs in logDir, and waits until each has detected whether
// it is the only proxy.
func StartGroup(ctx context.Context, c *pgcluster.Cluster, n int, logDir, program string, args ...string) (Group, error) {
	var g Group
	for i := range n {
		p, err := Start(ctx, c, filepath.Join(logDir, fmt.Sprintf("lsnproxy-%d-of-%d.log", i+1, n)), program, args...)
		if err != nil {
			g.Stop()
			return nil, err
		}
		g = append(g, p)
	}
	if _, err := g.AwaitMode(ctx); err != nil {
		g.Stop()
		return nil, err
	}
	return g, nil
}

// AwaitMode calls Proxy.AwaitMode for each proxy, with the mode that the size of the
// group implies.
func (g Group) AwaitMode(ctx context.Context) (level string, err error) {
	for _, p := range g {
		if level, err = p.AwaitMode(ctx, len(g) == 1); err != nil {
			return "", err
		}
	}
	return level, nil
}

// Addresses returns the client addresses of the proxies.
func (g Group) Addresses() []string {
	var addresses []string
	for _, p := range g {
		addresses = append(addresses, p.Address)
	}
	return addresses
}

// Stop ends all proxies.
func (g Group) Stop() {
	for _, p := range g {
		p.Stop()
	}
}
