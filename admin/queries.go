package admin

import (
	"strconv"
	"time"
)

// Query holds the statistics of one normalized statement in one database, for SHOW QUERIES.
type Query struct {
	Database    string
	Fingerprint string // empty for a row that sums several statements
	Text        string // the statement without its literals

	Count, Errors, OnFollowers uint64
	Total, P99                 time.Duration

	// the most recent reason why the statement ran on the leader; empty if it never has
	Reason string
	// the commands that would let the statement run on followers, if any
	Remedy string

	// executions during a dry run, which only predicts how reads would be routed
	DryRun          uint64
	DryRunFollowers uint64 // dry-run executions that would have run on a follower
	// dry-run executions that would have read stale data with round-robin balancing
	DryRunStale uint64
}

var showQueries = showCommand{
	"queries", "normalized statements by total time, with the reason why they run on the leader",
	[]string{
		"fingerprint", "database", "count", "errors", "total_ms", "p99_ms", "followers_percent", "dry_run_followers_percent", "dry_run_stale",
		"query", "reason", "remedy",
	},
	buildShowQueriesRows,
}

func buildShowQueriesRows(s *Source) (rows [][]string) {
	if s.Queries == nil {
		return nil
	}
	milliseconds := func(d time.Duration) string { return strconv.FormatFloat(1e3*d.Seconds(), 'f', 3, 64) }
	// The result is capped at 100%, because a dry run may update the partial count before the
	// total.
	percent := func(part, all uint64) string {
		return strconv.FormatFloat(100*float64(min(part, all))/float64(max(all, 1)), 'f', 1, 64)
	}
	for _, q := range s.Queries() {
		dryRunFollowers, dryRunStale := "", ""
		if q.DryRun > 0 {
			dryRunFollowers, dryRunStale = percent(q.DryRunFollowers, q.DryRun), formatNumber(q.DryRunStale)
		}
		rows = append(rows, []string{
			q.Fingerprint, q.Database, formatNumber(q.Count), formatNumber(q.Errors), milliseconds(q.Total), milliseconds(q.P99),
			percent(q.OnFollowers, q.Count), dryRunFollowers, dryRunStale, q.Text, q.Reason, q.Remedy,
		})
	}
	return rows
}
