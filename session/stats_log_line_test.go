package session

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// TestStatsLine checks that the stats log line sums all databases and reports mean durations.
func TestStatsLine(t *testing.T) {
	var log bytes.Buffer
	s := &Server{log: slog.New(slog.NewTextHandler(&log, nil))}
	s.numClients.Store(7)
	s.logStats([]Traffic{
		{Database: "a", Transactions: 2, Queries: 3, Lent: 2, Received: 10, Sent: 20, InTransactions: 4 * time.Millisecond, InQueries: 3 * time.Millisecond},
		{Database: "b", Transactions: 2, Queries: 3, Lent: 3, Sent: 1, InTransactions: 4 * time.Millisecond, Waited: 10 * time.Millisecond},
	}, time.Minute)
	s.logStats(nil, time.Minute)
	const want = `msg=stats seconds=60 clients=7 transactions=4 queries=6 on_followers=0 received_bytes=10 sent_bytes=21 mean_transaction=2ms mean_query=500µs mean_wait=2ms`
	if lines := strings.Split(log.String(), "\n"); !strings.HasSuffix(lines[0], want) || !strings.Contains(lines[1], "transactions=0 queries=0") {
		t.Errorf("%s", log.String())
	}
}
