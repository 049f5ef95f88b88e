// Package bench compares lsnproxy, its peers and direct connections under the
// same load, in one run.
//
// Machines wander: a number from this morning says little about one from this
// afternoon. So within each cell the systems take turns, round after round, the
// first of a round being another each time, and every ratio is taken within a
// round. What a system costs is told as processor time of its whole process per
// transaction, which on a small machine says more than the throughput: there
// server, load and proxy share the same cores.
package bench

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Options say what to compare.
type Options struct {
	Proxy     string   // path of lsnproxy
	Baseline  string   // path of another build of lsnproxy to measure beside it; "": none
	ProxyArgs []string // further arguments of lsnproxy serve
	PgBouncer string   // path of pgbouncer; "": searched on PATH and in /usr/sbin
	Pgpool    string   // path of pgpool; "": as above
	PgDog     string   // likewise
	Odyssey   string   // likewise
	PGBin     string   // folder of PostgreSQL's programs; "": see pgcluster.FindBinaries
	Systems   []string // of Systems
	TLS       bool     // between clients and proxies; there is nothing direct then
	Sockets   bool     // clients find the proxies by Unix sockets, direct servers by TCP
	Password  bool     // clients prove one to the proxies, by SCRAM

	// Vary compares lsnproxy with itself instead: one process, and clients that come
	// with one setting or another.
	Vary Vary

	Workloads []string // of Workloads
	Modes     []string // of Modes
	Clients   []int
	Seconds   int  // each run
	Warmup    int  // seconds before each system's first run of a cell, not counted
	Rounds    int  // runs of each system in each cell
	Latencies bool // have as many rounds again in which all get the same load, and tell percentiles

	Scale     int // pgbench's scale: 100,000 accounts, 15 MB each
	Followers int // at least 1
	Pool      int // server connections of PgBouncer in transaction pooling

	Progress func(string) `json:"-"` // told about each run; nil: nobody
}

// Run is one run of pgbench against one system.
type Run struct {
	Cell
	Measurement
	Round  int
	Rate   int `json:",omitempty"` // transactions a second that clients began; 0: as many as they could
	System string
	// Variant sets the system apart from itself in other cells, as in "session
	// pooling"; Note says how it is set up. Both may be empty.
	Variant, Note string
	Level         string `json:",omitempty"` // lsnproxy's default level, as reported before the run
	Began         time.Time
	Load          float64       // the machine's load average of a minute before
	CPU           time.Duration // of the system's whole process; 0 if it has none
	RSS           int64         // bytes, the highest seen; 0 if it has no process

	// Of a comparison by Vary: the processor time of all servers' processes, and how
	// many of the proxy's reads ran where.
	Servers           time.Duration
	Reads, OnFollower float64
}

// Server reports whether the system had a process to measure.
func (r Run) Server() bool { return r.RSS > 0 }

// perTransaction is the processor time spent on a transaction, in microseconds.
func (r Run) perTransaction() float64 {
	return micros(r.CPU, r.Transactions)
}

func micros(d time.Duration, transactions int64) float64 {
	return float64(d) / float64(time.Microsecond) / float64(transactions)
}

// Report is everything one comparison gave.
type Report struct {
	Environment Environment
	Options     Options
	Runs        []Run
}

// Cells are the points to measure, in order.
func (o Options) Cells() []Cell {
	var cells []Cell
	for _, w := range o.Workloads {
		for _, m := range o.Modes {
			for _, n := range o.Clients {
				if workloadOf(w).runsIn(m) {
					cells = append(cells, Cell{Workload: w, Mode: m, Clients: n})
				}
			}
		}
	}
	return cells
}

