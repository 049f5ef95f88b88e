package bench

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Markdown tells the report as tables, one for each workload and mode.
func (r *Report) Markdown() string {
	var b strings.Builder
	o := r.Options
	fmt.Fprintf(&b, "%v. pgbench at scale %d, %d s a run, %d rounds in which the systems take turns; a leader and %d followers.\n",
		r.Environment, o.Scale, o.Seconds, o.Rounds, max(o.Followers, 1))
	b.WriteString("Numbers are medians with (lowest to highest); ratios are taken within a round; CPU is of the proxy's whole process.\n")
	if o.TLS {
		b.WriteString("pgbench and the proxies speak TLS; the servers have none.\n")
	}
	if o.Sockets {
		b.WriteString("Clients find the proxies by Unix sockets.\n")
	}
	if o.Password {
		b.WriteString("Clients prove a password to the proxies by SCRAM-SHA-256.\n")
	}
	for _, workload := range o.Workloads {
		for _, mode := range o.Modes {
			switch w := workloadOf(workload); {
			case !w.runsIn(mode):
			case o.Vary.Setting != "":
				r.varied(&b, workload, mode)
			case w.pair:
				r.staleTable(&b, workload, mode)
			default:
				r.table(&b, workload, mode)
				if o.Latencies && w.own == nil {
					r.latencyTable(&b, workload, mode)
				}
			}
		}
	}
	return b.String()
}

func (r *Report) table(b *strings.Builder, workload, mode string) {
	fmt.Fprintf(b, "\n### %s, %s protocol\n\n", workload, mode)
	b.WriteString("| clients | system | tps | to direct | to PgBouncer | latency, ms | CPU, us per transaction | CPU to PgBouncer | RSS, MB |\n")
	b.WriteString("|--:|---|---|---|---|---|---|---|---|\n")
	var notes []string
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		for _, name := range r.systems(cell) {
			s, direct, peer := r.of(cell, name), r.of(cell, DirectLeader), r.of(cell, PgBouncerLeader)
			label := strings.TrimSuffix(name+", "+s.variant, ", ")
			fmt.Fprintf(b, "| %d | %s | %s | %s | %s | %s | %s | %s | %s |\n", clients, label,
				format("%.0f", values(s.tps)),
				format("%.2f", ratios(s.tps, direct.tps)),
				format("%.2f", ratios(s.tps, peer.tps)),
				format("%.3f", values(s.latency)),
				format("%.1f", values(s.cpu)),
				format("%.2f", ratios(s.cpu, peer.cpu)),
				format("%.1f", values(s.rss)))
			if note := label + ": " + s.note; s.note != "" && !slices.Contains(notes, note) {
				notes = append(notes, note)
			}
		}
	}
	if len(notes) > 0 {
		b.WriteString("\n" + strings.Join(notes, "; ") + ".\n")
	}
	if r.Options.Baseline != "" {
		r.baselineTable(b, workload, mode)
	}
}

// baselineTable compares lsnproxy with its baseline, round by round.
func (r *Report) baselineTable(b *strings.Builder, workload, mode string) {
	b.WriteString("\n| clients | tps to baseline | latency to baseline | CPU to baseline |\n|--:|---|---|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		s, base := r.of(cell, Proxy), r.of(cell, Baseline)
		fmt.Fprintf(b, "| %d | %s | %s | %s |\n", clients, format("%.3f", ratios(s.tps, base.tps)),
			format("%.3f", ratios(s.latency, base.latency)), format("%.3f", ratios(s.cpu, base.cpu)))
	}
}

// staleTable tells how many reads missed what their own client had written.
func (r *Report) staleTable(b *strings.Builder, workload, mode string) {
	fmt.Fprintf(b, "\n### %s, %s protocol\n\n", workload, mode)
	b.WriteString("Each client writes a row and reads it back. Where a system has one address for writes and another for reads, it uses both.\n\n")
	b.WriteString("| clients | system | reads that miss the write | writes and reads a second |\n|--:|---|--:|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		for _, name := range r.systems(cell) {
			s := r.of(cell, name)
			fmt.Fprintf(b, "| %d | %s | %s | %s |\n", clients, name, format("%.2f%%", values(s.stale)), format("%.0f", values(s.tps)))
		}
	}
}

