package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/bench/internal/proxy"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// SlowReadsWorkload is the name of the workload that MeasureSlowReads runs.
const SlowReadsWorkload = "slow-reads"

// The statements of SlowReadsWorkload. $1 is the client's own row.
const (
	shortRead  = "SELECT n FROM settled WHERE id = $1"
	shortWrite = "UPDATE changing SET n = n + 1 WHERE id = $1"
	slowRead   = "SELECT pg_sleep(30)"
)

// thinkTime is each client's pause between statements. It keeps the machine from being saturated,
// so that the latencies show waiting in the proxy.
const thinkTime = 5 * time.Millisecond

// SlowReadsReport holds the p99 latencies of SlowReadsWorkload in milliseconds, by round.
type SlowReadsReport struct {
	Reads, Writes                 map[int]float64 // without slow reads
	ReadsWithSlow, WritesWithSlow map[int]float64
}

// Markdown returns the results as a table.
func (r *SlowReadsReport) Markdown() string {
	var b strings.Builder
	b.WriteString("p99 latency in ms, without and with 30-second reads on all connections to one follower:\n\n")
	b.WriteString("| statement | without | with | ratio |\n|---|---|---|---|\n")
	row := func(name string, without, with map[int]float64) {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", name,
			formatSpread("%.2f", extractValues(without)), formatSpread("%.2f", extractValues(with)), formatSpread("%.2f", ratiosByRound(with, without)))
	}
	row("short read", r.Reads, r.ReadsWithSlow)
	row("write", r.Writes, r.WritesWithSlow)
	return b.String()
}

// MeasureSlowReads measures how much short reads and writes slow down while slow reads hold every
// connection of lsnproxy to one follower. Each round runs once without and once with the slow
// reads. It uses the first of o.Clients, of which every fourth client writes.
func MeasureSlowReads(ctx context.Context, o Options) (*SlowReadsReport, error) {
	cluster, err := pgcluster.Start(ctx, pgcluster.Options{
		PGBin: o.PGBin, Followers: max(o.Followers, 1),
		// Replay must not cancel the slow reads.
		Settings: map[string]string{"max_connections": fmt.Sprint(2*o.Pool + 100), "hot_standby_feedback": "on", "max_standby_streaming_delay": "-1"},
	})
	if err != nil {
		return nil, err
	}
	defer cluster.Stop()
	clients := max(o.Clients[0], 2)
	setup := fmt.Sprintf(`CREATE TABLE settled (id int PRIMARY KEY, n int); CREATE TABLE changing (LIKE settled INCLUDING ALL);
		INSERT INTO settled SELECT generate_series(0, %d), 0; INSERT INTO changing TABLE settled`, clients)
	if err := errors.Join(execSQL(ctx, cluster.Leader().URL("postgres"), setup), cluster.WaitStreaming(ctx)); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "slow-reads")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	p, err := proxy.Start(ctx, cluster, filepath.Join(dir, "lsnproxy.log"), o.Proxy, append([]string{"--set", fmt.Sprint("pool.size=", o.Pool)}, o.ProxyArgs...)...)
	if err != nil {
		return nil, err
	}
	defer p.Stop()
	if _, err := p.AwaitMode(ctx, true); err != nil {
		return nil, err
	}

	r := &SlowReadsReport{map[int]float64{}, map[int]float64{}, map[int]float64{}, map[int]float64{}}
	for round := range o.Rounds {
		if r.Reads[round], r.Writes[round], err = measureShortStatements(ctx, o, p.URL, clients); err != nil {
			return nil, err
		}
		stop, err := saturateFollower(ctx, p.URL, cluster.Followers()[0], o.Pool)
		if err != nil {
			return nil, err
		}
		r.ReadsWithSlow[round], r.WritesWithSlow[round], err = measureShortStatements(ctx, o, p.URL, clients)
		if err := errors.Join(err, stop()); err != nil {
			return nil, err
		}
		if o.Progress != nil {
			o.Progress(fmt.Sprintf("round %d: p99 of reads %.2f and %.2f ms, of writes %.2f and %.2f ms",
				round+1, r.Reads[round], r.ReadsWithSlow[round], r.Writes[round], r.WritesWithSlow[round]))
		}
	}
	return r, nil
}

