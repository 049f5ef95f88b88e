package admin

import "time"

var statsColumns = []string{"database", "logins", "transactions", "queries", "on_followers", "received_bytes", "sent_bytes", "mean_transaction", "mean_query"}

// buildShowStatsRows returns the rows of SHOW STATS: the totals of each database since the process started.
func buildShowStatsRows(s *Source) (rows [][]string) {
	mean := func(total time.Duration, count uint64) string {
		return (total / time.Duration(max(count, 1))).Round(time.Microsecond).String()
	}
	for _, d := range s.Snapshot().Databases {
		queries := d.OnLeader.totalCount() + d.OnFollowers.totalCount()
		rows = append(rows, []string{
			d.Name, formatNumber(d.Logins), formatNumber(d.Transactions), formatNumber(queries), formatNumber(d.OnFollowers.totalCount()),
			formatNumber(d.Received), formatNumber(d.Sent), mean(d.InTransactions, d.Transactions), mean(d.OnLeader.Sum+d.OnFollowers.Sum, queries),
		})
	}
	return rows
}
