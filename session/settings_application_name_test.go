package session_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// runClientLoad runs sql in a loop on each of several clients for the given duration. bring returns each
// client's startup parameters. The results are the statements per second and the number of server
// connections opened.
func runClientLoad(t testing.TB, p *proxy, clients int, sql string, during time.Duration, bring func(i int) map[string]string) (rate float64, opened uint64) {
	t.Helper()
	count := func() (n uint64) {
		for _, s := range p.pool.Stat() {
			n += s.Opened
		}
		return n
	}
	all := make([]*rawClient, clients)
	for i := range all {
		all[i] = p.dialRaw(t, bring(i))
	}
	before, end := count(), time.Now().Add(during)
	var answered atomic.Int64
	start := time.Now()
	done := make(chan struct{}, clients)
	for i, r := range all {
		said := query(fmt.Sprintf(sql, i))
		go func() { // ends at the deadline; awaited below
			defer func() { done <- struct{}{} }()
			for time.Now().Before(end) {
				if lines := r.exchange(said); len(lines) < 2 || strings.HasPrefix(lines[0], "Error") {
					t.Errorf("%q", lines)
					return
				}
				answered.Add(1)
			}
		}()
	}
	for range all {
		<-done
	}
	rate = float64(answered.Load()) / time.Since(start).Seconds()
	for _, r := range all {
		_ = r.conn.Close()
	}
	eventually(t, "the clients to be gone", func() bool { return p.server.Stat().Connected == 0 })
	return rate, count() - before
}

// These functions return the startup parameters of client i: the same for all clients, or different
// for each.
var (
	sameNameParams = func(int) map[string]string { return map[string]string{"application_name": "pod"} }
	ownNameParams  = func(i int) map[string]string { return map[string]string{"application_name": fmt.Sprintf("pod-%d", i)} }
	tenantParams   = func(i int) map[string]string {
		return map[string]string{"options": fmt.Sprintf("-c search_path=tenant_%d,public", i)}
	}
)

// TestDistinctStartupSettingsShareConns checks that clients with different startup settings share the
// pooled connections.
func TestDistinctStartupSettingsShareConns(t *testing.T) {
	t.Parallel()
	createTable(t, "counter")
	execOnNode(t, sharedCluster(t).Nodes()[0], "insert into counter select generate_series(0, 39)")
	const size = 4
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = size })
	p.awaitFollowers(t, 2)
	for name, bring := range map[string]func(int) map[string]string{"names": ownNameParams, "tenants": tenantParams} {
		if _, opened := runClientLoad(t, p, 12, "update counter set a = a where a = %d", 300*time.Millisecond, bring); opened > size {
			t.Errorf("%s: %d server connections were opened for 12 clients", name, opened)
		}
	}
}

// BenchmarkNames compares clients that each have their own application_name or search_path with
// clients that share one name, with and without a connection for every client. Run it with "go test
// ./session -run '^$' -bench Names -benchtime 5x".
func BenchmarkNames(b *testing.B) {
	createTable(b, "counter")
	execOnNode(b, sharedCluster(b).Nodes()[0], "insert into counter select generate_series(0, 39)", "alter table counter add primary key (a)")
	p := startProxy(b, sharedCluster(b), func(s *settings) { s.pool.Size = 8 })
	p.awaitFollowers(b, 2)
	ways := []struct {
		name  string
		bring func(int) map[string]string
	}{{"one", sameNameParams}, {"each", ownNameParams}, {"tenants", tenantParams}}
	for _, clients := range []int{8, 40} {
		for _, sql := range []string{"update counter set a = a where a = %d", "select a from counter where a = %d"} {
			b.Run(fmt.Sprintf("%s/%d", sql[:6], clients), func(b *testing.B) {
				rates := make([][]float64, len(ways))
				for range b.N {
					for i, way := range ways {
						rate, _ := runClientLoad(b, p, clients, sql, time.Second, way.bring)
						rates[i] = append(rates[i], rate)
					}
				}
				for i, way := range ways {
					slices.Sort(rates[i])
					b.ReportMetric(rates[i][b.N/2], way.name+"/s")
				}
			})
		}
	}
}
