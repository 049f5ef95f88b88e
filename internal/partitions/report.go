package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"
)

func writeRow(w io.Writer, cells ...any) {
	for _, cell := range cells {
		fmt.Fprintf(w, "| %s ", strings.NewReplacer("|", `\|`, "\n", " ").Replace(fmt.Sprint(cell)))
	}
	fmt.Fprintln(w, "|")
}

func writeHeader(w io.Writer, titles ...any) {
	fmt.Fprintln(w)
	writeRow(w, titles...)
	fmt.Fprintln(w, strings.Repeat("|---", len(titles))+"|")
}

func secondsIfMeasured(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	return seconds(d)
}

func writeSceneTable(w io.Writer, results []result) {
	writeHeader(w, "scene", "result", "until writable", "heal until whole", "writes lost", "stale reads", "direct writes to a replaced leader", "ready while blocked")
	for _, r := range results {
		f := r.Findings
		writeRow(w, "`"+r.Job.Scene+"`", r.verdict(), secondsIfMeasured(r.Writable), secondsIfMeasured(r.Whole),
			outOf(f.Lost, f.Acknowledged), outOf(f.Stale, f.Reads), outOf(f.DirectToOld, f.DirectWrites), seconds(f.GreenWhileBlocked))
	}
}

func writeRandomTable(w io.Writer, results []result) {
	writeHeader(w, "seed", "faults", "result", "mistakes corrected as told", "other human actions", "writes lost", "stale reads", "direct writes to a replaced leader", "ready while blocked", "longest heal until whole")
	for _, r := range results {
		f := r.Findings
		writeRow(w, r.Job.Seed, r.Faults, r.verdict(), r.Corrections, r.HumanActions,
			outOf(f.Lost, f.Acknowledged), outOf(f.Stale, f.Reads), outOf(f.DirectToOld, f.DirectWrites), seconds(f.GreenWhileBlocked), secondsIfMeasured(r.Whole))
	}
}

func outOf(bad, all int) string {
	if all == 0 {
		return "-"
	}
	return fmt.Sprintf("%d of %d", bad, all)
}

// writeComparison writes the tables for results that alternate between lsnproxy and Patroni.
func writeComparison(w io.Writer, results []result) {
	var names []string
	rounds := make(map[string][][]result) // by scene
	for pair := range slices.Chunk(results, 2) {
		name := pair[0].Job.Scene
		if rounds[name] == nil {
			names = append(names, name)
		}
		rounds[name] = append(rounds[name], pair)
	}
	writeTimes := func(title string, measure func(result) time.Duration, applies func(scene) bool) {
		writeHeader(w, title, "lsnproxy", "Patroni and HAProxy", "ratio", "rounds")
		for _, name := range names {
			if applies(findScene(name)) {
				ours, theirs, ratios := compareTimes(rounds[name], measure)
				writeRow(w, "`"+name+"`", formatSpread(ours, "%.1f", " s"), formatSpread(theirs, "%.1f", " s"), formatSpread(ratios, "%.2f", ""), len(ours))
			}
		}
	}
	writeTimes("fault until writable", func(r result) time.Duration { return r.Writable }, func(scene) bool { return true })
	writeTimes("heal until both followers stream", func(r result) time.Duration { return r.Streaming }, func(s scene) bool { return !s.healsItself })

	writeHeader(w, "all rounds", "labs", "human actions", "writes lost", "stale reads", "direct writes to a replaced leader")
	for i, title := range []string{"lsnproxy", "Patroni and HAProxy"} {
		var sum findings
		labs, actions := 0, 0
		for pair := range slices.Chunk(results, 2) {
			if r := pair[i]; r.LabError == "" {
				labs, actions = labs+1, actions+r.HumanActions
				sum.Lost += r.Findings.Lost
				sum.Acknowledged += r.Findings.Acknowledged
				sum.Stale += r.Findings.Stale
				sum.Reads += r.Findings.Reads
				sum.DirectToOld += r.Findings.DirectToOld
				sum.DirectWrites += r.Findings.DirectWrites
			}
		}
		writeRow(w, title, labs, actions, outOf(sum.Lost, sum.Acknowledged), outOf(sum.Stale, sum.Reads), outOf(sum.DirectToOld, sum.DirectWrites))
	}
}

// compareTimes returns both systems' times in seconds and their ratio, for each round in which both
// labs worked. A time that was never reached is infinite. There is no ratio if both are.
func compareTimes(rounds [][]result, measure func(result) time.Duration) (ours, theirs, ratios []float64) {
	toSeconds := func(r result) float64 {
		if measure(r) == 0 {
			return math.Inf(1)
		}
		return measure(r).Seconds()
	}
	for _, pair := range rounds {
		if pair[0].LabError != "" || pair[1].LabError != "" {
			continue
		}
		a, b := toSeconds(pair[0]), toSeconds(pair[1])
		ours, theirs = append(ours, a), append(theirs, b)
		if !math.IsNaN(a / b) {
			ratios = append(ratios, a/b)
		}
	}
	return ours, theirs, ratios
}

// formatSpread formats the median of the values, and their range if there are several.
func formatSpread(values []float64, verb, unit string) string {
	n := len(values)
	if n == 0 {
		return "-"
	}
	format := func(v float64, unit string) string {
		if math.IsInf(v, 1) {
			return "never"
		}
		return fmt.Sprintf(verb, v) + unit
	}
	sorted := slices.Sorted(slices.Values(values))
	text := format((sorted[(n-1)/2]+sorted[n/2])/2, unit)
	if n > 1 {
		text += fmt.Sprintf(" (%s to %s)", format(sorted[0], ""), format(sorted[n-1], ""))
	}
	return text
}