// Compare carries out a whole comparison: it starts a cluster and the systems,
// measures every cell, and ends them all. Any run that fails fails the whole.
func Compare(ctx context.Context, o Options) (*Report, error) {
	if err := o.find(); err != nil {
		return nil, err
	}
	cs, err := startClusters(ctx, o)
	if err != nil {
		return nil, err
	}
	defer cs.stop()
	load := pgbench{jobs: cores(), seconds: o.Seconds, accounts: 100_000 * o.Scale}
	if load.program, err = findPgbench(cs.shared.Program("postgres")); err != nil {
		return nil, err
	}
	if err := cs.createTables(ctx, o, load); err != nil {
		return nil, err
	}
	systems, err := startLineup(ctx, o, cs)
	if err != nil {
		return nil, err
	}
	defer systems.stop()

	report := &Report{Options: o}
	if report.Environment, err = environment(ctx, o, cs.shared); err != nil {
		return nil, err
	}
	for _, cell := range o.Cells() {
		runs, err := systems.cell(ctx, o, load, cell)
		report.Runs = append(report.Runs, runs...)
		if err != nil {
			return report, err
		}
	}
	return report, nil
}

// cell measures every system in one cell, round after round.
func (l *lineup) cell(ctx context.Context, o Options, load pgbench, cell Cell) ([]Run, error) {
	runs, err := l.rounds(ctx, o, load, cell)
	if err != nil || !o.Latencies || workloadOf(cell.Workload).own != nil {
		return runs, err
	}
	load.rate, o.Warmup = o.rated(runs), 0
	more, err := l.rounds(ctx, o, load, cell)
	return append(runs, more...), err
}

func (l *lineup) rounds(ctx context.Context, o Options, load pgbench, cell Cell) ([]Run, error) {
	var systems []*system
	for _, s := range l.systems {
		if s.measure(cell) {
			systems = append(systems, s)
		}
	}
	var runs []Run
	for round := range o.Rounds {
		for i := range systems {
			s := systems[(round+i)%len(systems)]
			if err := s.awaitAlone(ctx); err != nil {
				return runs, err
			}
			if round == 0 && o.Warmup > 0 {
				warm := load
				warm.seconds = o.Warmup
				if _, err := warm.cell(ctx, s, cell, func() {}); err != nil {
					return runs, fmt.Errorf("%s, warming up: %w", s.name, err)
				}
			}
			// What the run before wrote is applied first, or its replay would be
			// charged to this one.
			if err := l.clusters.awaitReplay(ctx); err != nil {
				return runs, err
			}
			run, err := s.run(ctx, load, cell)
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

// run measures one system in one cell once.
func (s *system) run(ctx context.Context, load pgbench, cell Cell) (Run, error) {
	run := Run{Cell: cell, System: s.name, Variant: s.variant, Note: s.note, Level: s.level, Began: time.Now(), Load: loadAverage()}
	if s.server == nil {
		m, err := load.cell(ctx, s, cell, func() {})
		run.Measurement = m
		return run, err
	}
	done, err := s.aside(ctx, &run)
	if err != nil {
		return run, err
	}
	before, err := s.server.Usage()
	if err != nil {
		return run, err
	}
	var watchErr error
	watch := func() {
		rss, err := s.server.Resident()
		run.RSS, watchErr = max(run.RSS, rss), errors.Join(watchErr, err)
	}
	run.Measurement, err = load.cell(ctx, s, cell, watch)
	if err != nil {
		return run, fmt.Errorf("%w\n%s said:\n%s", err, s.name, s.server.LogTail())
	}
	after, err := s.server.Usage()
	if err != nil {
		return run, err
	}
	watch()
	run.CPU, err = after.Since(before)
	return run, errors.Join(err, watchErr, done())
}

func (r Run) String() string {
	line := fmt.Sprintf("round %d, %s %s, %2d clients, %-24s %8.0f tps, latency %v",
		r.Round+1, r.Workload, r.Mode, r.Clients, r.System, r.TPS, r.Latency)
	if r.Server() {
		line += fmt.Sprintf(", %.1f us CPU per transaction, %.1f MB", r.perTransaction(), float64(r.RSS)/1e6)
	}
	if r.Rate > 0 {
		line += fmt.Sprintf(", 99%% within %v at %d a second", r.P99, r.Rate)
	}
	if r.Stale > 0 {
		line += fmt.Sprintf(", %d stale reads", r.Stale)
	}
	if r.Servers > 0 {
		line += fmt.Sprintf(", servers' CPU %.1f us, %.0f%% of the reads on followers", micros(r.Servers, r.Transactions), 100*r.OnFollower/max(1, r.Reads))
	}
	return line
}
