//go:build torture

package session_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTorturePausedRestart checks that clients see no errors if the servers are restarted during a pause,
// in each shutdown mode. As a control, a restart without a pause fails a transaction.
func TestTorturePausedRestart(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { s.session.LeaderWait = 30 * time.Second })
	p.awaitFollowers(t, 1)
	first := p.connect(t, "")
	mustExec(t, first, "create table paused (i int)")
	for name, mode := range map[string]pgcluster.Mode{"fast": pgcluster.Fast, "smart": pgcluster.Smart} {
		t.Run(name, func(t *testing.T) {
			work := startWorkload(t, p)
			pgtest.Must(t, p.server.Pause(t.Context(), "postgres"))
			before := work.done.Load()
			for _, n := range c.Nodes() {
				pgtest.Must(t, n.Stop(mode))
			}
			for _, n := range c.Nodes() {
				pgtest.Must(t, n.Start(t.Context()))
			}
			if after := work.done.Load(); after != before {
				t.Errorf("%d transactions in the pause", after-before)
			}
			if !p.server.Resume("postgres") {
				t.Error("there was no pause")
			}
			work.awaitProgressAndStop(t)
			if failed := work.failed.Load(); failed > 0 {
				t.Errorf("%d transactions have failed, the first with: %v", failed, *work.first.Load())
			}
		})
	}
	mustExec(t, first, "begin")
	mustExec(t, first, "insert into paused values (1)")
	pgtest.Must(t, c.Leader().Restart(t.Context()))
	if _, err := first.Exec(t.Context(), "commit"); err == nil {
		t.Error("without a pause a transaction outlives the restart")
	}
}

// workload is a group of clients that write and read until they are stopped.
type workload struct {
	done, failed atomic.Int64
	first        atomic.Pointer[error]
	stop         context.CancelFunc
	over         chan struct{}
}

func startWorkload(t *testing.T, p *proxy) *workload {
	const clients = 4
	w := &workload{over: make(chan struct{}, clients)}
	ctx, cancel := context.WithCancel(context.Background())
	w.stop = cancel
	for range clients {
		go func() { // ends with ctx; awaitProgressAndStop waits for it
			defer func() { w.over <- struct{}{} }()
			for ctx.Err() == nil {
				w.run(ctx, p)
			}
		}()
	}
	eventually(t, "the first transactions", func() bool { return w.done.Load() > 100 })
	return w
}

// run writes and reads on one connection until an error occurs or ctx ends.
func (w *workload) run(ctx context.Context, p *proxy) {
	conn, err := pgx.Connect(ctx, "postgres://postgres@"+p.addr+"/postgres?sslmode=disable")
	for err == nil && ctx.Err() == nil {
		err = pgx.BeginFunc(context.Background(), conn, func(tx pgx.Tx) error {
			_, err := tx.Exec(context.Background(), "insert into paused values (1)")
			return err
		})
		if err == nil {
			_, err = conn.Exec(context.Background(), "select count(*) from paused")
		}
		if err == nil {
			w.done.Add(1)
		}
	}
	if err != nil && ctx.Err() == nil {
		w.failed.Add(1)
		w.first.CompareAndSwap(nil, &err)
	}
	if conn != nil {
		_ = conn.Close(context.Background())
	}
}

// awaitProgressAndStop waits for 100 more successful transactions and then stops the clients.
func (w *workload) awaitProgressAndStop(t *testing.T) {
	before := w.done.Load()
	eventually(t, "more transactions", func() bool { return w.done.Load() > before+100 })
	w.stop()
	for range cap(w.over) {
		<-w.over
	}
}