// measureShortStatements runs the clients for o.Warmup and o.Seconds, and returns the p99 latencies
// in milliseconds of the statements that ended after the warm-up.
func measureShortStatements(ctx context.Context, o Options, url string, clients int) (reads, writes float64, err error) {
	start := time.Now().Add(time.Duration(o.Warmup) * time.Second)
	end := start.Add(time.Duration(o.Seconds) * time.Second)
	var mu sync.Mutex
	latencies := make(map[string][]time.Duration)
	var running sync.WaitGroup
	for id := range clients {
		statement := shortRead
		if id%4 == 0 {
			statement = shortWrite
		}
		running.Go(func() {
			took, clientErr := repeatStatement(ctx, url, statement, id, start, end)
			mu.Lock()
			defer mu.Unlock()
			latencies[statement], err = append(latencies[statement], took...), errors.Join(err, clientErr)
		})
	}
	running.Wait()
	if err != nil {
		return 0, 0, err
	}
	p99 := func(all []time.Duration) float64 {
		slices.Sort(all)
		return formatMillis(all[int(0.99*float64(len(all)-1))])
	}
	return p99(latencies[shortRead]), p99(latencies[shortWrite]), nil
}

// repeatStatement runs a statement in a new session until end, and returns the latencies of the
// executions that ended after start. There is at least one.
func repeatStatement(ctx context.Context, url, statement string, id int, start, end time.Time) (latencies []time.Duration, err error) {
	conn, err := pgconn.Connect(ctx, url)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	params := [][]byte{fmt.Append(nil, id)}
	for len(latencies) == 0 || time.Now().Before(end) {
		began := time.Now()
		if _, err := conn.ExecParams(ctx, statement, params, nil, nil, nil).Close(); err != nil {
			return nil, err
		}
		if now := time.Now(); now.After(start) {
			latencies = append(latencies, now.Sub(began))
		}
		time.Sleep(thinkTime)
	}
	return latencies, nil
}

// saturateFollower starts n slow reads on one follower through the proxy at url, and returns once
// they all run. stop cancels them, and fails if one had already ended.
func saturateFollower(ctx context.Context, url string, follower *pgcluster.Node, n int) (stop func() error, err error) {
	var conns []*pgconn.PgConn
	var results []*pgconn.MultiResultReader
	stop = func() (err error) {
		for i, conn := range conns {
			err = errors.Join(err, conn.CancelRequest(ctx))
			if results[i].Close() == nil {
				err = errors.Join(err, errors.New("a slow read ended before the run did; use fewer seconds"))
			}
			conn.Close(ctx)
		}
		return err
	}
	for misses := 0; len(conns) < n; {
		conn, err := connectToFollower(ctx, url, follower)
		if err != nil {
			return nil, errors.Join(err, stop())
		}
		result := conn.Exec(ctx, slowRead)
		if err = awaitSleepers(ctx, follower, len(conns)+1); err == nil {
			conns, results = append(conns, conn), append(results, result)
			continue
		}
		// A session may move to another follower between two reads, so try another session.
		_ = conn.CancelRequest(ctx)
		_ = result.Close()
		conn.Close(ctx)
		misses++
		if misses > 5 {
			return nil, errors.Join(err, stop())
		}
	}
	return stop, nil
}

// connectToFollower opens sessions through the proxy at url until one reads from the follower.
func connectToFollower(ctx context.Context, url string, follower *pgcluster.Node) (*pgconn.PgConn, error) {
	for range 1000 {
		conn, err := pgconn.Connect(ctx, url)
		if err != nil {
			return nil, err
		}
		_, err = conn.Exec(ctx, "SELECT 1").ReadAll()
		route := conn.ExecParams(ctx, "SHOW lsnproxy.node", nil, nil, nil, nil).Read()
		if err = errors.Join(err, route.Err); err == nil && strings.HasPrefix(string(route.Rows[0][0]), follower.ServerAddr()+" ") {
			return conn, nil
		}
		conn.Close(ctx)
		if err != nil {
			return nil, err
		}
	}
	return nil, errors.New("the proxy sends no read to the first follower")
}

// awaitSleepers waits until exactly n processes of a server are in pg_sleep.
func awaitSleepers(ctx context.Context, server *pgcluster.Node, n int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := pgconn.Connect(ctx, server.URL("postgres"))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for ; ; time.Sleep(50 * time.Millisecond) {
		result := conn.ExecParams(ctx, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'", nil, nil, nil, nil).Read()
		if result.Err != nil {
			return fmt.Errorf("waiting for %d slow reads on the follower: %w", n, result.Err)
		}
		if len(result.Rows) == n {
			return nil
		}
	}
}
