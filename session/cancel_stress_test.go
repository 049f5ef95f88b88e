package session_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	groups "sync" // this package declares a variable named sync
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// cancelTarget is a session whose statements are cancelled at random moments.
type cancelTarget struct {
	conn *pgx.Conn
	app  string
	sent atomic.Int64 // cancel requests, counted before they are sent
	hits int64        // statements that were cancelled
}

// TestCancelStress cancels statements at random moments in sessions of both protocol versions. They
// share a few connections with each other and with sessions that are never cancelled. No session
// may have more statements cancelled than it sent requests, and a long statement must be cancelled.
func TestCancelStress(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size, s.loops = 3, 2 })
	p.awaitFollowers(t, 2)
	ctx, stop := context.WithCancel(t.Context())
	var others, cancelling groups.WaitGroup
	for range 4 {
		conn := p.connect(t, "default_query_exec_mode=simple_protocol")
		others.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				if _, err := conn.Exec(t.Context(), statementFor(i)); err != nil {
					t.Errorf("a session that nobody cancels: %v", err)
					return
				}
			}
		})
	}
	targets := make([]*cancelTarget, 8)
	for i := range targets {
		x := &cancelTarget{app: fmt.Sprintf("target%d", i)}
		x.conn = p.connect(t, fmt.Sprintf("default_query_exec_mode=simple_protocol&application_name=%s&max_protocol_version=3.%d", x.app, i%2*2))
		if n, want := len(x.conn.PgConn().SecretKey()), 4+i%2*28; n != want {
			t.Fatalf("a key of %d bytes, not %d", n, want)
		}
		targets[i] = x
		cancelling.Go(func() {
			for ctx.Err() == nil {
				time.Sleep(time.Duration(rand.IntN(6000)) * time.Microsecond)
				x.sent.Add(1)
				if err := x.conn.PgConn().CancelRequest(t.Context()); err != nil {
					t.Errorf("cancel request: %v", err)
				}
			}
		})
	}
	var running groups.WaitGroup
	for _, x := range targets {
		running.Go(func() {
			for i := range 60 {
				if err := x.run(t.Context(), statementFor(i)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
	stop()
	cancelling.Wait()
	others.Wait()
	var sent, hits int64
	for _, x := range targets {
		sent, hits = sent+x.sent.Load(), hits+x.hits
	}
	t.Logf("%d cancel requests, %d statements cancelled", sent, hits)
	if hits == 0 {
		t.Error("nothing was cancelled")
	}
	for _, x := range targets {
		x.expectLongStatementCancelled(t, sharedCluster(t))
	}
}

// statementFor alternates reads, writes and transactions of a few milliseconds.
func statementFor(i int) string {
	sleep := fmt.Sprintf("pg_sleep(%.4f)", rand.Float64()/200)
	switch i % 3 {
	case 0:
		return "select " + sleep
	case 1:
		return "do $$ begin perform " + sleep + "; end $$"
	default:
		return "begin; select " + sleep + "; end"
	}
}

// run runs a statement. If it is cancelled, run counts that and rolls back.
func (x *cancelTarget) run(ctx context.Context, sql string) error {
	for {
		_, err := x.conn.Exec(ctx, sql)
		if err == nil {
			return nil
		}
		if sqlState(err) != "57014" {
			return fmt.Errorf("%s: %w", sql, err)
		}
		x.hits++
		if sent := x.sent.Load(); x.hits > sent {
			return fmt.Errorf("%d statements cancelled by %d requests", x.hits, sent)
		}
		sql = "rollback"
	}
}

// expectLongStatementCancelled checks that a single request cancels a statement that would run for a minute.
func (x *cancelTarget) expectLongStatementCancelled(t *testing.T, c *pgcluster.Cluster) {
	t.Helper()
	done := make(chan error, 1)
	go func() { // ends with the statement, which is waited for
		_, err := x.conn.Exec(t.Context(), "begin; select pg_sleep(60); end")
		done <- err
	}()
	awaitRunning(t, c, x.app)
	if err := x.conn.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-done:
		if sqlState(err) != "57014" {
			t.Errorf("a statement that ran long: %v", err)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("a statement that runs long is not cancelled")
	}
	if err := x.run(t.Context(), "rollback"); err != nil {
		t.Error(err)
	}
}
