package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// describe returns the details of a run, including the given number of most frequent reads on the
// leader.
func (r *result) describe(top int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v: %d of %d checks failed; %d of %d reads on followers, %d more after a write; leader CPU %v in %v\n",
		r.setting, r.checks.countFailures(), r.checks.total, r.reads.onFollowers, r.reads.total(), r.reads.afterWrite,
		r.leaderCPU.Round(time.Millisecond), r.duration.Round(10*time.Millisecond))
	for _, description := range slices.Sorted(maps.Keys(r.checks.failures)) {
		f := r.checks.failures[description]
		fmt.Fprintf(&b, "  FAILED %d times: %s: %s\n", f.count, description, f.first)
	}
	if r.setting.proxies > 0 {
		fmt.Fprintf(&b, "  level %s\n", r.level)
		writeCounts(&b, "reads on the leader, by the proxies' reason", r.reasons, len(r.reasons))
		writeCounts(&b, "reads on the leader of a table written within the lag", r.reads.recentlyWritten, top)
		writeCounts(&b, "other reads on the leader", r.reads.unexplained, top)
	}
	return b.String()
}

func writeCounts(b *strings.Builder, title string, counts map[string]int, top int) {
	if sum(counts) == 0 {
		return
	}
	fmt.Fprintf(b, "  %s: %d\n", title, sum(counts))
	keys := slices.SortedFunc(maps.Keys(counts), func(x, y string) int { return cmp.Or(counts[y]-counts[x], cmp.Compare(x, y)) })
	for _, key := range keys[:min(top, len(keys))] {
		if counts[key] > 0 {
			fmt.Fprintf(b, "  %6d %s\n", counts[key], abbreviate(key))
		}
	}
}

// abbreviate shortens a long query, mainly by its select list.
func abbreviate(sql string) string {
	const start, rest = 40, 150
	if from := strings.Index(strings.ToUpper(sql), " FROM "); len(sql) > start+rest && from > start {
		sql = sql[:start] + " ..." + sql[from:]
	}
	return fmt.Sprintf("%.*s", start+rest, sql)
}

type report struct {
	options
	versions string
	results  []applicationResult
}

func (r report) countFailures() (n int) {
	for _, app := range r.results {
		for _, run := range slices.Concat(app.direct, app.proxied) {
			n += run.checks.countFailures()
		}
	}
	return n
}

const resultsHeading = "## Results\n"

func (r report) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n%s; %d users, %d rounds.\n", resultsHeading, r.versions, r.users, r.rounds)
	if len(r.proxyArgs) > 0 {
		fmt.Fprintf(&b, "The proxies ran with `%s`.\n", strings.Join(r.proxyArgs, " "))
	}
	formatFailures := func(runs ...*result) string {
		failed, total := 0, 0
		for _, run := range runs {
			failed, total = failed+run.checks.countFailures(), total+run.checks.total
		}
		return fmt.Sprintf("%d of %d", failed, total)
	}
	r.writeTable(&b, "Failed checks", "direct",
		func(app applicationResult) string { return formatFailures(app.direct...) },
		func(_ applicationResult, run *result) string { return formatFailures(run) })
	r.writeTable(&b, "Share of reads on followers. In parentheses, the share that ran on the leader and used a recently written table", "reads",
		func(app applicationResult) string { return fmt.Sprint(app.direct[0].reads.total()) },
		func(_ applicationResult, run *result) string {
			all := float64(max(1, run.reads.total()))
			return fmt.Sprintf("%.1f%% (%.1f%%)", 100*float64(run.reads.onFollowers)/all, 100*float64(sum(run.reads.recentlyWritten))/all)
		})
	r.writeTable(&b, "Leader CPU time saved; a negative figure is a cost", "direct, ms",
		func(app applicationResult) string { return fmt.Sprint(app.averageDirectCPU().Milliseconds()) },
		func(app applicationResult, run *result) string {
			return fmt.Sprintf("%.0f%%", 100*(1-run.leaderCPU.Seconds()/app.averageDirectCPU().Seconds()))
		})
	return b.String()
}

func (a applicationResult) averageDirectCPU() time.Duration {
	var total time.Duration
	for _, run := range a.direct {
		total += run.leaderCPU
	}
	return total / time.Duration(len(a.direct))
}

// writeTable writes a row for each application. It has one column for the runs without a proxy, and
// one for each combination of proxy count and lag.
func (r report) writeTable(b *strings.Builder, title, directHeading string, direct func(applicationResult) string, proxied func(applicationResult, *result) string) {
	fmt.Fprintf(b, "\n%s:\n\n| application | %s |", title, directHeading)
	for _, s := range r.proxySettings() {
		fmt.Fprintf(b, " %v |", s)
	}
	fmt.Fprintf(b, "\n|---|--:|%s\n", strings.Repeat("--:|", len(r.proxySettings())))
	for _, app := range r.results {
		fmt.Fprintf(b, "| %s | %s |", app.title, direct(app))
		for _, run := range app.proxied {
			fmt.Fprintf(b, " %s |", proxied(app, run))
		}
		b.WriteString("\n")
	}
}

// replaceResults replaces the section Results of a Markdown file, or appends it.
func replaceResults(path, section string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	before, rest, _ := strings.Cut("\n"+string(text), "\n"+resultsHeading)
	if _, after, found := strings.Cut(rest, "\n## "); found {
		section += "\n## " + after
	}
	return os.WriteFile(path, []byte(strings.TrimLeft(before+"\n"+section, "\n")), 0o644)
}
