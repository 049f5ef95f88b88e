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

// Markdown formats the report as one table for each workload and mode.
func (r *Report) Markdown() string {
	var b strings.Builder
	o := r.Options
	fmt.Fprintf(&b, "%v. pgbench at scale %d, %d s per run, %d interleaved rounds; a leader and %d followers.\n",
		r.Environment, o.Scale, o.Seconds, o.Rounds, max(o.Followers, 1))
	b.WriteString("Numbers are medians (min to max); ratios are computed within a round; CPU time covers the proxy's whole process.\n")
	if o.TLS {
		b.WriteString("TLS is used between pgbench and the proxies, but not to the servers.\n")
	}
	if o.Sockets {
		b.WriteString("Clients connect to the proxies through Unix sockets.\n")
	}
	if o.Password {
		b.WriteString("Clients authenticate to the proxies with SCRAM-SHA-256.\n")
	}
	for _, workload := range o.Workloads {
		for _, mode := range o.Modes {
			switch w := findWorkload(workload); {
			case !w.supportsMode(mode):
			case o.Vary.Setting != "":
				r.writeSettingComparison(&b, workload, mode)
			case w.splitConnections:
				r.writeStaleTable(&b, workload, mode)
			default:
				r.writeTable(&b, workload, mode)
				if o.Latencies && w.customTransaction == nil {
					r.writeLatencyTable(&b, workload, mode)
				}
			}
		}
	}
	return b.String()
}

func (r *Report) writeTable(b *strings.Builder, workload, mode string) {
	fmt.Fprintf(b, "\n### %s, %s protocol\n\n", workload, mode)
	b.WriteString("| clients | system | tps | to direct | to PgBouncer | latency, ms | CPU, us per transaction | CPU to PgBouncer | RSS, MB |\n")
	b.WriteString("|--:|---|---|---|---|---|---|---|---|\n")
	var notes []string
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		for _, name := range r.systemNames(cell) {
			s, direct, peer := r.collectSeries(cell, name), r.collectSeries(cell, DirectLeader), r.collectSeries(cell, PgBouncerLeader)
			label := strings.TrimSuffix(name+", "+s.variant, ", ")
			fmt.Fprintf(b, "| %d | %s | %s | %s | %s | %s | %s | %s | %s |\n", clients, label,
				formatSpread("%.0f", extractValues(s.tps)),
				formatSpread("%.2f", ratiosByRound(s.tps, direct.tps)),
				formatSpread("%.2f", ratiosByRound(s.tps, peer.tps)),
				formatSpread("%.3f", extractValues(s.latency)),
				formatSpread("%.1f", extractValues(s.cpu)),
				formatSpread("%.2f", ratiosByRound(s.cpu, peer.cpu)),
				formatSpread("%.1f", extractValues(s.rss)))
			if note := label + ": " + s.note; s.note != "" && !slices.Contains(notes, note) {
				notes = append(notes, note)
			}
		}
	}
	if len(notes) > 0 {
		b.WriteString("\n" + strings.Join(notes, "; ") + ".\n")
	}
	if r.Options.Baseline != "" {
		r.writeBaselineTable(b, workload, mode)
	}
}

// writeBaselineTable writes the ratios of lsnproxy to the baseline build.
func (r *Report) writeBaselineTable(b *strings.Builder, workload, mode string) {
	b.WriteString("\n| clients | tps to baseline | latency to baseline | CPU to baseline |\n|--:|---|---|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		s, base := r.collectSeries(cell, Proxy), r.collectSeries(cell, Baseline)
		fmt.Fprintf(b, "| %d | %s | %s | %s |\n", clients, formatSpread("%.3f", ratiosByRound(s.tps, base.tps)),
			formatSpread("%.3f", ratiosByRound(s.latency, base.latency)), formatSpread("%.3f", ratiosByRound(s.cpu, base.cpu)))
	}
}

// writeStaleTable writes the share of reads that missed their own client's write.
func (r *Report) writeStaleTable(b *strings.Builder, workload, mode string) {
	fmt.Fprintf(b, "\n### %s, %s protocol\n\n", workload, mode)
	b.WriteString("Each client writes a row and reads it back. Where a system has one address for writes and another for reads, it uses both.\n\n")
	b.WriteString("| clients | system | reads that miss the write | write-read pairs per second |\n|--:|---|--:|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		for _, name := range r.systemNames(cell) {
			s := r.collectSeries(cell, name)
			fmt.Fprintf(b, "| %d | %s | %s | %s |\n", clients, name, formatSpread("%.2f%%", extractValues(s.stale)), formatSpread("%.0f", extractValues(s.tps)))
		}
	}
}

// systemNames returns the systems measured in a cell, in report order.
func (r *Report) systemNames(c Cell) []string {
	var names []string
	for _, name := range []string{Proxy, Baseline, PgBouncerLeader, PgBouncerFollower, PgBouncers, Pgpool, PgDog, Odyssey, DirectLeader, DirectFollower} {
		if slices.ContainsFunc(r.Runs, func(run Run) bool { return run.Cell == c && run.System == name }) {
			names = append(names, name)
		}
	}
	return names
}

// series holds one system's results in one cell. Each map is keyed by round.
type series struct {
	tps, latency, cpu, rss map[int]float64
	// CPU time of the servers; CPU time of servers and proxy; percentage of reads on followers
	servers, sum, onFollower map[int]float64
	stale                    map[int]float64 // percentage of transactions whose read was stale
	variant, note            string
}

func (r *Report) collectSeries(c Cell, name string) series {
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
			s.cpu[run.Round] = run.cpuPerTransaction()
			s.rss[run.Round] = float64(run.RSS) / 1e6
		}
		if run.Servers > 0 {
			s.servers[run.Round] = microsPerTransaction(run.Servers, run.Transactions)
			s.sum[run.Round] = microsPerTransaction(run.CPU+run.Servers, run.Transactions)
			s.onFollower[run.Round] = 100 * run.OnFollower / max(1, run.Reads)
		}
	}
	return s
}

func extractValues(byRound map[int]float64) []float64 {
	var v []float64
	for _, x := range byRound {
		v = append(v, x)
	}
	return v
}

// formatSpread formats v as "median (min to max)". It returns only the median if min and max print
// the same, and "" if v is empty.
func formatSpread(verb string, v []float64) string {
	if len(v) == 0 {
		return ""
	}
	s := newSpread(v)
	median, low, high := fmt.Sprintf(verb, s.Median), fmt.Sprintf(verb, s.Min), fmt.Sprintf(verb, s.Max)
	if low == high {
		return median
	}
	return fmt.Sprintf("%s (%s to %s)", median, low, high)
}

// Save writes the report, including every raw run, as JSON to a file in dir and returns its path.
// The file is named after the time of the first run, and the chart is saved next to it. Durations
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
