//go:build torture

package session_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTortureFollowerKilledUnderReads checks that killing a follower causes no client error for reads
// whose response has not begun, and that the follower serves reads again after its restart.
func TestTortureFollowerKilledUnderReads(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 2)
	setup := p.connect(t, "")
	if _, err := setup.Exec(t.Context(), "create table t as select generate_series(1, 1000) as i"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var done atomic.Int64
	group := errgroup.Group{}
	for i := range 16 {
		mode := []string{"simple_protocol", "exec", "cache_statement"}[i%3]
		conn, err := pgx.Connect(t.Context(), p.url("default_query_exec_mode="+mode))
		if err != nil {
			t.Fatal(err)
		}
		group.Go(func() error {
			defer conn.Close(context.Background())
			for ctx.Err() == nil {
				var n int
				if err := conn.QueryRow(t.Context(), "select count(*) from t where i <= $1", 500).Scan(&n); err != nil {
					return err
				}
				if n != 500 {
					return errors.New("wrong answer")
				}
				done.Add(1)
			}
			return nil
		})
	}
	for range 3 {
		before := done.Load()
		eventually(t, "reads before the kill", func() bool { return done.Load() > before+200 })
		f := c.Followers()[0]
		if err := f.Kill(); err != nil {
			t.Fatal(err)
		}
		before = done.Load()
		eventually(t, "reads after the kill", func() bool { return done.Load() > before+200 })
		if err := f.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		p.awaitFollowers(t, 2)
	}
	served := p.server.Stat().Reads[1]
	eventually(t, "reads on the follower that has returned", func() bool {
		// Existing sessions stay on their follower, so a new session is needed to reach the
		// restarted one.
		conn, err := pgx.Connect(t.Context(), p.url(""))
		if err != nil {
			return false
		}
		defer conn.Close(context.Background())
		_, err = conn.Exec(t.Context(), "select count(*) from t")
		return err == nil && p.server.Stat().Reads[1] > served
	})
	cancel()
	if err := group.Wait(); err != nil {
		t.Error(err)
	}
	t.Logf("%d reads, %d run again elsewhere", done.Load(), p.server.Stat().Retries)
}
