package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// smallPool is the pool size of the second proxy. It is the minimum for two listening sessions and
// one session that notifies them.
const smallPool = 3

// smallProxy is a running lsnproxy process whose pool size is smallPool.
type smallProxy struct {
	port, http string
	process    *exec.Cmd
}

// startProxy starts a proxy in front of the servers and waits until it is ready.
func startProxy(ctx context.Context, program string, servers []string) (*smallProxy, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	s := &smallProxy{port: ports[0], http: net.JoinHostPort("127.0.0.1", ports[1])}
	args := []string{
		"serve", "--listen", net.JoinHostPort("127.0.0.1", s.port), "--set", "http=" + s.http,
		"--set", fmt.Sprint("pool.size=", smallPool), "--set", "log.level=warn",
	}
	if os.Getenv("PGSSLMODE") != "" {
		args = append(args, secureProxyArgs(servers[0])...)
	}
	for _, text := range servers {
		u, err := url.Parse(text)
		if err != nil {
			return nil, err
		}
		args = append(args, "--node", u.Host)
	}
	s.process = exec.Command(program, args...)
	s.process.Stderr = os.Stderr
	// Kill the proxy if this program dies. Pdeathsig is tied to the starting thread, which lives as
	// long as the program.
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.process.Start(); err != nil {
		return nil, err
	}
	if err := s.awaitFollowers(ctx); err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

// freePorts returns n TCP ports that were free at the time of the call.
func freePorts(n int) (ports []string, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		ports = append(ports, strconv.Itoa(l.Addr().(*net.TCPAddr).Port))
	}
	return ports, nil
}

// awaitFollowers waits up to 30 seconds until the proxy reports all followers as usable.
func (s *smallProxy) awaitFollowers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	want := len(strings.Fields(os.Getenv("LSNPROXY_FOLLOWERS")))
	for {
		if lines, err := readMetricLines(s.http, `lsnproxy_node_state{`, `role="follower",state="usable"} 1`); err == nil && len(lines) == want {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the proxy with a small pool is not ready: %w", ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (s *smallProxy) stop() {
	_ = s.process.Process.Signal(os.Interrupt)
	_ = s.process.Wait()
}

// countFollowerReads returns how many reads have run on followers, according to the metrics at
// addr. It returns 0 if addr is empty.
func countFollowerReads(addr string) (sum float64, err error) {
	if addr == "" {
		return 0, nil
	}
	lines, err := readMetricLines(addr, "lsnproxy_reads_total{", `role="follower"}`)
	for _, line := range lines {
		n, bad := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
		if bad != nil {
			return 0, bad
		}
		sum += n
	}
	return sum, err
}

// readMetricLines returns the lines of a proxy's /metrics that start with prefix and contain
// substring.
func readMetricLines(addr, prefix, substring string) (lines []string, err error) {
	response, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	all := bufio.NewScanner(response.Body)
	for all.Scan() {
		if line := all.Text(); strings.HasPrefix(line, prefix) && strings.Contains(line, substring) {
			lines = append(lines, line)
		}
	}
	return lines, all.Err()
}
