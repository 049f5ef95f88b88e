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

	Reason string // why the statement runs on the leader, or last did; empty if it never has
	Remedy string // the commands that would let it run on followers, if any

	DryRun          uint64 // executions in a dry run
	DryRunFollowers uint64 // of those, the ones that would have run on a follower
	DryRunStale     uint64 // of those, the ones that round-robin balancing would have made stale
}

var showQueries = showCommand{
	"queries", "normalized statements by total time, with the reason why they run on the leader",
	[]string{
		"fingerprint", "database", "count", "errors", "total_ms", "p99_ms", "followers_percent", "dry_run_followers_percent", "dry_run_stale",
		"query", "reason", "remedy",
	},
	queryRows,
}

func queryRows(s *Source) (rows [][]string) {
	if s.Queries == nil {
		return nil
	}
	milliseconds := func(d time.Duration) string { return strconv.FormatFloat(1e3*d.Seconds(), 'f', 3, 64) }
	percent := func(part, all uint64) string { // the part of a dry run may be counted before the whole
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
