package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
)

// Vary names a session setting and the values to compare. Ratios are relative to the first value.
type Vary struct {
	Setting string
	Values  []string
}

// ParseVary parses "setting=value,value". An empty text gives the zero Vary.
func ParseVary(text string) (Vary, error) {
	if text == "" {
		return Vary{}, nil
	}
	setting, values, found := strings.Cut(text, "=")
	v := Vary{Setting: setting, Values: strings.Split(values, ",")}
	if !found || setting == "" || slices.Contains(v.Values, "") || strings.Contains(text, " ") {
		return Vary{}, errors.New("want a setting and its values, such as lsnproxy.consistency=eventual,session")
	}
	return v, nil
}

// systemPerSettingValue returns a copy of the system for each value, whose clients connect with that value.
func (v Vary) systemPerSettingValue(one *system) []*system {
	var all []*system
	for _, value := range v.Values {
		s := *one
		s.name, s.options = value, "-c "+v.Setting+"="+value
		all = append(all, &s)
	}
	return all
}

// writeSettingComparison writes the table that compares the values of Options.Vary.
func (r *Report) writeSettingComparison(b *strings.Builder, workload, mode string) {
	v := r.Options.Vary
	base := v.Values[0]
	fmt.Fprintf(b, "\n### %s, %s protocol\n\n", workload, mode)
	fmt.Fprintf(b, "| clients | %s | tps | to %s | latency, ms | CPU, us per transaction | server CPU, us | total CPU to %s | reads on followers |\n", v.Setting, base, base)
	b.WriteString("|--:|---|---|---|---|---|---|---|---|\n")
	for _, clients := range r.Options.Clients {
		cell := Cell{Workload: workload, Mode: mode, Clients: clients}
		first := r.collectSeries(cell, base)
		for _, value := range v.Values {
			s := r.collectSeries(cell, value)
			fmt.Fprintf(b, "| %d | %s | %s | %s | %s | %s | %s | %s | %s |\n", clients, value,
				formatSpread("%.0f", extractValues(s.tps)), formatSpread("%.3f", ratiosByRound(s.tps, first.tps)),
				formatSpread("%.3f", extractValues(s.latency)),
				formatSpread("%.1f", extractValues(s.cpu)), formatSpread("%.1f", extractValues(s.servers)),
				formatSpread("%.2f", ratiosByRound(s.sum, first.sum)), formatSpread("%.0f%%", extractValues(s.onFollower)))
		}
	}
}

// startServerStats starts measuring the servers' CPU time and the proxy's read counts. Calling the
// returned function stores the results in the given Run. It does nothing unless Options.Vary is
// set.
func (s *system) startServerStats(ctx context.Context, run *Run) (end func() error, err error) {
	if s.dataDirs == nil {
		return func() error { return nil }, nil
	}
	before, err := sumServerCPU(s.dataDirs)
	if err != nil {
		return nil, err
	}
	reads, onFollower, err := s.countReads(ctx)
	return func() error {
		after, err := sumServerCPU(s.dataDirs)
		if err != nil {
			return err
		}
		run.Servers = after - before
		run.Reads, run.OnFollower, err = s.countReads(ctx)
		run.Reads -= reads
		run.OnFollower -= onFollower
		return err
	}, err
}

// sumServerCPU adds up the CPU time of the servers with these data directories.
func sumServerCPU(dataDirs []string) (time.Duration, error) {
	var sum time.Duration
	for _, dir := range dataDirs {
		used, err := process.ServerCPU(dir)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// countReads returns how many reads the proxy has served, and how many of them on
// followers.
func (s *system) countReads(ctx context.Context) (all, onFollower float64, err error) {
	samples, err := s.proxy.ReadMetric(ctx, "lsnproxy_reads_total")
	for _, sample := range samples {
		all += sample.Value
		if sample.Labels["role"] == "follower" {
			onFollower += sample.Value
		}
	}
	return all, onFollower, err
}
