package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Cell is one benchmark case: a workload, a query protocol and a number of concurrent clients.
type Cell struct {
	Workload string // one of Workloads
	Mode     string // pgbench -M: simple, extended or prepared
	Clients  int
}

// Measurement is the result that the load generator reports for one run.
type Measurement struct {
	Transactions int64
	TPS          float64       // excludes the initial connection time
	Latency      time.Duration // average per transaction
	Stale        int64         `json:",omitempty"` // transactions whose read missed their own write

	// Latency percentiles, measured from each transaction's scheduled start. They are set only for
	// fixed-rate runs.
	P50, P99, P999 time.Duration `json:",omitempty"`
}

// pgbench holds the path and settings of the load generator.
type pgbench struct {
	program  string
	jobs     int // threads, at most one per client
	seconds  int
	accounts int // rows of pgbench_accounts
	rate     int // transactions per second; 0 means unlimited, without percentiles
}

// findPgbench returns the path of pgbench. It prefers the one shipped with the server, so it
// searches the directory of postgres, then that of its symbolic link's target, then PATH.
func findPgbench(postgres string) (string, error) {
	places := []string{filepath.Join(filepath.Dir(postgres), "pgbench")}
	if real, err := filepath.EvalSymlinks(postgres); err == nil {
		places = append(places, filepath.Join(filepath.Dir(real), "pgbench"))
	}
	for _, place := range append(places, "pgbench") {
		if path, err := exec.LookPath(place); err == nil {
			return path, nil
		}
	}
	return "", errors.New("pgbench not found: run apt-get install postgresql (or dnf install postgresql-contrib)")
}

// newCommand returns a pgbench command with a minimal environment, so that PG* variables cannot
// redirect it and the locale cannot translate its output.
func (p pgbench) newCommand(ctx context.Context, address string, args ...string) (*exec.Cmd, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	args = append([]string{"--host", host, "--port", port, "--username", "postgres"}, args...)
	cmd := exec.CommandContext(ctx, p.program, append(args, "postgres")...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	return cmd, nil
}

// createTables creates pgbench's tables with scale times 100,000 accounts.
func (p pgbench) createTables(ctx context.Context, address string, scale int) error {
	cmd, err := p.newCommand(ctx, address, "--initialize", "--quiet", "--scale", strconv.Itoa(scale))
	if err != nil {
		return err
	}
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pgbench --initialize: %w\n%s", err, output)
	}
	return nil
}

// runWorkload runs the load of one benchmark case against the system s for p.seconds. It calls the
// callback periodically while the load runs.
func (p pgbench) runWorkload(ctx context.Context, s *system, c Cell, during func()) (Measurement, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(p.seconds)*time.Second+30*time.Second)
	defer cancel()
	w := findWorkload(c.Workload)
	if w.customTransaction != nil {
		return p.runCustomClients(ctx, s, c, during)
	}
	script, input := w.pgbenchArgs(p.accounts)
	args := append(slices.Clone(script),
		"--no-vacuum", "--protocol", c.Mode,
		"--client", strconv.Itoa(c.Clients), "--jobs", strconv.Itoa(min(p.jobs, c.Clients)),
		"--time", strconv.Itoa(p.seconds))
	var logs string
	if p.rate > 0 {
		var err error
		if logs, err = os.MkdirTemp("", "lsnproxy-bench-log-"); err != nil {
			return Measurement{}, err
		}
		defer os.RemoveAll(logs)
		args = append(args, "--rate", strconv.Itoa(p.rate), "--log", "--log-prefix", filepath.Join(logs, "log"))
	}
	cmd, err := p.newCommand(ctx, s.address, args...)
	if err != nil {
		return Measurement{}, err
	}
	cmd.Stdin = strings.NewReader(input)
	cmd.Env = append(cmd.Env, s.pgbenchEnv()...)
	if w.backgroundWrites {
		end, err := p.startBackgroundWriters(ctx, s)
		if err != nil {
			return Measurement{}, err
		}
		defer end()
	}
	m, err := runPgbench(cmd, during)
	if err == nil && p.rate > 0 {
		err = m.loadPercentiles(logs)
	}
	return m, err
}