// systems are those measured in a cell, in the order of the report.
func (r *Report) systems(c Cell) []string {
	var names []string
	for _, name := range []string{Proxy, Baseline, PgBouncerLeader, PgBouncerFollower, PgBouncers, Pgpool, PgDog, Odyssey, DirectLeader, DirectFollower} {
		if slices.ContainsFunc(r.Runs, func(run Run) bool { return run.Cell == c && run.System == name }) {
			names = append(names, name)
		}
	}
	return names
}

// series is one system's runs in one cell: each measure by round.
type series struct {
	tps, latency, cpu, rss   map[int]float64
	servers, sum, onFollower map[int]float64 // CPU of the servers, and theirs and the proxy's; percent
	stale                    map[int]float64 // percent of the transactions
	variant, note            string
}

func (r *Report) of(c Cell, name string) series {
	s := series{
		tps: make(map[int]float64), latency: make(map[int]float64),
		cpu: make(map[int]float64), rss: make(map[int]float64),
		servers: make(map[int]float64), sum: make(map[int]float64), onFollower: make(map[int]float64),
		stale: make(map[int]float64),
	}
	for _, run := range r.Runs {
		if run.Cell != c || run.System != name || run.Rate > 0 {
			continue
		}
		s.variant, s.note = run.Variant, run.Note
		if run.Level != "" {
			s.note += " (level " + run.Level + ")"
		}
		s.tps[run.Round] = run.TPS
		s.latency[run.Round] = float64(run.Latency) / float64(time.Millisecond)
		s.stale[run.Round] = 100 * float64(run.Stale) / float64(run.Transactions)
		if run.Server() {
			s.cpu[run.Round] = run.perTransaction()
			s.rss[run.Round] = float64(run.RSS) / 1e6
		}
		if run.Servers > 0 {
			s.servers[run.Round] = micros(run.Servers, run.Transactions)
			s.sum[run.Round] = micros(run.CPU+run.Servers, run.Transactions)
			s.onFollower[run.Round] = 100 * run.OnFollower / max(1, run.Reads)
		}
	}
	return s
}

func values(byRound map[int]float64) []float64 {
	var v []float64
	for _, x := range byRound {
		v = append(v, x)
	}
	return v
}

// format prints a spread, as one number if its ends look alike, and nothing
// where nothing was measured.
func format(verb string, v []float64) string {
	if len(v) == 0 {
		return ""
	}
	s := spread(v)
	median, low, high := fmt.Sprintf(verb, s.Median), fmt.Sprintf(verb, s.Min), fmt.Sprintf(verb, s.Max)
	if low == high {
		return median
	}
	return fmt.Sprintf("%s (%s to %s)", median, low, high)
}

// Save writes the report with every raw run as JSON into dir, under the time of
// the first run, with its picture beside it, and returns the file's path. Durations
// are in nanoseconds.
func (r *Report) Save(dir string) (string, error) {
	at := time.Now()
	if len(r.Runs) > 0 {
		at = r.Runs[0].Began
	}
	path, err := saveJSON(dir, at, r)
	if picture := r.SVG(); err == nil && picture != "" {
		err = os.WriteFile(strings.TrimSuffix(path, ".json")+".svg", []byte(picture), 0o644)
	}
	return path, err
}

// saveJSON writes report to a file in dir that is named after a time.
func saveJSON(dir string, at time.Time, report any) (path string, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	text, err := json.MarshalIndent(report, "", "\t")
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, at.UTC().Format("20060102T150405Z")+".json")
	return path, os.WriteFile(path, append(text, '\n'), 0o644)
}
