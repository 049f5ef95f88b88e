package bench

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// loadPercentiles sets P50, P99 and P999 from the per-transaction logs that pgbench wrote to dir.
// With --rate, the third field of a line is measured from the transaction's scheduled start, so it
// includes queueing time.
func (m *Measurement) loadPercentiles(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		return err
	}
	var all []int
	for _, name := range files {
		if all, err = readLatencies(all, name); err != nil {
			return err
		}
	}
	if len(all) == 0 {
		return errors.New("pgbench logged no latencies")
	}
	slices.Sort(all)
	at := func(part float64) time.Duration {
		return time.Duration(all[int(part*float64(len(all)-1))]) * time.Microsecond
	}
	m.P50, m.P99, m.P999 = at(0.5), at(0.99), at(0.999)
	return nil
}

func readLatencies(all []int, name string) ([]int, error) {
	f, err := os.Open(name)
	if err != nil {
		return all, err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) < 3 {
			return all, fmt.Errorf("pgbench's log: %q", lines.Text())
		}
		took, err := strconv.Atoi(fields[2])
		if err != nil {
			return all, fmt.Errorf("pgbench's log: %w", err)
		}
		all = append(all, took)
	}
	return all, lines.Err()
}

// latencyTestRate returns the transaction rate at which all systems run for the latency
// percentiles: 80% of the slowest system's median throughput, so that no system is saturated.
func (o Options) latencyTestRate(runs []Run) int {
	tps := make(map[string][]float64)
	for _, r := range runs {
		tps[r.System] = append(tps[r.System], r.TPS)
	}
	slowest := 0.0
	for _, all := range tps {
		if m := newSpread(all).Median; slowest == 0 || m < slowest {
			slowest = m
		}
	}
	return max(1, int(0.8*slowest))
}

// writeLatencyTable writes the percentiles of the fixed-rate runs.
func (r *Report) writeLatencyTable(b *strings.Builder, workload, mode string) {
	b.WriteString("\nLatency in ms at 80 percent of the slowest system's throughput, measured from each transaction's scheduled start:\n\n")
	b.WriteString("| clients | rate | system | p50 | p99 | p99.9 | p99 to PgBouncer |\n|--:|--:|---|---|---|---|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		for _, name := range r.systemNames(cell) {
			p50, p99, p999, rate := r.latencyPercentiles(cell, name)
			if rate == 0 {
				continue
			}
			_, peer, _, _ := r.latencyPercentiles(cell, PgBouncerLeader)
			fmt.Fprintf(b, "| %d | %d | %s | %s | %s | %s | %s |\n", clients, rate, name,
				formatSpread("%.2f", extractValues(p50)), formatSpread("%.2f", extractValues(p99)), formatSpread("%.2f", extractValues(p999)), formatSpread("%.2f", ratiosByRound(p99, peer)))
		}
	}
}

func (r *Report) latencyPercentiles(c Cell, name string) (p50, p99, p999 map[int]float64, rate int) {
	p50, p99, p999 = make(map[int]float64), make(map[int]float64), make(map[int]float64)
	for _, run := range r.Runs {
		if run.Cell == c && run.System == name && run.Rate > 0 {
			rate = run.Rate
			p50[run.Round], p99[run.Round], p999[run.Round] = formatMillis(run.P50), formatMillis(run.P99), formatMillis(run.P999)
		}
	}
	return p50, p99, p999, rate
}

func formatMillis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
