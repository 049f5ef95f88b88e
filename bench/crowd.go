package bench

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Crowd is a benchmark with many clients sharing few server connections. It measures the cost of a
// login, the memory of an idle client, and how fairly clients are served.
type Crowd struct {
	Options          // Pool is the pool size; Systems, Seconds, Followers, Progress and the paths also apply
	Many      int    // number of clients
	Processes int    // number of client processes; each has a file descriptor limit
	Program   string // executable that calls RunClients when started with -clients-of
}

// Served holds the results of the Crowd benchmark for one system.
type Served struct {
	System       string
	Clients      int
	Login        time.Duration // time until all clients were connected
	LoginCPU     time.Duration // the system's CPU time per login
	Churn        float64       // short sessions (connect, one query, disconnect) per second
	ChurnCPU     time.Duration // the system's CPU time per short session
	Before, Idle int64         // resident bytes without clients, and with all clients idle
	Queries      []uint32      // completed queries per client
	CPU          time.Duration // the system's CPU time per query
	Errors       int
	First        string // text of the first error
}

// String returns a one-line summary.
func (s Served) String() string {
	slices.Sort(s.Queries)
	at := func(part float64) uint32 { return s.Queries[int(part*float64(len(s.Queries)-1))] }
	return fmt.Sprintf("%s: %d clients logged in within %v (%v of CPU each), %d bytes per idle client; queries per client:"+
		" min %d, p1 %d, p50 %d, p99 %d, max %d (%v of CPU each); %.0f short sessions per second (%v of CPU each); %d errors %s",
		s.System, s.Clients, s.Login.Round(time.Millisecond), s.LoginCPU, (s.Idle-s.Before)/int64(s.Clients),
		at(0), at(0.01), at(0.5), at(0.99), at(1), s.CPU, s.Churn, s.ChurnCPU, s.Errors, s.First)
}

// Run measures each system in turn.
func (c Crowd) Run(ctx context.Context) ([]Served, error) {
	c.Workloads, c.Modes, c.Clients = []string{"select-only"}, []string{"simple"}, []int{c.Many}
	if err := c.findPrograms(); err != nil {
		return nil, err
	}
	cluster, err := pgcluster.Start(ctx, pgcluster.Options{Followers: c.Followers, PGBin: c.PGBin, Settings: map[string]string{"max_connections": fmt.Sprint(2*c.Pool + 100)}})
	if err != nil {
		return nil, err
	}
	defer cluster.Stop()
	if err := cluster.WaitStreaming(ctx); err != nil {
		return nil, err
	}
	l, err := startSystems(ctx, c.Options, clusters{shared: cluster, proxy: cluster})
	if err != nil {
		return nil, err
	}
	defer l.stop()
	var all []Served
	for _, s := range l.systems {
		if s.server == nil {
			continue
		}
		if err := s.awaitSoleProxy(ctx); err != nil {
			return all, err
		}
		served, err := c.measureSystem(ctx, s)
		if err != nil {
			return all, fmt.Errorf("%s: %w", s.name, err)
		}
		c.Progress(served.String())
		all = append(all, served)
	}
	return all, nil
}

// measureSystem measures one system, first with short sessions and then with persistent
// connections.
func (c Crowd) measureSystem(ctx context.Context, s *system) (Served, error) {
	served := Served{System: s.name, Clients: c.Many}
	err := c.measureCPU(s.server, &served.ChurnCPU, func() (int, error) { // runs first, so that it also fills the pool
		counts, err := c.runClientProcesses(ctx, s.address, "visit", nil)
		visits := served.addCounts(counts)
		served.Churn = float64(visits) / float64(c.Seconds)
		return visits, err
	})
	if err != nil {
		return served, err
	}
	served.Queries = nil
	if served.Before, err = s.server.Resident(); err != nil {
		return served, err
	}
	begun, before := time.Now(), process.Usage{}
	if before, err = s.server.Usage(); err != nil {
		return served, err
	}
	counts, err := c.runClientProcesses(ctx, s.address, "stay", func() error { // called when all clients are connected
		served.Login = time.Since(begun)
		after, err := s.server.Usage()
		if err != nil {
			return err
		}
		served.LoginCPU = (after.CPU - before.CPU) / time.Duration(c.Many)
		before = after
		served.Idle, err = s.server.Resident()
		return err
	})
	if err != nil {
		return served, err
	}
	after, err := s.server.Usage()
	if n := served.addCounts(counts); n > 0 {
		served.CPU = (after.CPU - before.CPU) / time.Duration(n)
	}
	return served, err
}

// measureCPU calls the run function, which returns a number of operations. It stores the CPU time
// that process p used per operation in *each.
func (c Crowd) measureCPU(p *process.Process, each *time.Duration, run func() (int, error)) error {
	before, err := p.Usage()
	if err != nil {
		return err
	}
	n, err := run()
	if err != nil {
		return err
	}
	after, err := p.Usage()
	*each = (after.CPU - before.CPU) / time.Duration(max(n, 1))
	return err
}

// addCounts merges the counts of the client processes into s and returns their total number of
// queries.
func (s *Served) addCounts(counts []clientCounts) (sum int) {
	for _, a := range counts {
		s.Queries = append(s.Queries, a.Queries...)
		s.Errors += a.Errors
		s.First = cmp.Or(s.First, a.First)
		for _, n := range a.Queries {
			sum += int(n)
		}
	}
	return sum
}

// runClientProcesses starts the client processes and returns their counts. Once every process has
// reported that its clients are connected, it calls the callback, if there is one, and tells the
// processes to start the load.
func (c Crowd) runClientProcesses(ctx context.Context, address, mode string, connected func() error) ([]clientCounts, error) {
	type child struct {
		*exec.Cmd
		in  io.WriteCloser
		out *bufio.Reader
	}
	var children []child
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for i := range c.Processes {
		n := c.Many*(i+1)/c.Processes - c.Many*i/c.Processes
		cmd := exec.CommandContext(ctx, c.Program, "-clients-of", address, mode, fmt.Sprint(n), fmt.Sprint(c.Seconds))
		cmd.Stderr = os.Stderr
		in, err := cmd.StdinPipe()
		if err != nil {
			return nil, err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return nil, err
		}
		if err := cmd.Start(); err != nil {
			return nil, err
		}
		children = append(children, child{cmd, in, bufio.NewReader(out)})
	}
	defer func() {
		cancel()
		for _, x := range children {
			_ = x.Wait()
		}
	}()
	for _, x := range children {
		if line, err := x.out.ReadString('\n'); err != nil {
			return nil, fmt.Errorf("clients did not connect: %s %w", strings.TrimSpace(line), err)
		}
	}
	if connected != nil {
		if err := connected(); err != nil {
			return nil, err
		}
	}
	for _, x := range children {
		if _, err := io.WriteString(x.in, "go\n"); err != nil {
			return nil, err
		}
	}
	counts := make([]clientCounts, len(children))
	for i, x := range children {
		if err := json.NewDecoder(x.out).Decode(&counts[i]); err != nil {
			return nil, err
		}
	}
	return counts, nil
}
