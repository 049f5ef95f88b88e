package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func (p *proxy) countAbandoned() (n int) {
	for _, g := range p.pool.Stat() {
		n += g.Abandoned
	}
	return n
}

// TestAbandonedBackend checks that a write whose client has disconnected keeps its slot in the pool
// while it waits for a lock, and that the slot is freed in every way in which the wait can end.
func TestAbandonedBackend(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	leader := cluster.Nodes()[0]
	for name, tc := range map[string]struct {
		change    func(*settings)
		end       func(*proxy) // nil: the lock is released
		committed int
	}{
		"pool_size":      {change: func(s *settings) { s.pool.Limits.Size = 1 }, committed: 1},
		"database_limit": {change: func(s *settings) { s.pool.Limits.OfDatabase = 1 }, committed: 1},
		"user_limit":     {change: func(s *settings) { s.pool.Limits.OfUser = 1 }, committed: 1},
		"query_timeout":  {change: func(s *settings) { s.pool.Limits.Size, s.session.Timeouts.Query = 1, 3*time.Second }, end: func(*proxy) {}},
		"kill": {change: func(s *settings) { s.pool.Limits.Size = 1 }, end: func(p *proxy) {
			p.server.Kill("postgres")
			p.server.Resume("postgres")
		}},
		// The proxy cannot observe the backend after a reset, so it must not keep the slot.
		"reset": {change: func(s *settings) { s.pool.Limits.Size, s.links = 1, true }, end: func(p *proxy) { p.resetLink(0) }, committed: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			direct, blocker := connectDirect(t, leader), connectDirect(t, leader)
			mustExec(t, direct, "create table "+name+"_rows(i int)")
			p := startProxy(t, cluster, func(s *settings) {
				s.pool.Limits.Wait = 200 * time.Millisecond
				tc.change(s)
			})
			p.awaitFollowers(t, 0)
			insert := "insert into " + name + "_rows values (1)"
			countBackends := func() int {
				return queryInt(t, direct, "select count(*) from pg_stat_activity where query = '"+insert+"'")
			}
			begin := func(r *rawClient) string {
				r.Send(&pgproto3.Query{String: "begin isolation level serializable; rollback"})
				r.flush()
				return r.untilReady()[0]
			}
			other, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
			eventually(t, "a connection", func() bool { return begin(r) == "CommandComplete BEGIN" })
			mustExec(t, blocker, "begin", "lock table "+name+"_rows")
			r.Send(&pgproto3.Query{String: insert})
			r.flush()
			eventually(t, "the write waits", func() bool { return countBackends() == 1 })
			disconnectMethods["reset"](r)
			if name != "query_timeout" { // on a busy machine, the timeout could expire during these checks
				eventually(t, "the backend is abandoned", func() bool { return p.countAbandoned() == 1 })
				if got := begin(other); got[:len("ErrorResponse 53300")] != "ErrorResponse 53300" {
					t.Errorf("while the abandoned backend has the only slot: got %q", got)
				}
			}

			if tc.end == nil {
				mustExec(t, blocker, "rollback")
			} else {
				tc.end(p)
			}
			eventually(t, "the slot is free", func() bool { return p.countAbandoned() == 0 && begin(p.dialRaw(t, nil)) == "CommandComplete BEGIN" })
			mustExec(t, blocker, "rollback")
			eventually(t, "the backend is gone", func() bool { return countBackends() == 0 })
			if got := queryInt(t, direct, "select count(*) from "+name+"_rows"); got != tc.committed {
				t.Errorf("%d rows were committed, want %d", got, tc.committed)
			}
		})
	}

	// The block survives the first cancel request, so the backend outlives its connection.
	t.Run("repeated_cancel", func(t *testing.T) {
		t.Parallel()
		p, direct := startProxy(t, cluster, nil), connectDirect(t, leader)
		p.awaitFollowers(t, 0)
		r := p.dialRaw(t, map[string]string{"application_name": "stubborn"})
		r.Send(&pgproto3.Query{String: "do $$begin perform pg_sleep(600); exception when query_canceled then perform pg_sleep(600); end$$"})
		r.flush()
		countSleeping := func() int {
			return queryInt(t, direct, "select count(*) from pg_stat_activity where application_name = 'stubborn' and wait_event = 'PgSleep'")
		}
		eventually(t, "the statement runs", func() bool { return countSleeping() == 1 })
		p.server.KillClient(p.server.List()[0].ID)
		eventually(t, "the backend is abandoned", func() bool { return p.countAbandoned() == 1 })
		eventually(t, "the backend is gone", func() bool { return p.countAbandoned() == 0 })
		if countSleeping() != 0 {
			t.Error("the slot was freed while the backend was still running")
		}
	})
}