// startBackgroundWriters starts four clients that together commit 200 times a second, until the
// returned function is called.
func (p pgbench) startBackgroundWriters(ctx context.Context, s *system) (end func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	cmd, err := p.newCommand(ctx, s.address, "--builtin", "simple-update", "--no-vacuum", "--client", "4", "--rate", "200", "--time", "3600")
	if err != nil {
		cancel()
		return nil, err
	}
	one := *s
	one.options = "" // the setting that Options.Vary compares applies only to the readers
	cmd.Env = append(cmd.Env, one.pgbenchEnv()...)
	if err := cmd.Start(); err != nil {
		cancel()
		return nil, err
	}
	return func() {
		cancel()
		_ = cmd.Wait() // always fails, because the process was killed
	}, nil
}

// pgbenchEnv returns the environment variables that pgbench needs to connect to s.
func (s *system) pgbenchEnv() []string {
	var env []string
	if s.options != "" {
		env = append(env, "PGOPTIONS="+s.options)
	}
	if s.tls {
		env = append(env, "PGSSLMODE=require")
	}
	if s.password != "" {
		env = append(env, "PGPASSWORD="+s.password)
	}
	return env
}

// runPgbench runs cmd and parses its report. It calls the callback periodically while pgbench runs.
func runPgbench(cmd *exec.Cmd, during func()) (Measurement, error) {
	var out, messages strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &messages
	if err := cmd.Start(); err != nil {
		return Measurement{}, err
	}
	var ended error
	done := make(chan struct{})
	go func() { // ends when pgbench exits, at the latest at its timeout
		ended = cmd.Wait()
		close(done)
	}()
	pollUntilDone(done, during)
	m, err := Measurement{}, ended
	if err == nil {
		m, err = parsePgbenchReport(out.String())
	}
	if err != nil {
		return Measurement{}, fmt.Errorf("pgbench: %w\n%s%s", err, messages.String(), out.String())
	}
	return m, nil
}

// parsePgbenchReport parses the output of pgbench 10 to 18. Older versions print two rates; the one
// that excludes connection time is used. A failed transaction or an aborted client is an error,
// because the rate of such a run is meaningless.
func parsePgbenchReport(report string) (Measurement, error) {
	var m Measurement
	seen := make(map[string]bool)
	for line := range strings.Lines(report) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "Run was aborted") {
			return m, errors.New("the run was aborted")
		}
		key, value, found := strings.Cut(line, ":")
		if !found {
			key, value, found = strings.Cut(line, " = ")
		}
		if !found {
			continue
		}
		number, rest, _ := strings.Cut(strings.TrimSpace(value), " ")
		var err error
		switch key {
		case "number of transactions actually processed":
			number, _, _ = strings.Cut(number, "/") // with -t the format is processed/requested
			m.Transactions, err = strconv.ParseInt(number, 10, 64)
		case "number of failed transactions":
			var failed int64
			if failed, err = strconv.ParseInt(number, 10, 64); failed > 0 {
				err = fmt.Errorf("%d transactions failed", failed)
			}
		case "latency average":
			if rest != "ms" {
				return m, fmt.Errorf("%q: not in milliseconds", line)
			}
			var ms float64
			ms, err = strconv.ParseFloat(number, 64)
			m.Latency = time.Duration(ms * float64(time.Millisecond))
		case "tps":
			if strings.HasPrefix(rest, "(including connections") {
				continue
			}
			m.TPS, err = strconv.ParseFloat(number, 64)
		default:
			continue
		}
		if err != nil {
			return m, fmt.Errorf("%q: %w", line, err)
		}
		seen[key] = true
	}
	for _, key := range []string{"number of transactions actually processed", "latency average", "tps"} {
		if !seen[key] {
			return m, fmt.Errorf("the report has no line %q", key)
		}
	}
	if m.Transactions == 0 {
		return m, errors.New("no transaction was processed")
	}
	return m, nil
}
