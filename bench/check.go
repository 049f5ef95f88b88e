package bench

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

// Ratios holds lsnproxy's results divided by PgBouncer's, keyed by cell and metric. Unlike absolute
// figures, ratios can be compared between machines.
type Ratios map[string]Spread

// Ratios returns the report's ratios of CPU time, average latency and p99 latency.
func (r *Report) Ratios() Ratios {
	all := make(Ratios)
	for _, c := range r.Options.Cells() {
		ours, peer := r.collectSeries(c, Proxy), r.collectSeries(c, PgBouncerLeader)
		_, p99, _, _ := r.latencyPercentiles(c, Proxy)
		_, peer99, _, _ := r.latencyPercentiles(c, PgBouncerLeader)
		cell := fmt.Sprintf("%s, %s, %d clients: ", c.Workload, c.Mode, c.Clients)
		for measure, v := range map[string][]float64{
			"processor time": ratiosByRound(ours.cpu, peer.cpu), "latency": ratiosByRound(ours.latency, peer.latency), "p99": ratiosByRound(p99, peer99),
		} {
			if len(v) > 0 {
				all[cell+measure] = newSpread(v)
			}
		}
	}
	return all
}

// Moved compares r with earlier ratios. It returns one line for each ratio whose old and new ranges
// do not overlap, and reports whether any of these got worse. Overlapping ranges are treated as
// noise.
func (r Ratios) Moved(earlier Ratios) (lines string, worse bool) {
	var b strings.Builder
	for _, key := range slices.Sorted(maps.Keys(r)) {
		now, was := r[key], earlier[key]
		if was == (Spread{}) || now.Min <= was.Max && was.Min <= now.Max {
			continue
		}
		verdict := "better"
		if now.Median > was.Median {
			verdict, worse = "worse", true
		}
		fmt.Fprintf(&b, "%s: %s, %.2f (%.2f to %.2f) of PgBouncer's, was %.2f (%.2f to %.2f)\n",
			key, verdict, now.Median, now.Min, now.Max, was.Median, was.Min, was.Max)
	}
	return b.String(), worse
}

// ReadRatios reads a file written by Ratios.Write.
func ReadRatios(path string) (Ratios, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var r Ratios
	if err := json.Unmarshal(text, &r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

// Write saves the ratios as JSON, sorted by key.
func (r Ratios) Write(path string) error {
	text, err := json.MarshalIndent(r, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}
