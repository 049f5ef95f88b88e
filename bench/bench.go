// Package bench compares lsnproxy, other poolers and direct connections under the same load, in one
// run.
//
// A machine's speed drifts over time, so results taken hours apart are not comparable. Within each
// cell (a workload, protocol and client count) the systems therefore run one after another in
// several rounds, each round starts with a different system, and every ratio is computed within a
// round.
//
// A system's cost is reported as the CPU time of its whole process per transaction. On a small
// machine this is more informative than throughput, because the server, the load generator and the
// proxy share the same cores.
package bench

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Options configures a comparison.
type Options struct {
	Proxy     string   // path of lsnproxy
	Baseline  string   // path of a second lsnproxy build to compare with, or ""
	ProxyArgs []string // further arguments of lsnproxy serve
	PgBouncer string   // path of pgbouncer; "": searched on PATH and in /usr/sbin
	Pgpool    string   // path of pgpool; searched like PgBouncer
	PgDog     string   // path of pgdog; searched like PgBouncer
	Odyssey   string   // path of odyssey; searched like PgBouncer
	PGBin     string   // directory of PostgreSQL's programs; "": see pgcluster.FindBinaries
	Systems   []string // a subset of the package variable Systems
	TLS       bool     // clients use TLS to the proxies; excludes direct connections
	Sockets   bool     // clients reach the proxies by Unix socket; direct connections use TCP
	Password  bool     // clients authenticate to the proxies with SCRAM

	// Vary, if set, compares lsnproxy with itself: one proxy process, whose clients connect with
	// different values of one setting.
	Vary Vary

	Workloads []string // a subset of the package variable Workloads
	Modes     []string // a subset of the package variable Modes
	Clients   []int
	Seconds   int  // duration of each run
	Warmup    int  // seconds of unmeasured load before each system's first run of a benchmark case
	Rounds    int  // runs of each system in each benchmark case
	Latencies bool // repeat the rounds at one fixed rate and report latency percentiles

	Scale     int // pgbench scale factor; one unit is 100,000 accounts, or 15 MB
	Followers int // at least 1
	Pool      int // server connections of PgBouncer in transaction pooling

	Progress func(string) `json:"-"` // called with a summary of each run; may be nil
}

// Run is one run of pgbench against one system.
type Run struct {
	Cell
	Measurement
	Round  int
	Rate   int `json:",omitempty"` // target transactions per second; 0 means unlimited
	System string
	// Variant names a configuration that the system uses only in some cells, such as "session
	// pooling". Note describes the system's setup. Both may be empty.
	Variant, Note string
	Level         string `json:",omitempty"` // lsnproxy's default level, as reported before the run
	Began         time.Time
	Load          float64       // one-minute load average at the start of the run
	CPU           time.Duration // CPU time of the system's process; 0 for direct connections
	RSS           int64         // peak resident bytes; 0 for direct connections

	// These fields are set only with Options.Vary. Servers is the CPU time of all PostgreSQL
	// servers. Reads counts the proxy's reads, and OnFollower the reads that ran on a follower.
	Servers           time.Duration
	Reads, OnFollower float64
}

// Server reports whether the measured system has a process of its own, which a direct connection
// does not.
func (r Run) Server() bool { return r.RSS > 0 }

// cpuPerTransaction returns the CPU time per transaction in microseconds.
func (r Run) cpuPerTransaction() float64 {
	return microsPerTransaction(r.CPU, r.Transactions)
}

func microsPerTransaction(d time.Duration, transactions int64) float64 {
	return float64(d) / float64(time.Microsecond) / float64(transactions)
}

// Report holds the results of a comparison.
type Report struct {
	Environment Environment
	Options     Options
	Runs        []Run
}

// Cells returns the benchmark cases to measure, in order.
func (o Options) Cells() []Cell {
	var cells []Cell
	for _, w := range o.Workloads {
		for _, m := range o.Modes {
			for _, n := range o.Clients {
				if findWorkload(w).supportsMode(m) {
					cells = append(cells, Cell{Workload: w, Mode: m, Clients: n})
				}
			}
		}
	}
	return cells
}

// Compare runs a comparison: it starts the clusters and the systems, measures every cell, and stops
// them all. It returns an error as soon as one run fails.
func Compare(ctx context.Context, o Options) (*Report, error) {
	if err := o.findPrograms(); err != nil {
		return nil, err
	}
	cs, err := startClusters(ctx, o)
	if err != nil {
		return nil, err
	}
	defer cs.stop()
	load := pgbench{jobs: numCPU(), seconds: o.Seconds, accounts: 100_000 * o.Scale}
	if load.program, err = findPgbench(cs.shared.Program("postgres")); err != nil {
		return nil, err
	}
	if err := cs.createTables(ctx, o, load); err != nil {
		return nil, err
	}
	systems, err := startSystems(ctx, o, cs)
	if err != nil {
		return nil, err
	}
	defer systems.stop()

	report := &Report{Options: o}
	if report.Environment, err = readEnvironment(ctx, o, cs.shared); err != nil {
		return nil, err
	}
	for _, cell := range o.Cells() {
		runs, err := systems.measureAllSystems(ctx, o, load, cell)
		report.Runs = append(report.Runs, runs...)
		if err != nil {
			return report, err
		}
	}
	return report, nil
}

// measureAllSystems measures every system in one benchmark case. If Options.Latencies is set, it then
// repeats the rounds at a fixed rate.
func (l *systemSet) measureAllSystems(ctx context.Context, o Options, load pgbench, cell Cell) ([]Run, error) {
	runs, err := l.runRounds(ctx, o, load, cell)
	if err != nil || !o.Latencies || findWorkload(cell.Workload).customTransaction != nil {
		return runs, err
	}
	load.rate, o.Warmup = o.latencyTestRate(runs), 0
	more, err := l.runRounds(ctx, o, load, cell)
	return append(runs, more...), err
}

func (l *systemSet) runRounds(ctx context.Context, o Options, load pgbench, cell Cell) ([]Run, error) {
	var systems []*system
	for _, s := range l.systems {
		if s.appliesTo(cell) {
			systems = append(systems, s)
		}
	}
	var runs []Run
	for round := range o.Rounds {
		for i := range systems {
			s := systems[(round+i)%len(systems)]
			if err := s.awaitSoleProxy(ctx); err != nil {
				return runs, err
			}
			if round == 0 && o.Warmup > 0 {
				warm := load
				warm.seconds = o.Warmup
				if _, err := warm.runWorkload(ctx, s, cell, func() {}); err != nil {
					return runs, fmt.Errorf("%s, warming up: %w", s.name, err)
				}
			}
			// Wait until the followers have replayed the previous run's writes, so that their
			// replay does not slow this run.
			if err := l.clusters.awaitReplay(ctx); err != nil {
				return runs, err
			}
			run, err := s.measureRun(ctx, load, cell)
			if err != nil {
				return runs, fmt.Errorf("%s, %s, %s, %d clients: %w", s.name, cell.Workload, cell.Mode, cell.Clients, err)
			}
			run.Round, run.Rate = round, load.rate
			runs = append(runs, run)
			if o.Progress != nil {
				o.Progress(run.String())
			}
		}
	}
	return runs, nil
}

// measureRun runs the cell's load once against s and records throughput, CPU time and memory.
func (s *system) measureRun(ctx context.Context, load pgbench, cell Cell) (Run, error) {
	run := Run{Cell: cell, System: s.name, Variant: s.variant, Note: s.note, Level: s.level, Began: time.Now(), Load: loadAverage()}
	if s.server == nil {
		m, err := load.runWorkload(ctx, s, cell, func() {})
		run.Measurement = m
		return run, err
	}
	finishServerStats, err := s.startServerStats(ctx, &run)
	if err != nil {
		return run, err
	}
	before, err := s.server.Usage()
	if err != nil {
		return run, err
	}
	var rssErr error
	sampleRSS := func() {
		rss, err := s.server.Resident()
		run.RSS, rssErr = max(run.RSS, rss), errors.Join(rssErr, err)
	}
	run.Measurement, err = load.runWorkload(ctx, s, cell, sampleRSS)
	if err != nil {
		return run, fmt.Errorf("%w\noutput of %s:\n%s", err, s.name, s.server.LogTail())
	}
	after, err := s.server.Usage()
	if err != nil {
		return run, err
	}
	sampleRSS()
	run.CPU, err = after.Since(before)
	return run, errors.Join(err, rssErr, finishServerStats())
}

func (r Run) String() string {
	line := fmt.Sprintf("round %d, %s %s, %2d clients, %-24s %8.0f tps, latency %v",
		r.Round+1, r.Workload, r.Mode, r.Clients, r.System, r.TPS, r.Latency)
	if r.Server() {
		line += fmt.Sprintf(", %.1f us CPU per transaction, %.1f MB", r.cpuPerTransaction(), float64(r.RSS)/1e6)
	}
	if r.Rate > 0 {
		line += fmt.Sprintf(", p99 %v at %d tps", r.P99, r.Rate)
	}
	if r.Stale > 0 {
		line += fmt.Sprintf(", %d stale reads", r.Stale)
	}
	if r.Servers > 0 {
		line += fmt.Sprintf(", servers' CPU %.1f us, %.0f%% of the reads on followers", microsPerTransaction(r.Servers, r.Transactions), 100*r.OnFollower/max(1, r.Reads))
	}
	return line
}
